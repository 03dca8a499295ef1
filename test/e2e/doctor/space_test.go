package doctor

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
)

// fixWith waits until a finding of doctor has a command with these words, and returns the command.
func (c *cluster) fixWith(words ...string) (fix string) {
	c.t.Helper()
	c.eventually(func() error {
		out, _ := c.try("stele doctor --output json")
		var report rules.Report
		json.Unmarshal([]byte(out), &report)
		for _, f := range report.Findings {
			if fix = f.Fix; contains(fix, words...) == nil {
				return nil
			}
		}
		return fmt.Errorf("no finding has a command with %q: %s", words, out)
	})
	return fix
}

func (c *cluster) removeFiles(pattern string) {
	for _, path := range c.glob(c.nodes[0].Dir, pattern) {
		c.must(os.RemoveAll(path))
	}
}

func TestThePrintedCommandAcceptsRemovedFilesOnTheRunningNode(t *testing.T) {
	t.Parallel()
	const oldest = "orders-0/00000000000000000000.*"
	salvage := fix{
		rule: "checkDamagedSegments", check: rules.SegmentDamaged, command: "partition salvage",
		mayRemain: []string{rules.RequestsFailing}, // until the consumer that has failed reads again
	}
	for name, test := range map[string]struct {
		removed       string
		lost          int // of 30 records
		crashes, runs bool
	}{
		"the oldest segment":               {removed: oldest, lost: 11},
		"the oldest segment after a crash": {removed: oldest, lost: 11, crashes: true},
		"the oldest segment while it runs": {removed: oldest, lost: 11, runs: true},
		"all segments":                     {removed: "orders-0/*.log", lost: 30},
		"the directory":                    {removed: "orders-0", lost: 30},
		"the directory after a crash":      {removed: "orders-0", lost: 30, crashes: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, withACLs("log.initial.task.delay.ms=0", "log.scrub.interval.ms=1000")...)
			c.addBystanders()
			c.sh("stele topic create orders" + smallSegments)
			c.write("orders", "old", 30)
			if test.crashes {
				c.restart(1) // writes the checkpoints
				c.nodes[0].Kill()
			} else if !test.runs {
				c.nodes[0].Shutdown(t)
			}
			c.removeFiles(test.removed)
			if !test.runs {
				c.start(1)
			}

			c.awaitCommand(salvage)
			lost := fmt.Sprint("offsets 0 to ", test.lost-1)
			c.must(contains(c.sh("stele partition salvage orders-0 --dry-run"), lost, "Nothing was changed"))
			if _, err := c.read("orders"); !strings.Contains(fmt.Sprint(err), "CORRUPT_MESSAGE") {
				t.Errorf("a consumer got %v, want CORRUPT_MESSAGE", err)
			}
			c.must(contains(c.repairs(salvage), lost))
			c.write("orders", "new", 2)
			c.reads("orders", values("old", 30)[test.lost:], values("new", 2))
			c.prints("stele events --kind admin", "salvaged")

			c.nodes[0].Kill()
			c.start(1)
			c.reads("orders", values("old", 30)[test.lost:], values("new", 2))
			c.prints("stele consume orders --from 30 --count 1", "new-0-")
		})
	}
}

// A salvage first takes its partition offline. If the broker then crashes, the partition stays without a leader.
func TestFixFinishesAnInterruptedSalvage(t *testing.T) {
	c := newCluster(t, 1, withACLs()...)
	c.addBystanders()
	c.sh("stele topic create orders")
	c.write("orders", "old", 3)
	c.nodes[0].Shutdown(t)
	c.removeFiles("orders-0/*.log")
	c.start(1)
	c.finds("segment-damaged")
	c.takeOffline("orders")
	c.repairs(fix{rule: "checkPartitions", check: rules.Leaderless, command: "partition salvage"})
	c.write("orders", "new", 2)
	c.reads("orders", values("new", 2))
}

// takeOffline tells the controller, in the name of broker 1, that the replica of partition 0 is lost (KIP-858).
func (c *cluster) takeOffline(topic string) {
	topics, err := kadm.NewClient(c.connect()).ListTopics(c.t.Context(), topic)
	c.must(err)
	req := &kmsg.AssignReplicasToDirsRequest{BrokerID: 1, Directories: []kmsg.AssignReplicasToDirsRequestDirectory{{
		ID: kafka.DirLost,
		Topics: []kmsg.AssignReplicasToDirsRequestDirectoryTopic{{
			TopicID: topics[topic].ID, Partitions: []kmsg.AssignReplicasToDirsRequestDirectoryTopicPartition{{Partition: 0}},
		}},
	}}}
	conn := harness.MustDial(c.t, c.nodes[0].ControllerAddr, "broker-1", waitTimeout)
	// The broker epoch is an offset in the short metadata log, so it is soon found by counting.
	for ; req.BrokerEpoch < 10_000; req.BrokerEpoch++ {
		resp, err := conn.Request(req)
		c.must(err)
		if code := resp.(*kmsg.AssignReplicasToDirsResponse).ErrorCode; code != kerr.StaleBrokerEpoch.Code {
			c.must(kerr.ErrorForCode(code))
			return
		}
	}
	c.t.Fatal("the controller has rejected every broker epoch, want it to accept one")
}

func TestGroupsWorkAgainOnceTheirRemovedOffsetsAreGivenUp(t *testing.T) {
	t.Parallel()
	for name, removed := range map[string]string{
		"the directory": "", "all segments": "/*.log", "the oldest segment": "/00000000000000000000.log",
		"the oldest segment with its indexes": "/00000000000000000000.*",
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, "offsets.topic.num.partitions=1", "log.roll.ms=1", "log.cleaner.backoff.ms=3600000")
			const consume = "timeout 30 stele consume orders --from earliest --stop-at-end --group "
			c.sh("stele topic create orders; echo first | stele produce orders; " + consume + "a; " + consume + "b")
			c.nodes[0].Shutdown(t)
			c.removeFiles("__consumer_offsets-0" + removed)
			c.start(1, "log.cleaner.min.cleanable.ratio=1")
			_, err := c.paste(c.fixWith("partition salvage"))
			c.must(err)
			c.prints(consume+"c", "first")
			c.restart(1)
			c.prints(consume+"d", "first")
		})
	}
}

// writeNextYear creates a topic, and writes a record that is dated a year ahead and 30 ordinary ones.
func (c *cluster) writeNextYear(topic, flags string) {
	c.sh("stele topic create " + topic + flags + " --config message.timestamp.after.max.ms=9223372036854775807")
	early := &kgo.Record{Topic: topic, Value: []byte("early"), Timestamp: time.Now().AddDate(1, 0, 0)}
	c.must(c.connect().ProduceSync(c.t.Context(), early).FirstErr())
	c.write(topic, "later", 30)
}

func TestAFutureTimestampDoesNotStopLocalRetention(t *testing.T) {
	c, _ := newTieredCluster(t, 1)
	for topic, flags := range map[string]string{"prompt": "", "delayed": " --config remote.copy.lag.ms=200"} {
		c.writeNextYear(topic, offloaded+flags)
		c.offloads(topic, 31)
		c.reads(topic, []string{"early"}, values("later", 30))
	}
}

func TestDoctorReportsALogThatAFutureTimestampKeepsGrowing(t *testing.T) {
	c := newCluster(t, 1, "log.initial.task.delay.ms=0", "log.retention.check.interval.ms=200")
	c.writeNextYear("orders", smallSegments+" --config retention.ms=500")
	c.restart(1) // the broker forgets the producer's requests
	c.finds("bad-timestamps", "orders-0")
	c.sh("stele topic alter orders --config retention.bytes=1 --yes")
	c.healthy()
}

func TestLogDirsNamesTheRecordsOfADeletedTopic(t *testing.T) {
	c := newCluster(t, 1)
	c.sh("stele topic create orders; echo a | stele produce orders; stele topic delete --yes orders")
	c.prints("stele cluster log-dirs", "stele discarded list")
}
