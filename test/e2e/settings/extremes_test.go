package settings

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// extremes returns the smallest and the largest valid value of a numeric setting, or nil for another type.
func extremes(d *config.Def) map[string]string {
	if !slices.Contains([]config.Type{config.Short, config.Int, config.Long, config.Double}, d.Type) {
		return nil
	}
	candidates := append(regexp.MustCompile(`-?\d+(\.\d+)?`).FindAllString(d.Check.Text, -1), strings.Fields(
		"-1.7e308 -9223372036854775808 -2147483648 -32768 32767 2147483647 9223372036854775807 1.7e308")...)
	candidates = slices.DeleteFunc(candidates, func(s string) bool { return d.Validate(s) != nil })
	byValue := func(a, b string) int {
		x, _ := strconv.ParseFloat(a, 64)
		y, _ := strconv.ParseFloat(b, 64)
		return cmp.Compare(x, y)
	}
	return map[string]string{"min": slices.MinFunc(candidates, byValue), "max": slices.MaxFunc(candidates, byValue)}
}

// restrictive lists the extreme values whose purpose is to reject or remove something that the workload needs. With
// these, the nodes must only survive and stop.
var restrictive = strings.Fields(`
	message.max.bytes=min topic:max.message.bytes=min topic:internal.segment.bytes=min socket.request.max.bytes=min
	max.connections=min group.coordinator.max.bytes=min log.dir.reserve.bytes=max
	transaction.coordinator.max.bytes=min controller.topics.max.bytes=min controller.settings.max.bytes=min
	log.message.timestamp.before.max.ms=min topic:message.timestamp.before.max.ms=min
	log.cleaner.delete.retention.ms=min topic:delete.retention.ms=min
	initial.broker.registration.timeout.ms=min request.timeout.ms=min transaction.max.timeout.ms=min
	group.initial.rebalance.delay.ms=max offsets.topic.replication.factor=max transaction.state.log.replication.factor=max
	broker.id=max node.id=min node.id=max
`)

// workload uses replication, compaction, both group protocols and a transaction, and checks that its state is kept.
func workload(c *cluster, ch change) error {
	check := func(ok bool, what string) error {
		if !ok {
			return errors.New(what)
		}
		return nil
	}
	if err := c.Start(1); err != nil {
		return err
	}
	c.coordinators() // before node 2 starts, so that node 1 coordinates
	err := cmp.Or(c.Start(2), c.create("t", []int32{1, 2}))
	if err == nil && ch.kind != 0 {
		err = c.alter(ch.kind, ch.resource, ch.setting())
	}
	if err != nil {
		return err
	}
	m, err := c.initTransactions(60_000)
	err = cmp.Or(err, c.produce(message{key: "tombstone", age: time.Minute}), c.do(commitRequest("")),
		c.beginTransaction(m), c.endTransaction(m), c.join(10_000), c.do(heartbeatRequest("g", "a")))
	for range 3 {
		err = cmp.Or(err, c.produce(sized(100)))
		advance(0.3)
	}
	return cmp.Or(err, check(c.has(0), "the first record is gone"), check(c.hasCommit(), "the commit is gone"))
}

func TestNumericSettingsAtTheirLimits(t *testing.T) {
	for prefix, table := range map[string]struct {
		defs     []*config.Def
		kind     kmsg.ConfigResourceType
		resource string
	}{
		"":       {defs: config.BrokerDefs()},
		"topic:": {config.TopicDefs(), kmsg.ConfigResourceTypeTopic, "t"},
		"group:": {config.GroupDefs(), kmsg.ConfigResourceTypeGroupConfig, "g"},
	} {
		for _, d := range table.defs {
			for end, value := range extremes(d) {
				if name := prefix + d.Name + "=" + end; d.Support.Level == config.Effective {
					t.Run(name, func(t *testing.T) {
						t.Parallel()
						runAtLimit(t, change{d, value, table.kind, table.resource}, slices.Contains(restrictive, name))
					})
				}
			}
		}
	}
}

func runAtLimit(t *testing.T, ch change, mayFail bool) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "log.cleanup.policy=compact,delete", "log.roll.ms=100", "log.cleaner.backoff.ms=100",
			"log.cleaner.min.cleanable.ratio=0", "log.retention.check.interval.ms=100",
			"offsets.retention.check.interval.ms=100",
			"balancer.paused=true") // it still plans, but leaves the coordinators on node 1
		if ch.kind == 0 {
			c.settings = append(c.settings, ch.setting())
		}
		if strings.HasSuffix(ch.def.Name, "num.partitions") && ch.value != "1" {
			// Thousands of logs would take minutes; check that the controller accepts a topic of that size.
			n, err := strconv.ParseInt(ch.value, 10, 32)
			c.Must(cmp.Or(err, c.Start(1)))
			topics := []kmsg.CreateTopicsRequestTopic{{Topic: "u", NumPartitions: int32(n), ReplicationFactor: 1}}
			c.Must(c.do(&kmsg.CreateTopicsRequest{Version: 7, ValidateOnly: true, Topics: topics}))
			return
		}
		err := workload(c, ch)
		_, rejected := errors.AsType[*config.SourceError](err)
		if err != nil && !rejected && !errors.Is(err, kerr.InvalidConfig) && !mayFail {
			t.Errorf("%v: %v", ch, err)
		}
	})
}

func TestLongestRetentionKeepsCommittedOffsets(t *testing.T) {
	for _, requested := range []int64{-1, math.MaxInt64} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, "offsets.retention.check.interval.ms=1000", "offsets.retention.minutes=2147483647")
			if requested > 0 {
				c.settings = append(c.settings, "offsets.retention.minutes=1")
			}
			c.Must(c.startWithTopic(1))
			c.coordinators()
			req := commitRequest("")
			req.RetentionTimeMillis = requested
			c.Must(c.do(req))
			advance(70)
			if !c.hasCommit() {
				t.Errorf("the commit with retention %d expired", requested)
			}
		})
	}
}

func TestRecordAbove100MiBIsReplicated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "socket.request.max.bytes=157286400", "message.max.bytes=157286400", "min.insync.replicas=2")
		c.Must(c.startWithTopic(2))
		c.write(1, sized(110_000_000))
	})
}

func TestCommandLineIsNotServedOverHTTP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "http.listen=n1:9644")
		c.Must(c.Start(1))
		if page := c.get("/debug/pprof/cmdline"); page == "" || strings.Contains(page, os.Args[0]) {
			t.Errorf("got %q, want an error page", page)
		}
	})
}

// fill gives every list of a request one element and makes names refer to things that exist. It calls numeric for
// each numeric field.
func (c *cluster) fill(v reflect.Value, name string, numeric func(name string, field reflect.Value)) {
	switch {
	case v.Kind() == reflect.Struct:
		if d, ok := v.Addr().Interface().(interface{ Default() }); ok {
			d.Default()
		}
		for field, value := range v.Fields() {
			if field.Name != "Version" && field.Name != "UnknownTags" {
				c.fill(value, field.Name, numeric)
			}
		}
	case name == "Records":
		v.SetBytes(c.batch(sized(10)))
	case name == "TopicID":
		if topic, ok := c.Node(1).Image().Topic("t"); ok {
			v.Set(reflect.ValueOf([16]byte(topic.ID)))
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		c.fill(v.Index(0), name, numeric)
	case v.Kind() == reflect.Pointer && (name == "Topic" || name == "TransactionalID" || name == "Cursor"):
		v.Set(reflect.New(v.Type().Elem()))
		c.fill(v.Elem(), name, numeric)
	case v.Kind() == reflect.String && strings.HasPrefix(name, "TransactionalID"):
		v.SetString("x")
	case v.Kind() == reflect.String && name != "MemberID":
		v.SetString("t")
	case v.CanInt() || v.CanUint() || v.CanFloat():
		if name == "Acks" {
			v.SetInt(-1)
		} else if strings.HasSuffix(name, "TimeoutMillis") {
			v.SetInt(10_000)
		}
		numeric(name, v)
	}
}

func setLimit(field reflect.Value, largest bool) {
	sign := map[bool]float64{false: -1, true: 1}[largest]
	switch unused := 64 - field.Type().Bits(); {
	case field.CanFloat():
		field.SetFloat(sign * math.MaxFloat64)
	case field.CanUint() && largest:
		field.SetUint(math.MaxUint64 >> unused)
	case field.CanUint():
		field.SetUint(0)
	case largest:
		field.SetInt(math.MaxInt64 >> unused)
	default:
		field.SetInt(math.MinInt64 >> unused)
	}
}

// Each numeric field of each API, in its oldest and newest version, is sent at both limits. No handler may panic or
// fail with UNKNOWN_SERVER_ERROR, and the node must serve other clients afterwards, also after a restart.
func TestNumericRequestFieldsAtTheirLimits(t *testing.T) {
	for _, api := range wire.APIs() {
		t.Run(api.Name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.Must(c.startWithTopic(1))
				c.coordinators()
				m, err := c.initTransactions(60_000)
				c.Must(errors.Join(err, c.beginTransaction(m)))
				for _, addr := range []string{"n1:9092", "n1:9093"} {
					conn, err := c.dial(addr)
					c.Must(err)
					if oldest, newest, ok := conn.PeerVersions(api.Key); ok {
						c.sendAtLimits(addr, api.Key, oldest)
						c.sendAtLimits(addr, api.Key, newest)
					}
				}
				c.Must(c.create("other", []int32{1}))
				c.Kill(1)
				c.Must(c.Start(1))
				advance(1)
				c.write(1, message{topic: "other"})
				c.Must(c.join(10_000))
			})
		})
	}
}

func (c *cluster) sendAtLimits(addr string, key, version int16) {
	for target := 0; ; target++ {
		req, index, changed := kmsg.RequestForKey(key), 0, ""
		c.fill(reflect.ValueOf(req).Elem(), "", func(name string, field reflect.Value) {
			if index == target/2 {
				setLimit(field, target%2 == 1)
				changed = fmt.Sprint(name, "=", field)
			}
			index++
		})
		if changed == "" {
			return
		}
		switch req := req.(type) { // remove what would be rejected before the numbers are used
		case *kmsg.CreateTopicsRequest:
			topic := &req.Topics[0]
			topic.Topic, topic.Configs = fmt.Sprint("new", version, "-", target), nil
			if topic.NumPartitions != 0 || topic.ReplicationFactor != 0 {
				topic.ReplicaAssignment = nil
			}
			topic.NumPartitions, topic.ReplicationFactor =
				cmp.Or(topic.NumPartitions, -1), cmp.Or(topic.ReplicationFactor, -1)
		case *kmsg.CreatePartitionsRequest:
			if req.Topics[0].Count != 0 {
				req.Topics[0].Assignment = nil
			}
			req.Topics[0].Count = cmp.Or(req.Topics[0].Count, 2)
		}
		req.SetVersion(version)
		if _, err := c.send(addr, req, time.Second); errors.Is(err, kerr.UnknownServerError) {
			c.t.Errorf("%s version %d with %s: %v", addr, version, changed, err)
		}
	}
}
