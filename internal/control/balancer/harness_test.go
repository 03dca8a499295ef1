package balancer

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	mib = 1 << 20
	gib = 1 << 30
)

// cluster is a real controller and its balancer, with brokers that exist only as their heartbeats and reports. Each has one
// directory of 100 GiB.
type cluster struct {
	t        testing.TB
	c        *controller.Controller
	static   *config.Broker
	balancer *Balancer
	steps    *steps
	now      time.Time
	next     int64

	sizes      map[string]int64 // of each partition of a topic
	otherFiles map[int32]int64
	discarded  int64          // on each broker
	silent     map[int32]bool // these brokers send no reports
	holdCopies bool           // new replicas do not catch up
	started    int            // moves that the balancer has started
	// busiest is the longest time for which one request of the balancer has kept the controller's goroutine.
	busiest time.Duration
}

func newCluster(t testing.TB, brokers int, settings ...string) *cluster {
	static, _, err := config.Parse(config.Sources{Set: settings})
	if err != nil {
		t.Fatal(err)
	}
	k := &cluster{
		t: t, static: static, now: time.Unix(1_700_000_000, 0), sizes: map[string]int64{},
		otherFiles: map[int32]int64{}, silent: map[int32]bool{},
	}
	k.c = controller.New(controller.Options{NodeID: 1, ClusterID: "c", Static: static, Rand: rand.New(rand.NewPCG(1, 2))})
	k.failOver()
	for id := range int32(brokers) {
		k.start(id+1, nil)
	}
	return k
}

// failOver discards all soft state, as a change of the active controller does.
func (k *cluster) failOver() {
	k.c.Deactivate()
	k.apply(k.c.Activate(k.at(), metadata.LevelLatest))
	k.balancer = New(Options{
		NodeID: 1, Static: k.static, Now: func() time.Time { return k.now }, Logger: slog.New(slog.DiscardHandler),
	})
	k.steps = newSteps(k.now)
}

func (k *cluster) at() controller.At { return controller.At{Now: k.now, Next: k.next} }

func (k *cluster) apply(r controller.Result) any {
	k.t.Helper()
	if r.Err != nil {
		k.t.Fatal(r.Err)
	}
	k.replay(r.Records...)
	return r.Reply
}

func (k *cluster) replay(records ...metadata.Record) {
	k.t.Helper()
	if len(records) == 0 {
		return
	}
	end := k.next + int64(len(records))
	if err := k.c.Replay(k.next, end-1, 1, records); err != nil {
		k.t.Fatal(err)
	}
	k.next = end
	k.c.CommittedTo(end)
}

func dirOf(id int32) kafka.UUID { return kafka.UUID{0: 0xd0, 1: byte(id)} }

func (k *cluster) start(id int32, rack *string) {
	req := kmsg.NewPtrBrokerRegistrationRequest()
	req.Version, req.BrokerID, req.ClusterID, req.Rack, req.LogDirs = 4, id, "c", rack, [][16]byte{dirOf(id)}
	for _, f := range metadata.SupportedFeatures() {
		req.Features = append(req.Features,
			kmsg.BrokerRegistrationRequestFeature{Name: f.Name, MinSupportedVersion: f.Min, MaxSupportedVersion: f.Max})
	}
	k.apply(k.c.RegisterBroker(k.at(), req))
	k.setUp(id, true)
}

func (k *cluster) broker(id int32) *metadata.BrokerRegistration {
	b, _ := k.c.Image().Broker(id)
	return b
}

func (k *cluster) setUp(id int32, up bool) {
	k.apply(k.c.Heartbeat(k.at(), &kmsg.BrokerHeartbeatRequest{
		BrokerID: id, BrokerEpoch: k.broker(id).Epoch, CurrentMetadataOffset: k.next - 1, WantFence: !up,
	}))
}

func (k *cluster) setMode(mode extension.BrokerMode, ids ...int32) {
	for _, id := range ids {
		rec := &metadata.BrokerRegistrationChangeRecord{BrokerID: id, BrokerEpoch: k.broker(id).Epoch}
		rec.Unknown = append(rec.Unknown, metadata.ModeTag(mode))
		k.replay(rec)
	}
}

// set changes a setting of a topic, or with "" of the cluster.
func (k *cluster) set(topic, name, value string) {
	rec := &metadata.ConfigRecord{ResourceType: metadata.ResourceTopic, ResourceName: topic, Name: name, Value: &value}
	if topic == "" {
		rec.ResourceType = metadata.ResourceBroker
	}
	k.replay(rec)
}

// create lets the controller place a topic.
func (k *cluster) create(name string, partitions int32, factor int16, size int64) {
	k.createTopic(kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: factor}, size)
}

// assign creates a topic with these replicas.
func (k *cluster) assign(name string, size int64, replicas ...[]int32) {
	t := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: -1, ReplicationFactor: -1}
	for i, r := range replicas {
		t.ReplicaAssignment = append(t.ReplicaAssignment,
			kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: r})
	}
	k.createTopic(t, size)
}

func (k *cluster) createTopic(t kmsg.CreateTopicsRequestTopic, size int64) {
	k.t.Helper()
	k.sizes[t.Topic] = size
	reply := k.apply(k.c.CreateTopics(k.at(), &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{t}}))
	if err := reply.(controller.CreateTopicsReply).Topics[0].Err; err != nil {
		k.t.Fatal(err)
	}
}

func (k *cluster) each(f func(placed)) {
	for _, topic := range k.c.Image().Topics().All() {
		for _, p := range topic.Partitions().All() {
			f(placed{topic, p})
		}
	}
}

// report sends a sample for each broker that is up and not silent.
func (k *cluster) report() {
	loads := map[int32][]extension.ReplicaLoad{}
	k.each(func(p placed) {
		for _, id := range p.ISR {
			loads[id] = append(loads[id],
				extension.ReplicaLoad{TopicID: p.topic.ID, Partition: p.ID, Size: k.sizes[p.topic.Name], InSync: true})
		}
	})
	for id, b := range k.c.Image().Brokers().All() {
		if b.Fenced || k.silent[id] {
			continue
		}
		dir := extension.DirectoryLoad{ID: dirOf(id), Capacity: 100 * gib, Free: 100*gib - k.otherFiles[id]}
		dir.Discarded = k.discarded
		dir.Free -= k.discarded
		for _, load := range loads[id] {
			dir.Free -= load.Size
		}
		k.balancer.Report(id, b.Epoch, &extension.LoadReport{
			Parts: 1, Replicas: loads[id], Directories: []extension.DirectoryLoad{dir},
			InternalTopics: []extension.InternalTopicGoal{{Topic: kafka.TransactionTopic, Factor: 3, MinISR: 2}},
		})
	}
}

// catchUp lets each leader add the replicas on running brokers to its ISR.
func (k *cluster) catchUp() {
	k.each(func(p placed) {
		isr := slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool { return k.broker(id).Fenced })
		if p.Leader == metadata.NoLeader || len(isr) == len(p.ISR) {
			return
		}
		k.apply(k.c.AlterPartition(k.at(), &kmsg.AlterPartitionRequest{
			Version: 2, BrokerID: p.Leader, BrokerEpoch: k.broker(p.Leader).Epoch,
			Topics: []kmsg.AlterPartitionRequestTopic{{
				TopicID: p.topic.ID, Partitions: []kmsg.AlterPartitionRequestTopicPartition{
					{Partition: p.ID, LeaderEpoch: p.LeaderEpoch, PartitionEpoch: p.PartitionEpoch, NewISR: isr},
				},
			}},
		}))
	})
}

// step lets one second pass, and makes one step of the balancer on the reports that it has.
func (k *cluster) step() {
	k.t.Helper()
	k.now = k.now.Add(stepInterval)
	do := func(_ context.Context, f func(*controller.Controller, controller.At) controller.Result) (any, error) {
		began := time.Now()
		result := f(k.c, k.at())
		reply := k.apply(result)
		k.busiest = max(k.busiest, time.Since(began))
		for _, rec := range result.Records {
			if change, ok := rec.(*metadata.PartitionChangeRecord); ok && change.Unknown != nil {
				k.started++
			}
		}
		return reply, nil
	}
	if err := k.balancer.step(k.t.Context(), k.steps, k.c.Committed(), do); err != nil {
		k.t.Fatal(err)
	}
}

// run makes a step each second, with fresh reports. Unless copies are held, a move takes one second.
func (k *cluster) run(d time.Duration) {
	k.t.Helper()
	for range d / stepInterval {
		if !k.holdCopies {
			k.catchUp()
		}
		k.report()
		k.step()
	}
}

func (k *cluster) status() extension.BalancerStatus { return k.balancer.Status(k.c.Committed()) }

func (k *cluster) partition(topic string) *metadata.Partition {
	p, _ := k.c.Image().Partition(topic, 0)
	return p
}

// holdings returns each broker's replicas and actual leaders, as "replicas/leaders".
func (k *cluster) holdings() (all []string) {
	for _, b := range k.status().Brokers {
		all = append(all, fmt.Sprintf("%d/%d", b.Replicas, b.Leaders))
	}
	return all
}

func (k *cluster) want(what string, got any, want string) {
	k.t.Helper()
	if fmt.Sprint(got) != want {
		k.t.Fatalf("%s: %v, want %s; status %+v", what, got, want, k.status())
	}
}
