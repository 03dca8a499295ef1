//go:build interop

package interop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A change is a partition assignment or revocation seen by a rebalance callback.
type change struct {
	Micros    int64  `json:"micros"`    // Unix time
	Partition string `json:"partition"` // topic-number
	Owns      bool   `json:"owns"`
}

// memberOptions configure how a member joins its group.
type memberOptions struct {
	protocol, pattern string
	static            bool
}

// A mixedMember is one incarnation of a member. roundTrip runs the driver op "records" or "leave".
type mixedMember struct {
	name      string
	roundTrip func(op string) (response, error)
	last      response
}

// mixedClients each have one member in a mixedGroup.
var mixedClients = []string{"java", "confluent-kafka-pypi", "franz-go"}

// A mixedGroup is a group, and a topic of the same name, shared by members on different clients.
type mixedGroup struct {
	t       *testing.T
	ctx     context.Context
	name    string
	addr    string
	admin   *kadm.Client
	drivers map[string]*driver
	present map[string]*mixedMember // by client
	all     []*mixedMember
}

func (g *mixedGroup) must(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

func (g *mixedGroup) join(client string, s memberOptions) {
	m := &mixedMember{name: fmt.Sprint(g.name, "-", client, "-", len(g.all))}
	g.present[client], g.all = m, append(g.all, m)
	d := g.drivers[client]
	if d == nil {
		m.roundTrip = g.joinFranz(s)
		return
	}
	config := map[string]string{"group.protocol": s.protocol}
	if s.protocol == "classic" {
		config["heartbeat.interval.ms"] = "200"
	}
	if s.static {
		config["group.instance.id"] = client
	}
	m.roundTrip = func(op string) (response, error) {
		return d.roundTrip(g.ctx, request{
			Op: op, Member: m.name, Group: g.name, Topic: g.name, Pattern: s.pattern, Config: config,
		})
	}
	_, err := m.roundTrip("join")
	g.must(err)
}

func (g *mixedGroup) joinFranz(s memberOptions) (ask func(op string) (response, error)) {
	var mu sync.Mutex
	var changes []change
	note := func(owns bool) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, topics map[string][]int32) {
			mu.Lock()
			defer mu.Unlock()
			for topic, partitions := range topics {
				for _, p := range partitions {
					changes = append(changes, change{time.Now().UnixMicro(), fmt.Sprint(topic, "-", p), owns})
				}
			}
		}
	}
	opts := []kgo.Opt{
		kgo.OnPartitionsAssigned(note(true)), kgo.OnPartitionsRevoked(note(false)), kgo.OnPartitionsLost(note(false)),
		kgo.MetadataMinAge(100 * time.Millisecond), kgo.MetadataMaxAge(time.Second),
		kgo.FetchMaxWait(200 * time.Millisecond),
	}
	if s.protocol == "classic" {
		// all three clients support range
		opts = append(opts, kgo.Balancers(kgo.RangeBalancer()), kgo.HeartbeatInterval(200*time.Millisecond))
	}
	if s.pattern != "" {
		opts = append(opts, kgo.ConsumeRegex())
	}
	if s.static {
		opts = append(opts, kgo.InstanceID("franz-go"))
	}
	m, err := franz{g.addr}.joinWith(cmp.Or(s.pattern, g.name), g.name, s.protocol, opts...)
	g.must(err)
	return func(op string) (response, error) {
		records, err := map[string]func() ([]record, error){"records": m.records, "leave": m.leave}[op]()
		mu.Lock()
		defer mu.Unlock()
		return response{Records: records, Changes: slices.Clone(changes)}, err
	}
}

func (g *mixedGroup) update(m *mixedMember, op string) {
	g.t.Helper()
	var err error
	m.last, err = m.roundTrip(op)
	if err != nil {
		g.t.Fatalf("%s, %s: %v", m.name, op, err)
	}
}

func (g *mixedGroup) leave(client string) {
	g.update(g.present[client], "leave")
	delete(g.present, client)
}

func (m *mixedMember) owned() []string {
	owns := map[string]bool{}
	for _, c := range m.last.Changes {
		owns[c.Partition] = c.Owns
	}
	maps.DeleteFunc(owns, func(_ string, owns bool) bool { return !owns })
	return slices.Sorted(maps.Keys(owns))
}

// settle waits until the group is stable, has the given type, and every member has its share of the partitions.
func (g *mixedGroup) settle(groupType string, partitions int) {
	g.t.Helper()
	stable := func() error {
		listed, err := g.admin.ListGroupsByType(g.ctx, []string{groupType})
		if state := listed[g.name].State; state != "Stable" {
			return errors.Join(err, fmt.Errorf("as a group of type %s it is %q", groupType, state))
		}
		return nil
	}
	shared := func() (err error) {
		for _, m := range g.present {
			if g.update(m, "records"); len(m.owned()) != partitions/len(g.present) {
				err = fmt.Errorf("%s has %v", m.name, m.owned())
			}
		}
		return err
	}
	g.must(eventually(g.ctx, func() error { return errors.Join(shared(), stable(), shared()) }))
}

// feed writes a record to each partition of a topic, and waits until the group has committed them.
func (g *mixedGroup) feed(topic string, partitions int32) {
	g.t.Helper()
	var records []record
	for p := range partitions {
		records = append(records, record{Partition: p, Value: []byte(topic)})
	}
	g.must(franz{g.addr}.produce(g.ctx, batch{topic: topic, codec: "none", records: records}))
	ends, err := g.admin.ListEndOffsets(g.ctx, topic)
	g.must(err)
	g.must(eventually(g.ctx, func() error {
		committed, err := g.admin.FetchOffsets(g.ctx, g.name)
		for p, end := range ends[topic] {
			if at := committed[topic][p].At; at != end.Offset {
				return errors.Join(err, fmt.Errorf("%s-%d is committed to %d of %d", topic, p, at, end.Offset))
			}
		}
		return nil
	}))
}

// finish removes all members, and checks the record count and that no partition ever had two owners.
func (g *mixedGroup) finish(records int) {
	for _, client := range mixedClients {
		g.leave(client)
	}
	type changeOf struct {
		change
		member string
	}
	var history []changeOf
	read := 0
	for _, m := range g.all {
		read += len(m.last.Records)
		for _, c := range m.last.Changes {
			history = append(history, changeOf{c, m.name})
		}
	}
	slices.SortStableFunc(history, func(a, b changeOf) int { return cmp.Compare(a.Micros, b.Micros) })
	owners := map[string]string{}
	for _, c := range history {
		switch owner := owners[c.Partition]; {
		case c.Owns && owner != "" && owner != c.member:
			g.t.Fatalf("%s gets %s while %s has it: %v", c.member, c.Partition, owner, history)
		case c.Owns:
			owners[c.Partition] = c.member
		case owner == c.member:
			delete(owners, c.Partition)
		}
	}
	if read != records {
		g.t.Errorf("%d records were read, want the %d that were written; by member:\n%s", read, records, g.describeReads())
	}
	g.t.Logf("%d changes of ownership among %d members", len(history), len(g.all))
}

// describeReads lists the records that each member has read, as partition@offset.
func (g *mixedGroup) describeReads() string {
	var text strings.Builder
	for _, m := range g.all {
		text.WriteString(m.name + ":")
		for _, r := range m.last.Records {
			fmt.Fprintf(&text, " %d@%d", r.Partition, r.Offset)
		}
		text.WriteString("\n")
	}
	return text.String()
}

func (g *mixedGroup) joinAll(s memberOptions) {
	for _, client := range mixedClients {
		g.join(client, s)
	}
	g.settle(s.protocol, 6)
	g.feed(g.name, 6)
}

func (g *mixedGroup) describe() kadm.DescribedConsumerGroup {
	described, err := g.admin.DescribeConsumerGroups(g.ctx, g.name)
	g.must(errors.Join(err, described.Error()))
	return described[g.name]
}

// regex checks that the broker resolves regex subscriptions, including topics created later.
func (g *mixedGroup) regex() {
	g.must(createTopic(g.ctx, g.addr, "no-"+g.name, 3, nil))
	g.joinAll(memberOptions{protocol: "consumer", pattern: "^" + g.name + ".*"})
	for _, m := range g.describe().Members {
		if m.SubscribedTopicRegex == nil || *m.SubscribedTopicRegex == "" || len(m.SubscribedTopics) > 0 {
			g.t.Errorf("%s resolves its expression by itself: %v", m.ClientID, m.SubscribedTopics)
		}
	}
	g.must(createTopic(g.ctx, g.addr, g.name+"-later", 3, nil))
	g.settle("consumer", 9)
	g.feed(g.name+"-later", 3)
	g.finish(9)
}

// static checks that a restarted static member keeps its partitions and the group epoch.
func (g *mixedGroup) static() {
	s := memberOptions{protocol: "consumer", static: true}
	g.joinAll(s)
	epoch := g.describe().Epoch
	for _, client := range mixedClients {
		had := g.present[client].owned()
		g.leave(client)
		g.must(eventually(g.ctx, func() error { // the last heartbeat may still be in flight
			if !slices.ContainsFunc(g.describe().Members, func(m kadm.ConsumerGroupMember) bool {
				return m.MemberEpoch == -2
			}) {
				return fmt.Errorf("%s has not said that it will be back", client)
			}
			return nil
		}))
		g.join(client, s)
		g.settle("consumer", 6)
		if has, now := g.present[client].owned(), g.describe().Epoch; !slices.Equal(has, had) || now != epoch {
			g.t.Errorf("%s had %v in epoch %d, and has %v in %d", client, had, epoch, has, now)
		}
	}
	g.feed(g.name, 6)
	g.finish(12)
}

// rolling: the members are restarted one by one with the consumer protocol, and then with the classic one again.
func (g *mixedGroup) rolling() {
	g.joinAll(memberOptions{protocol: "classic"})
	for i, client := range slices.Concat(mixedClients, mixedClients) {
		protocol, groupType := "consumer", "consumer"
		if i >= len(mixedClients) {
			protocol = "classic"
		}
		if i == 2*len(mixedClients)-1 {
			groupType = "classic"
		}
		g.leave(client)
		g.join(client, memberOptions{protocol: protocol})
		g.settle(groupType, 6)
		g.feed(g.name, 6)
	}
	g.finish(7 * 6)
}

func TestThreeClientsShareAConsumerProtocolGroup(t *testing.T) {
	// The Java client, librdkafka and franz-go share groups of the consumer protocol by regular expressions, as static
	// members, and through a rolling upgrade from the classic protocol and back: no partition has two owners, and
	// offsets are kept.
	target := newTarget(t, "group.consumer.min.heartbeat.interval.ms=200", "group.consumer.heartbeat.interval.ms=200")
	java, errJava := newJava(target.Addr())
	librdkafka, errPython := newFromPyPI(target.Addr(), "confluent-kafka-pypi", "driver.py")
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(target.Addr()), kgo.MetadataMinAge(50*time.Millisecond))
	if err := errors.Join(errJava, errPython, err); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		java.close()
		librdkafka.close()
		admin.Close()
	})
	for name, scenario := range map[string]func(*mixedGroup){
		"regex": (*mixedGroup).regex, "static": (*mixedGroup).static, "rolling": (*mixedGroup).rolling,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
			defer cancel()
			defer func() {
				for _, client := range mixedClients {
					results.add(client, "consumer-protocol-"+name, !t.Failed())
				}
			}()
			g := &mixedGroup{
				t: t, ctx: ctx, name: name, addr: target.Addr(), admin: admin, present: map[string]*mixedMember{},
				drivers: map[string]*driver{java.label: java, librdkafka.label: librdkafka},
			}
			g.must(createTopic(ctx, g.addr, name, 6, nil))
			scenario(g)
		})
	}
}
