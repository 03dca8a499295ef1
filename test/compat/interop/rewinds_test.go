//go:build interop

package interop

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"

	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// These tests take a log back in each way that Stele knows of (P20). The topics ledger and quiet each keep 10 records and lose 3.
// Then ledger gets 5 new records, so that without a gap the position 13 would be valid again, and would skip 3 of them.

var rewoundTopics = []string{"ledger", "quiet"}

const keptRecords, lostRecords, newRecords = 10, 3, 5

// rewinding is a cluster whose logs lose their ends.
type rewinding struct {
	*stage
	// lose writes the records that will be lost.
	lose func()
}

// stele runs a command that must succeed, and returns its output.
func (s *stage) stele(line string) string {
	s.t.Helper()
	out, err := run(must(steleCLI{s.bootstrap}.command(s.timeoutContext(), strings.Fields(line)...)))
	s.must(err)
	return string(out)
}

// restoreWithDoubts runs a restore that must finish. It may say that the results of the groups which go back may be wrong.
func (s *stage) restoreWithDoubts(arguments string) string {
	s.t.Helper()
	out, err := must(steleCLI{s.bootstrap}.command(s.timeoutContext(), strings.Fields("backup restore "+arguments)...)).CombinedOutput()
	if err != nil && !strings.Contains(string(out), "the restore has finished") {
		s.t.Fatalf("the restore has failed: %v\n%s", err, out)
	}
	return string(out)
}

func (s *stage) restart(whileStopped func(dataDir string)) {
	s.t.Helper()
	s.must(s.nodes[0].Stop())
	whileStopped(s.nodes[0].Data())
	s.must(s.nodes[0].Start(s.timeoutContext()))
}

func singleNode(t *testing.T) *stage { return newStage(t, newTarget(t)) }

func nodeWithBackup(t *testing.T) *stage {
	server, _ := startS3(t)
	return newStage(t, newTarget(t, append(server.Settings("backup"), "cluster.id=rewound", "remote.log.backup.interval.ms=600000")...))
}

var rewinds = []struct {
	name  string
	start func(*testing.T) *stage
	// whileRunning is set if applications may run meanwhile. The guides of the other rewinds say to stop them.
	whileRunning bool
	// rewind returns the cluster that goes on.
	rewind func(r rewinding) *stage
}{
	{"a restore of the cluster", nodeWithBackup, false, func(r rewinding) *stage {
		r.stele("backup create before")
		r.lose()
		r.restart(func(dataDir string) { r.must(os.RemoveAll(dataDir)) })
		r.stele("backup restore --all --yes --until before")
		return r.stage
	}},
	{"a replaced topic", nodeWithBackup, false, func(r rewinding) *stage {
		r.stele("backup create before")
		r.lose()
		r.restoreWithDoubts("ledger quiet --replace --yes --until before")
		return r.stage
	}},
	{"a forced promotion", singleNode, false, func(r rewinding) *stage {
		standby := singleNode(r.t)
		standby.stele("mirror create east --source " + r.bootstrap)
		standby.until("the mirrors", func(ctx context.Context) error {
			ends, err := standby.admin.ListEndOffsets(ctx, rewoundTopics...)
			return cmp.Or(err, unless(ends["ledger"][0].Offset == keptRecords && ends["quiet"][0].Offset == keptRecords, ends))
		})
		standby.restart(func(string) {
			r.lose()
			r.nodes[0].Kill()
		})
		standby.stele("mirror promote east --force --keep-all --yes")
		return standby
	}},
	{"an unclean election", func(t *testing.T) *stage { return stageOfThree(t, false) }, true, func(r rewinding) *stage {
		r.kill(2)
		r.lose()
		r.electUncleanly(2)
		r.start(1)
		return r.stage
	}},
	{"an accepted loss of the only replica", singleNode, false, loseEndOfOnlyReplica},
	{"a quorum recovery from old disks", singleNode, false, func(r rewinding) *stage {
		saved := filepath.Join(r.t.TempDir(), "saved")
		r.restart(func(dataDir string) { r.must(os.CopyFS(saved, os.DirFS(dataDir))) })
		r.lose()
		r.restart(func(dataDir string) {
			r.must(errors.Join(os.RemoveAll(dataDir), os.CopyFS(dataDir, os.DirFS(saved))))
			node := []string{"--data-dir", dataDir, "--set", "controller.quorum.voters=1@" + r.nodes[0].ControllerAddr()}
			report, err := run(exec.Command(harness.MustBinary(r.t), append([]string{"quorum", "report"}, node...)...))
			r.must(err)
			recovery := exec.Command(harness.MustBinary(r.t), append([]string{"quorum", "recover", "--yes", "-"}, node...)...)
			recovery.Stdin = bytes.NewReader(report)
			_, err = run(recovery)
			r.must(err)
		})
		return r.stage
	}},
}

// clientsOf returns all clients, which connect to the last node. The rewinds never leave that node down.
func (s *stage) clientsOf() *suite { return newSuite(s.t, s.nodes[len(s.nodes)-1]) }

// values returns the records that stage.write has written, from a number on.
func values(first, count int) (records []record) {
	for i := range count {
		records = append(records, record{Value: fmt.Append(nil, first+i)})
	}
	return records
}

func TestEveryClientReadsAllThatFollowsARewind(t *testing.T) {
	if onKafka() {
		t.Skip("Kafka uses the offsets of lost records again")
	}
	for _, kind := range rewinds {
		t.Run(kind.name, func(t *testing.T) {
			before := kind.start(t)
			for _, topic := range rewoundTopics {
				before.create(topic, 1)
				before.write(topic, 0, keptRecords)
			}
			var running map[string]member
			var lostEpoch int32
			after := kind.rewind(rewinding{before, func() {
				before.write("quiet", 0, lostRecords)
				before.write("ledger", 0, lostRecords)
				lostEpoch = must(before.admin.ListEndOffsets(t.Context(), "ledger"))["ledger"][0].LeaderEpoch
				if kind.whileRunning {
					running = before.startMembers()
				}
			}})
			after.reconnect()
			after.written = 1000
			want := values(after.written, newRecords)
			after.write("ledger", 0, newRecords)
			after.expectTruncation(lostEpoch)

			s := after.clientsOf()
			if kind.whileRunning {
				s.each(t, "running", func(t *testing.T, c client) {
					s.check(t, c, "rewind-running", func(ctx context.Context) error { return awaitLast(ctx, running[c.name()], want) })
				})
			}
			// An offset without a leader epoch is all that an application with its own database has.
			for _, c := range s.clients {
				after.commit("stored-"+c.name(), "ledger", keptRecords+lostRecords, -1)
			}
			s.each(t, "from a stored position", func(t *testing.T, c client) {
				s.check(t, c, "rewind-stored", func(ctx context.Context) error {
					got, err := c.group(ctx, "ledger", "stored-"+c.name(), newRecords)
					return cmp.Or(err, differ("ledger", compare(want, got, false)))
				})
			})
		})
	}
}

// startMembers starts a consumer of ledger for each client, and waits until it has read the records that will be lost.
func (s *stage) startMembers() map[string]member {
	members := map[string]member{}
	for _, c := range s.clientsOf().clients {
		m, err := c.join(s.t.Context(), "ledger", "running-"+c.name(), "classic")
		s.must(err)
		members[c.name()] = m
	}
	for name, m := range members {
		s.until(name+" to read the log", func(context.Context) error {
			got, err := m.records()
			return cmp.Or(err, unless(len(got) == keptRecords+lostRecords, got))
		})
	}
	return members
}

// awaitLast waits until a member has read the wanted records, and makes it leave.
func awaitLast(ctx context.Context, m member, want []record) error {
	defer m.leave()
	return eventually(ctx, func() error {
		got, _ := m.records() // a client that checks leader epochs reports the truncation, and goes on
		// The group's coordinator moves too. KafkaJS then joins again, and repeats the new records that it could not commit.
		var later []record
		seen := map[string]bool{}
		for _, r := range got[min(len(got), keptRecords+lostRecords):] {
			if !seen[string(r.Value)] {
				later = append(later, r)
			}
			seen[string(r.Value)] = true
		}
		return differ("ledger", compare(want, later, false))
	})
}

// expectTruncation checks that a consumer which has stored the leader epoch with its position learns where the log differs.
func (s *stage) expectTruncation(lostEpoch int32) {
	s.t.Helper()
	position := kgo.NewOffset().At(keptRecords + lostRecords).WithEpoch(lostEpoch)
	client := s.connect(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"ledger": {0: position}}))
	defer client.Close()
	err := client.PollFetches(s.timeoutContext()).Err()
	if loss, isLoss := errors.AsType[*kgo.ErrDataLoss](err); !isLoss || loss.ResetTo != keptRecords {
		s.t.Errorf("a consumer with the leader epoch has got the error %v, want a truncation at offset %d", err, keptRecords)
	}
}

// Every rewind leaves the same kind of batch, so one of them is enough here.
func TestEveryClientReadsToTheEndWhenNothingFollowsAGap(t *testing.T) {
	if onKafka() {
		t.Skip("Kafka uses the offsets of lost records again")
	}
	s := nodeWithBackup(t)
	s.create("quiet", 1)
	s.write("quiet", 0, keptRecords)
	s.stele("backup create before")
	s.stele("backup restore quiet --replace --yes --until before")
	s.reconnect()
	clients := s.clientsOf()
	clients.each(t, "read", func(t *testing.T, c client) {
		clients.check(t, c, "gap-at-the-end", func(ctx context.Context) error {
			got, err := c.consume(ctx, query{topic: "quiet", count: keptRecords})
			return cmp.Or(err, differ("quiet", compare(values(0, keptRecords), got, false)))
		})
	})

	// These members wait in the gap for a while before the first record arrives.
	members := map[string]member{}
	for _, c := range clients.clients {
		members[c.name()] = must(c.join(t.Context(), "quiet", "waiting-"+c.name(), "classic"))
	}
	expectRecords := func(m member, count int) func() error {
		return func() error {
			got, err := m.records()
			return cmp.Or(err, differ("quiet", compare(values(0, count), got, false)))
		}
	}
	for _, m := range members {
		harness.Eventually(t, stageTimeout, 50*time.Millisecond, expectRecords(m, keptRecords))
	}
	s.write("quiet", 0, newRecords)
	clients.each(t, "wait", func(t *testing.T, c client) {
		defer members[c.name()].leave()
		clients.check(t, c, "gap-waiting", func(ctx context.Context) error {
			return eventually(ctx, expectRecords(members[c.name()], keptRecords+newRecords))
		})
	})
}

// Streams has counted records that the restore takes back. The offset in its state directory is in a gap, and so in range.
func TestStreamsIsExactAfterARestoreIfItDiscardsItsStateAsAdvised(t *testing.T) {
	if onKafka() {
		t.Skip("Kafka has no restore")
	}
	t.Parallel()
	s, stateDir := nodeWithBackup(t), t.TempDir()
	d := &disaster{t: t, ctx: t.Context(), addr: s.bootstrap, words: map[string]int{}}
	s.create("sentences", 2)
	s.create("counts", 2)
	s.stele(`config set --all-brokers application.count={"kind":"streams","reads":["sentences"],"writes":["counts"]}`)
	countMore := func() {
		streams := startApp(t, "rewind-streams", "streams", must(appClasses("streams")), "StreamsApp", s.bootstrap, "count",
			"sentences", "counts", stateDir, "exactly_once_v2")
		d.writeSentences(50)
		d.awaitCounts()
		s.must(streams.cmd.Process.Signal(os.Interrupt))
		<-streams.done
		s.until("the member to be gone", func(ctx context.Context) error {
			groups, err := s.admin.DescribeGroups(ctx, "count")
			return cmp.Or(err, unless(len(groups["count"].Members) == 0, groups))
		})
	}
	countMore()
	s.stele("backup create before")
	atPoint := maps.Clone(d.words)
	countMore()

	advice := s.restoreWithDoubts("--all --replace --yes --until before")
	if !strings.Contains(advice, "stop every instance of count and delete its state directory") {
		t.Fatalf("want the restore to name the Streams application, got:\n%s", advice)
	}
	s.must(os.RemoveAll(stateDir))
	d.words = atPoint
	countMore()
}

func loseEndOfOnlyReplica(r rewinding) *stage {
	segmentOf := func(topic string) string {
		return filepath.Join(r.nodes[0].Data(), topic+"-0", fmt.Sprintf("%020d.log", 0))
	}
	sizes := map[string]int64{}
	r.restart(func(string) {
		for _, topic := range rewoundTopics {
			sizes[topic] = must(os.Stat(segmentOf(topic))).Size()
		}
	})
	r.lose()
	r.restart(func(string) {
		for topic, size := range sizes {
			r.must(os.Truncate(segmentOf(topic), size))
		}
	})
	for _, topic := range rewoundTopics {
		r.until("the salvage of "+topic, func(ctx context.Context) error {
			out, err := run(must(steleCLI{r.bootstrap}.command(ctx, "partition", "salvage", topic+"-0", "--yes")))
			return cmp.Or(err, unless(bytes.Contains(out, []byte("is available again")), string(out)))
		})
	}
	return r.stage
}

func TestTheBackupGoesOnAfterASalvageOfRecordsThatItPartlyHas(t *testing.T) {
	if onKafka() {
		t.Skip("Kafka has no salvage")
	}
	t.Parallel()
	s := nodeWithBackup(t)
	for _, topic := range rewoundTopics {
		s.create(topic, 1)
		s.write(topic, 0, keptRecords)
	}
	loseEndOfOnlyReplica(rewinding{s, func() {
		s.write("ledger", 0, 1)
		s.stele("backup create before")
		s.write("ledger", 0, 2)
		s.write("quiet", 0, 1)
	}})
	s.reconnect()
	s.write("ledger", 0, newRecords)
	s.stele("backup create after")
	s.stele("backup verify --data")
}
