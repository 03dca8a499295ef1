package replica

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

func TestLoadAppliesTheMetadataBeforeTheFirstApply(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.create("elsewhere", 1, 2)
	n.mustProduce("t", 1)
	n.must(n.m.Close(t.Context(), -1))
	n.must(n.fs.Remove("/data/t-0/" + log.PartitionMetadataName))
	grace := log.Grace{Ms: 1234}
	n.start(func(o *Options) { o.Grace = func(*metadata.Image) log.Grace { return grace } })
	if got := n.m.o.Dirs.Grace(); got != grace {
		t.Errorf("the grace period is %+v, want %+v", got, grace)
	}
	if _, err := n.m.Partition("elsewhere", 0); kind(err) != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("another broker's partition gives %v, want NOT_LEADER_OR_FOLLOWER", err)
	}
	_, err := n.m.Partition("t", 0)
	if _, corrupt := errors.AsType[*log.CorruptError](err); !corrupt {
		t.Errorf("the log that failed to load gives %v, want its *log.CorruptError", err)
	}
}

func TestBrokerSettingsAreReadAgainOnlyWhenTheyMayHaveChanged(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*node)
		want   int64
	}{
		"broker setting": {(*node).reconfigureBrokers, 200},
		"snapshot":       {func(n *node) { n.m.Apply(n.img, nil) }, 200},
		"topic setting":  {func(n *node) { n.reconfigureTopic("t", TopicConfig{MinISR: 1}) }, 100},
		"election":       {func(n *node) { n.elect("t", 1) }, 100},
	} {
		t.Run(name, func(t *testing.T) {
			value := int64(100)
			n := newNode(t, func(o *Options) {
				o.Rates = func(*metadata.Image) Rates { return Rates{Moves: value} }
				o.Grace = func(*metadata.Image) log.Grace { return log.Grace{Ms: value} }
				o.Scrub = func(*metadata.Image) ScrubOptions { return ScrubOptions{BytesPerSecond: value} }
			})
			n.create("t", 1)
			value = 200
			c.change(n)
			for setting, got := range map[string]int64{
				"quota of moves": int64(n.m.moveRate.limit(1000)),
				"grace period":   n.m.o.Dirs.Grace().Ms,
				"scrub rate":     n.m.scrubber.options.Load().BytesPerSecond,
			} {
				if got != c.want {
					t.Errorf("the %s is %d, want %d", setting, got, c.want)
				}
			}
		})
	}
}

func TestTopicSettingReachesOnlyThatTopic(t *testing.T) {
	t.Parallel()
	var computed atomic.Int64
	n := newNode(t, func(o *Options) {
		configOf := o.TopicConfig
		o.TopicConfig = func(img *metadata.Image, topic string) TopicConfig {
			computed.Add(1)
			return configOf(img, topic)
		}
	})
	n.create("t", 1)
	n.create("wide", 5)
	standard := n.partition("t").MaxBatchBytes()
	small := TopicConfig{MinISR: 1, Log: log.Config{MaxMessageBytes: 100}}
	n.configs["t"] = small
	computed.Store(0)
	n.reconfigureTopic("wide", small)
	if wide, other := n.partition("wide").MaxBatchBytes(), n.partition("t").MaxBatchBytes(); wide != 100 ||
		other != standard {
		t.Errorf("max.message.bytes is %d, and %d in the other topic; want 100 and %d", wide, other, standard)
	}
	if got := computed.Load(); got != 2 {
		t.Errorf("the configuration was computed %d times, want once before the role changes and once after", got)
	}
}

func TestThrottledReplicasFollowTheTopicSettings(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	want := func(partition int32, leader, follower bool) {
		t.Helper()
		p, err := n.m.Partition("t", partition)
		n.must(err)
		if l, f := p.leaderThrottled.Load(), p.followerThrottled.Load(); l != leader || f != follower {
			t.Errorf("t-%d is throttled as leader: %t, and as follower: %t; want %t and %t",
				partition, l, f, leader, follower)
		}
	}
	all, second := Throttled{All: true}, Throttled{Partitions: map[int32]bool{1: true}}
	n.register(1)
	n.configs["t"] = TopicConfig{MinISR: 1, LeaderThrottled: all, FollowerThrottled: second}
	n.create("t", 2)
	want(0, true, false)
	want(1, true, true)
	n.reconfigureTopic("t", TopicConfig{MinISR: 1, LeaderThrottled: second})
	want(0, false, false)
	want(1, true, false)
}

func TestMinISRChangesAreOrderedSafelyWithISRChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1, 1, 2)
		n.produceAcks("t", 1, recent(3))
		consumer := n.startFetch(consume(0, -1, -1))
		n.configs["t"] = TopicConfig{MinISR: 2}
		shrink := metadata.NewPartitionChange(topicID("t"), 0)
		shrink.ISR = []int32{1}
		n.replay(shrink, &metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "min.insync.replicas", Value: new("2"),
		})
		n.wantFetched(consumer, "waiting")
		n.reconfigureTopic("t", TopicConfig{MinISR: 1})
		n.wantFetched(consumer, "[0-2 e0]")
	})
}

func TestStoppedPartitionCommitsNothingWhenMinISRFalls(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.configs["t"] = TopicConfig{MinISR: 2}
	n.create("t", 1, 1, 2)
	n.setISR("t", 1)
	n.produceAcks("t", 1, recent(3))
	p := n.partition("t")
	p.stop(errOffline)
	n.reconfigureTopic("t", TopicConfig{MinISR: 1})
	if got := p.Positions().HighWatermark; got != 0 {
		t.Errorf("the high watermark is %d, want 0", got)
	}
}
