package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	stele "github.com/stelelog/stele/consumer"
	steleadmin "github.com/stelelog/stele/internal/admin"
	admingroups "github.com/stelelog/stele/internal/admin/groups"
)

var firstPartition = stele.TopicPartition{Topic: "t"}

// inBothProtocols runs a test with the options of a group member that reads topic t from the start.
func inBothProtocols(t *testing.T, test func(*fixture, stele.Options)) {
	for _, protocol := range []stele.Protocol{stele.ClassicProtocol, stele.ConsumerProtocol} {
		o := stele.Options{GroupID: "g", Topics: []string{"t"}, Reset: stele.ResetEarliest, Protocol: protocol}
		t.Run(string(protocol), func(t *testing.T) { withFixture(t, 1, func(f *fixture) { test(f, o) }) })
	}
}

// openAssigned creates a consumer at offset 0 of firstPartition.
func (f *fixture) openAssigned(o stele.Options) *stele.Consumer {
	c := f.open(o)
	f.must(c.Assign(firstPartition))
	f.must(c.SeekToBeginning(firstPartition))
	return c
}

func (f *fixture) poll(c *stele.Consumer) *stele.Fetch {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 20*time.Second)
	defer cancel()
	fetch, err := c.Poll(ctx)
	f.must(err)
	return fetch
}

// readFor returns the offsets delivered within d, up to the first error.
func readFor(c *stele.Consumer, d time.Duration) (offsets []int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	for r, err := range c.Records(ctx) {
		if err != nil {
			return offsets, err
		}
		offsets = append(offsets, r.Offset)
	}
	return offsets, nil
}

// expect checks that exactly the offsets [from, to) are delivered in the next 15 seconds.
func (f *fixture) expect(c *stele.Consumer, from, to int64) {
	f.t.Helper()
	var want []int64
	for offset := from; offset < to; offset++ {
		want = append(want, offset)
	}
	if got, err := readFor(c, 15*time.Second); err != nil || !slices.Equal(got, want) {
		f.t.Fatalf("got offsets %v and error %v, want [%d, %d)", got, err, from, to)
	}
}

func (f *fixture) expectCommit(c *stele.Consumer, want int64) {
	f.t.Helper()
	got, err := c.Committed(f.t.Context(), firstPartition)
	if err != nil || got[firstPartition].Offset != want {
		f.t.Fatalf("committed %v, error %v; want %d", got, err, want)
	}
}

// divergeAt5 writes offsets 0-4 to both replicas and 5-9 to the leader. elect replaces the latter with 8 new records.
func (f *fixture) divergeAt5() (elect func()) {
	f.create("t", 1)
	f.write("t", 0, 5)
	f.stop(3)
	f.write("t", 0, 5)
	return func() {
		f.stop(2)
		f.start(3)
		f.write("t", 0, 8)
		time.Sleep(5 * time.Second)
	}
}

// expectRecordsOfTheNewLeader expects the 8 records that the elect of divergeAt5 has written after the gap.
func (f *fixture) expectRecordsOfTheNewLeader(c *stele.Consumer) {
	f.t.Helper()
	end := f.topics["t"][0].end()
	f.expect(c, end-8, end)
}

func TestConsumerDetectsTruncationDuringOnePoll(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		elect := f.divergeAt5()
		c := f.openAssigned(stele.Options{Reset: stele.ResetNone})
		for r := range f.poll(c).Records() {
			if r.Offset == 2 {
				elect()
			}
		}
		got, err := readFor(c, 5*time.Second)
		truncation, ok := errors.AsType[*stele.LogTruncationError](err)
		if !ok || len(got) > 0 {
			f.t.Fatalf("got offsets %v and error %v, want a LogTruncationError", got, err)
		}
		if at, _ := truncation.Divergent.Get(); at.Offset != 5 {
			f.t.Fatalf("%v, want offset 5", err)
		}
		f.must(c.SeekToNearest(firstPartition))
		f.expectRecordsOfTheNewLeader(c)
	})
}

func TestConsumerDiscardsBufferOfOldLeaderAtPositionWithoutEpoch(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		elect := f.divergeAt5()
		c := f.open(stele.Options{GroupID: "g", DisableAutoCommit: true})
		f.must(c.Assign(firstPartition))
		// Only a commit gives a position without an epoch: Seek would look the epoch up.
		bare := map[stele.TopicPartition]stele.Position{firstPartition: {Offset: 5}}
		f.must(c.CommitPositions(f.t.Context(), bare, stele.WithoutEpoch()))
		f.must(c.Assign())
		f.must(c.Assign(firstPartition))
		f.poll(c)
		elect()
		for r := range f.poll(c).Records() {
			if r.LeaderEpoch == stele.Known[int32](0) {
				f.t.Fatalf("offset %d is from the truncated log", r.Offset)
			}
		}
	})
}

func TestConsumerReadsAllOfARecreatedTopic(t *testing.T) {
	for _, partitions := range []int{1, 3} {
		t.Run(fmt.Sprint(partitions, " to 1 partitions"), func(t *testing.T) {
			inBothProtocols(t, func(f *fixture, o stele.Options) {
				var causes []stele.Cause
				o.OnReset = func(ev stele.ResetEvent) { causes = append(causes, ev.Cause) }
				o.AutoCommitInterval = time.Hour
				f.create("t", partitions)
				f.write("t", 0, 100)
				c := f.open(o)
				f.expect(c, 0, 100)
				// While paused, the member learns of the deletion from the coordinator rather than from a fetch.
				if o.Protocol == stele.ConsumerProtocol {
					c.Pause(c.Assignment()...)
					time.Sleep(time.Second)
				}
				f.delete("t")
				if o.Protocol == stele.ConsumerProtocol {
					time.Sleep(6 * time.Second)
				}
				f.create("t", 1)
				f.write("t", 0, 150)
				f.expect(c, 0, 150)
				if !slices.Contains(causes, stele.CauseTopicRecreated) || len(c.Assignment()) != 1 {
					f.t.Errorf("resets %v, assignment %v", causes, c.Assignment())
				}
			})
		})
	}
}

func TestConsumerCommitsAKeptRecord(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		f.create("t", 1)
		f.write("t", 0, 5)
		c := f.open(o)
		records := slices.Collect(f.poll(c).Records())
		f.must(c.CommitRecords(f.t.Context(), records[0]))
		f.expectCommit(c, 1)
	})
}

func TestConsumerRejectsCommitsFromADeletedTopic(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		f.create("t", 1)
		f.write("t", 0, 5)
		o.DisableAutoCommit = true
		c := f.open(o)
		old := slices.Collect(f.poll(c).Records())
		f.delete("t")
		f.create("t", 1)
		errs := []error{c.CommitRecords(f.t.Context(), old...)}
		f.write("t", 0, 3)
		f.expect(c, 0, 3)
		errs = append(errs, c.CommitRecords(f.t.Context(), old[0]),
			c.CommitPositions(f.t.Context(), map[stele.TopicPartition]stele.Position{firstPartition: old[4].Next()}))
		for i, err := range errs {
			if !errors.Is(err, stele.ErrStalePosition) {
				f.t.Errorf("commit %d: %v", i, err)
			}
		}
		f.expectCommit(c, 0)
	})
}

// slowCommitConn delays OffsetCommit requests by two seconds.
type slowCommitConn struct{ net.Conn }

func (c slowCommitConn) Write(frame []byte) (int, error) {
	if kmsg.Key(binary.BigEndian.Uint16(frame[4:])) == kmsg.OffsetCommit {
		time.Sleep(2 * time.Second)
	}
	return c.Conn.Write(frame)
}

func TestConsumerCommitInFlightDoesNotReachARecreatedTopic(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		f.create("t", 1)
		f.write("t", 0, 5)
		o.DisableAutoCommit = true
		o.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := f.client.net.Dial(ctx, network, address)
			return slowCommitConn{conn}, err
		}
		c := f.open(o)
		f.expect(c, 0, 5)
		result := make(chan error, 1)
		go func() { result <- c.Commit(f.t.Context()) }()
		time.Sleep(time.Second)
		f.delete("t")
		f.create("t", 1)
		if err := <-result; !errors.Is(err, stele.ErrStalePosition) {
			f.t.Errorf("commit: %v", err)
		}
		f.expectCommit(c, 0)
	})
}

func TestConsumerResetsAfterARestoreFromBackup(t *testing.T) {
	changes := map[string]struct {
		apply  func(*fixture)
		resume int64
	}{
		"lower leader epoch": {func(f *fixture) {
			for _, node := range []int{2, 3, 2, 3, 2, 3} {
				f.stop(node)
				f.start(node)
				f.awaitISR()
				f.write("t", 0, 1)
			}
		}, 5},
		"earlier topic ID": {func(f *fixture) { f.delete("t"); f.create("t", 1); f.write("t", 0, 11) }, 0},
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			inBothProtocols(t, func(f *fixture, o stele.Options) {
				var last stele.ResetEvent
				o.OnReset = func(ev stele.ResetEvent) { last = ev }
				f.create("t", 1)
				f.write("t", 0, 5)
				member := f.open(o)
				f.expect(member, 0, 5)
				c := f.openAssigned(stele.Options{Reset: o.Reset, OnReset: o.OnReset})
				f.expect(c, 0, 5)
				restore := f.backup()
				change.apply(f)
				f.expect(member, change.resume, 11)
				f.expect(c, change.resume, 11)
				restore()
				f.write("t", 0, 20)
				last = stele.ResetEvent{}
				f.expect(c, change.resume, 25)
				if to, ok := last.To.Get(); !ok || to.Offset != change.resume {
					f.t.Errorf("last event: %v", last)
				}
				// The member resumes at 0 after a reset, or at the restored commit after losing its partition.
				if got, err := readFor(member, 15*time.Second); err != nil || len(got) < 20 {
					f.t.Errorf("the group member got offsets %v and error %v", got, err)
				}
			})
		})
	}
}

func TestConsumerResetsWhenDeleteRecordsPassesItsBuffer(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 1)
		for range 4 {
			f.write("t", 0, 10)
		}
		c := f.openAssigned(stele.Options{Reset: stele.ResetEarliest, MaxPartitionFetchBytes: 1})
		time.Sleep(time.Second)
		f.deleteRecords("t", 0, 30)
		for range f.poll(c).Records() {
			time.Sleep(time.Second)
		}
		if got, err := readFor(c, time.Second); err != nil || len(got) != 10 || got[0] != 30 {
			f.t.Fatalf("got offsets %v and error %v, want [30, 40)", got, err)
		}
	})
}

func TestConsumerCommitsWhileIdle(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		f.create("t", 1)
		f.write("t", 0, 20)
		c := f.open(o)
		f.poll(c)
		_, err := readFor(c, 5200*time.Millisecond)
		f.must(err)
		f.expectCommit(c, 20)
	})
}

func TestConsumerGroupFollowsTopicsOfOtherMembers(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		f.create("t", 1)
		o.MetadataMaxAge = 3 * time.Second
		leader := f.open(o)
		f.expect(leader, 0, 0)
		go readFor(leader, time.Hour)
		o.Topics = []string{"other"}
		c := f.open(o)
		f.expect(c, 0, 0)
		f.create("other", 1)
		f.write("other", 0, 3)
		f.expect(c, 0, 3)
		f.addPartition("other")
		f.write("other", 1, 4)
		f.expect(c, 0, 4)
	})
}

func TestConsumerStaticMemberGetsPartitionsAddedDuringItsRestart(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		f.create("t", 1)
		o.GroupInstanceID = "static"
		c := f.open(o)
		f.expect(c, 0, 0)
		f.must(c.Close(f.t.Context()))
		f.addPartition("t")
		f.write("t", 1, 4)
		f.expect(f.open(o), 0, 4)
	})
}

func TestConsumerChangesItsSubscription(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		o.Topics = nil
		c := f.open(o)
		for i, topic := range []string{"t", "ab"} {
			f.create(topic, 1)
			f.write(topic, 0, 3+i)
		}
		f.must(c.Subscribe("t"))
		f.expect(c, 0, 3)
		f.must(c.SubscribePattern(regexp.MustCompile("a|ab")))
		f.expect(c, 0, 4)
		f.must(c.Subscribe())
		f.expect(c, 0, 0)
		if err := c.Assign(firstPartition); err == nil || len(c.Assignment()) > 0 {
			f.t.Errorf("assignment %v, Assign returned %v", c.Assignment(), err)
		}
	})
}

func TestConsumerPausedOrFailedPartitionDoesNotBlockOthers(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 3)
		f.write("t", 0, 10)
		f.write("t", 1, 3)
		c := f.openAssigned(stele.Options{FetchMaxBytes: 1, Reset: stele.ResetNone})
		time.Sleep(time.Second)
		c.Pause(firstPartition)
		healthy, failed := stele.TopicPartition{Topic: "t", Partition: 1},
			stele.TopicPartition{Topic: "t", Partition: 2}
		f.must(c.Assign(firstPartition, healthy))
		f.must(c.SeekToBeginning(healthy))
		f.expect(c, 0, 3)
		f.must(c.Assign(healthy, failed))
		f.write("t", 1, 3)
		time.Sleep(time.Second)
		for _, want := range []int{0, 3} {
			if got, err := readFor(c, time.Second); len(got) != want || !errors.As(err, new(*stele.NoOffsetError)) {
				f.t.Fatalf("got offsets %v and error %v, want %d records and a NoOffsetError", got, err, want)
			}
		}
	})
}

func TestConsumerReadsAnAssignedPartitionThatIsCreatedLater(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 1)
		c := f.open(stele.Options{Reset: stele.ResetEarliest})
		f.must(c.Assign(stele.TopicPartition{Topic: "t", Partition: 1}))
		f.expect(c, 0, 0)
		f.addPartition("t")
		f.write("t", 1, 3)
		f.expect(c, 0, 3)
	})
}

func TestConsumerShortDurationResetSkipsNothing(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 1)
		c := f.open(stele.Options{Reset: stele.ResetByDuration(time.Millisecond)})
		f.must(c.Assign(firstPartition))
		f.expect(c, 0, 0)
		f.write("t", 0, 3)
		f.expect(c, 0, 3)
	})
}

func TestConsumerReportsALongOutageAndRecovers(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		f.create("t", 1)
		reading := f.openAssigned(stele.Options{})
		f.expect(reading, 0, 0)
		f.kill(1, 2, 3)
		consumers := []*stele.Consumer{reading, f.openAssigned(stele.Options{}), f.open(o)}
		for i, c := range consumers {
			if _, err := readFor(c, 3*time.Minute); !errors.Is(err, stele.ErrUnavailable) {
				f.t.Fatalf("consumer %d: %v", i, err)
			}
		}
		f.start(1, 2, 3)
		f.write("t", 0, 3)
		for _, c := range consumers {
			f.retry("read", func() error {
				if got, err := readFor(c, 10*time.Second); len(got) != 3 {
					return fmt.Errorf("got offsets %v and error %v", got, err)
				}
				return nil
			})
		}
	})
}

func TestConsumerShortPollDeadlineDoesNotCancelTheRevocationCommit(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 1)
		f.write("t", 0, 5)
		o := stele.Options{
			GroupID: "g", Topics: []string{"t"}, Reset: stele.ResetEarliest, AutoCommitInterval: time.Hour,
		}
		c := f.open(o)
		f.expect(c, 0, 5)
		o.Topics = []string{"other"}
		go readFor(f.open(o), time.Hour)
		time.Sleep(5 * time.Second) // the revocation now waits for a Poll
		for node := 1; node <= 3; node++ {
			f.w.net.Reset(clientHost, node) // the commit has to reconnect first
		}
		for range 100 {
			if got, err := readFor(c, time.Microsecond); len(got) > 0 || err != nil {
				f.t.Fatalf("got offsets %v and error %v", got, err)
			}
			time.Sleep(100 * time.Millisecond)
		}
		f.expectCommit(c, 5)
	})
}

func TestConsumerLeavesAnIsolatedLeaderAndIgnoresItsMetadata(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 1)
		f.write("t", 0, 5)
		c := f.openAssigned(stele.Options{Reset: stele.ResetNone})
		f.expect(c, 0, 5)
		for _, node := range []int{1, 3} {
			defer f.w.net.Block(2, node)()
			defer f.w.net.Block(node, 2)()
		}
		time.Sleep(10 * time.Second)
		f.write("t", 0, 5)
		if got, err := readFor(c, 2*time.Minute); len(got) != 5 || err != nil {
			f.t.Fatalf("got offsets %v and error %v, want [5, 10)", got, err)
		}
		for range 100 {
			_, err := c.EndOffsets(f.t.Context(), firstPartition) // requests metadata
			f.must(err)
			time.Sleep(time.Second)
		}
		f.write("t", 0, 5)
		f.expect(c, 10, 15)
	})
}

// resetOffsets does what stele group reset-offsets does for group g and topic t, and returns the committed epoch.
func (f *fixture) resetOffsets(to string) (epoch int32) {
	client := f.adminClient()
	defer client.Close()
	position, err := steleadmin.ParsePosition(to, time.Now())
	f.must(err)
	target := admingroups.ResetTarget{To: position, Topics: []steleadmin.Selection{{Topic: "t"}}, Execute: true}
	changes, _, err := admingroups.ResetOffsets(f.t.Context(), client, "g", target)
	f.must(err)
	return changes[0].Epoch
}

func TestConsumerDetectsATruncationBelowOffsetsThatWereReset(t *testing.T) {
	inBothProtocols(t, func(f *fixture, o stele.Options) {
		elect := f.divergeAt5()
		f.resetOffsets("8")
		elect()
		var causes []stele.Cause
		o.OnReset = func(ev stele.ResetEvent) { causes = append(causes, ev.Cause) }
		f.expectRecordsOfTheNewLeader(f.open(o))
		if !slices.Contains(causes, stele.CauseTruncated) {
			f.t.Errorf("got the resets %v, want a truncation", causes)
		}
	})
}

func TestResetOffsetsCommitsTheEpochOfThePrecedingRecord(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 1)
		for _, leader := range []int{2, 3, 2, 3} { // the last epoch has no record
			f.write("t", 0, 2)
			f.stop(leader)
			f.start(leader)
			f.awaitISR()
		}
		for r, err := range f.openAssigned(stele.Options{}).Records(f.t.Context()) {
			f.must(err)
			for _, to := range []string{fmt.Sprint(r.Offset + 1), "+0"} {
				if got := f.resetOffsets(to); stele.Known(got) != r.LeaderEpoch {
					f.t.Errorf("--to %s committed epoch %d, want the position %v", to, got, r.Next())
				}
			}
			if r.Offset == 7 {
				break
			}
		}
	})
}

// A seek to the beginning waits for the broker's response. A revocation in between cancels that seek, so the next
// assignment starts at the commit, which must include the record whose handler has begun the seek.
func TestConsumerDoesNotRepeatARecordWhoseSeekARebalanceHasCanceled(t *testing.T) {
	withFixture(t, 1, func(f *fixture) {
		f.create("t", 1)
		f.create("other", 1)
		f.write("t", 0, 4)
		var seen []string
		c := f.open(stele.Options{
			GroupID: "g", Topics: []string{"t"}, Reset: stele.ResetEarliest,
			Protocol: stele.ClassicProtocol, Assignors: []stele.Assignor{stele.RangeAssignor},
			OnReset: func(ev stele.ResetEvent) {
				if ev.TopicPartition == firstPartition {
					seen = append(seen, string(ev.Cause))
				}
			},
		})
		ctx, cancel := context.WithTimeout(f.t.Context(), 30*time.Second)
		defer cancel()
		hasSought := false
		f.must(c.Process(ctx, func(_ context.Context, r *stele.Record) error {
			seen = append(seen, fmt.Sprint(r.Offset))
			if r.Offset != 2 || hasSought {
				return nil
			}
			hasSought = true
			subscribeErr := c.Subscribe("t", "other")
			time.Sleep(time.Second) // the revocation now waits for this handler
			return errors.Join(subscribeErr, c.SeekToBeginning(firstPartition))
		}, stele.ProcessOptions{}))

		want := []string{string(stele.CauseNoCommit), "0", "1", "2", "3"}
		if !slices.Equal(seen, want) {
			f.t.Fatalf("got the records and events %v, want %v", seen, want)
		}
	})
}
