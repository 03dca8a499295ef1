package consumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
)

// Background work uses the position after the last record taken, also if the program has not polled since.
func TestTakenRecordsCountBeforeTheNextPoll(t *testing.T) {
	virtually(t, "in a fetch response", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(10)
		v.set(func() { v.logs[0].start, v.logs[0].hw, v.logs[0].end = 12, 15, 15 })
		v.idle(time.Second)
		v.want("resets", v.Stats().Resets[CauseBelowLogStart], "1")
	})
	virtually(t, "in a failed fetch", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.RequestTimeout = time.Second }, tp0)
		v.take(3)
		v.setDown(true)
		v.idle(10 * time.Second)
		_, err := v.Poll(v.within(time.Second))
		v.want("offset", wantError[*PartitionError](t, err, ErrUnavailable).Offset, "3")
	})
	virtually(t, "in a seek", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(3)
		v.ok(v.Seek(tp0, Position{Offset: 9}))
		v.take(1)
		v.want("event", v.happened()[1], "t-0: moved from 3@5 to 9: seek, 6 skipped")
	})
	virtually(t, "in a validation", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(8)
		v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 6}}, 9) })
		v.idle(time.Second)
		v.want("resets", v.Stats().Resets[CauseTruncated], "1")
	})
}

// Compaction may remove the last records of a batch, but keeps its last offset.
func TestPositionPassesRecordsRemovedByCompaction(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		const lastOffsetDelta = 26 // the low byte of that field in the batch header
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			if b := r.Topics[0].Partitions[0].RecordBatches; len(b) > 0 {
				b[lastOffsetDelta] += 2
				v.logs[0].end = 12
			}
		})
		v.assign(func(o *Options) { o.SkipCRCs = true }, tp0)
		v.want("records", len(v.take(99)), "10")
		v.want("position", v.position(tp0), "12@5")
	})
}

func TestOnlyAnAbortMarkerEndsAnAbortedTransaction(t *testing.T) {
	b := record.NewBuilder(record.BuilderOptions{BaseOffset: 1, Transactional: true, Producer: &record.Producer{}})
	if err := b.Append(1, nil, nil, nil); err != nil {
		t.Fatal(err)
	}
	unreadable := record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 7}, 0)
	unreadable[len(unreadable)-1] = 0x7e // the header count
	for _, control := range []record.Batch{unreadable, record.NewEndTxnBatch(record.EndTxnMarker{Commit: true}, 0)} {
		chunks, _, _, _, err := splitBatches(slices.Concat(control, b.Bytes()), 0, []abortedTransaction{{0, 0}}, true,
			false)
		if err != nil || len(chunks) != 2 || !chunks[1].skip {
			t.Errorf("the aborted batch of producer 0 is delivered: %+v, %v", chunks, err)
		}
	}
}

func TestCorruptBatchIsReportedAfterTheRecordsBeforeIt(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].entries = []epochEntry{{4, 0}, {5, 5}}
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			b := r.Topics[0].Partitions[0].RecordBatches
			b[len(b)-1]++
		})
		v.assign(nil, tp0)
		v.idle(time.Second)
		v.want("fetches until the buffer is consumed", v.fetches(), "[0/0+0:0 0/0+0:5]")
		v.want("records", v.take(9), "[0:0 0:1 0:2 0:3 0:4]")
		_, err := v.Poll(v.within(ms))
		v.want("offset", wantError[*CorruptRecordError](t, err, nil).Offset, "5")
	})
}

func TestQueriesWithoutPartitionsNeedNoConnection(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.setDown(true)
		v.open(nil)
		committed, err := v.Committed(v.within(time.Second))
		v.want("committed", []any{committed, err}, "[map[] <nil>]")
		lags, err := v.Lag(v.within(time.Second))
		v.want("lag", []any{lags, err}, "[map[] <nil>]")
	})
}

func TestCloseEndsAWaitingPosition(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].leader = -1
		v.subscribe()
		v.wantRecords(time.Second, 10)
		time.AfterFunc(50*ms, func() { _ = v.Close(context.Background()) })
		_, err := v.Position(v.within(time.Minute), tp0)
		wantIs(t, err, ErrClosed)
	})
}

// A Metadata request with a null topic list would return every topic of the cluster.
func TestEmptySubscriptionRequestsNoTopics(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative, ownMetadata)
		v.ok(v.Subscribe())
		v.wantRecords(time.Second, 0)
		for _, q := range v.metadataRequests() {
			v.want("all topics requested", q.Topics == nil, "false")
		}
	})
}

func TestRemovedMemberDoesNotLeave(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(serverSide)
		v.fail(kmsg.ConsumerGroupHeartbeat, codeUnknownMemberID)
		v.idle(3 * time.Second)
		v.ok(v.Close(context.Background()))
		v.wantHistory("lost [t-0 t-1]")
		v.want("warnings", strings.Count(v.logged(), "member removed from the group"), "1")
	})
}

// A retry must not commit for a partition that the member lost meanwhile.
func TestCommitRetryStopsWhenThePartitionIsLost(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(serverSide)
		v.fail(kmsg.ConsumerGroupHeartbeat, codeFencedMemberEpoch)
		v.fail(kmsg.OffsetCommit, slices.Repeat([]int16{codeTimedOut}, 100)...)
		failed := wantError[*CommitError](t, v.commitAt(Position{Offset: 3}), nil).Failed
		v.want("failed", failed, "map[t-0:consumer: not assigned to this consumer: t-0]")
		v.want("times", timesOf[*kmsg.OffsetCommitRequest](v), "[1s 1.1s 1.3s 1.7s 2.5s]")
	})
}

func TestOlderCommitDoesNotOverwriteANewerOne(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(3)
		v.Consumer.mu.Lock()
		older := v.prepareConsumed()
		v.Consumer.mu.Unlock()
		v.take(2)
		v.ok(v.Commit(v.within(time.Second)))
		v.ok(v.sendCommit(v.within(time.Second), older))
		v.wantHistory("commit -1 [0:5@5]")
	})
}

func TestMemberWorksWithoutCallbacks(t *testing.T) {
	for name, protocol := range map[string]func(*Options){"classic": eager, "KIP-848": serverSide} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.joinAndRead(protocol, func(o *Options) {
				o.OnAssigned, o.OnRevoked, o.OnLost, o.OnReset = nil, nil, nil, nil
				o.DisableAutoCommit, o.MaxPollInterval = true, 10*time.Second
			})
			v.reassign(0)
			v.consume(4 * time.Second)
			v.want("assignment", v.Assignment(), "[t-0]")
			v.idle(14 * time.Second)
			v.wantRecords(time.Second, 10)
			v.idle(14 * time.Second)
			v.ok(v.Close(context.Background()))
			v.want("commits and warnings", []any{timesOf[*kmsg.OffsetCommitRequest](v),
				strings.Count(v.logged(), "max.poll.interval.ms exceeded")}, "[[] 2]")
		})
	}
}

func TestCloseReturnsTheErrorOfItsCommitAndStillLeaves(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(eager)
		v.fail(kmsg.OffsetCommit, codeGroupDenied)
		wantIs(t, v.Close(context.Background()), kerr.GroupAuthorizationFailed)
		v.wantHistory("commit 1 [0:10@5 1:10@5]; revoked [t-0 t-1]; leave m1")
		leaves, _ := sent[*kmsg.LeaveGroupRequest](v)
		v.want("leave", []any{leaves[0].Group, *leaves[0].Members[0].Reason}, "[g the consumer is closed]")
	})
}

// The supported versions are cached, but a broker may be replaced by another release while it is unreachable.
func TestEpochVersionIsCachedUntilAFetchFails(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		validations := func() int {
			v.ok(v.Seek(tp0, Position{5, epoch(5)}))
			v.wantRecords(5*time.Second, 5)
			return len(timesOf[*kmsg.OffsetForLeaderEpochRequest](v))
		}
		got := []int{validations()}
		for _, version := range []int16{epochsVersion - 1, epochsVersion} {
			v.locked(func() { v.max[kmsg.OffsetForLeaderEpoch.Int16()] = version })
			got = append(got, validations())
			v.setDown(false)
			v.idle(time.Second)
			got = append(got, validations())
		}
		v.want("validations", got, "[1 1 0 0 1]")
	})
}

func TestErrorTextsAndCauses(t *testing.T) {
	cause, both := errors.New("cause"), []TopicPartition{tp0, tp1}
	for want, err := range map[string]error{
		"topic t: cause":                    &PartitionError{TopicPartition: TopicPartition{"t", -1}, Err: cause},
		"t-0 at offset 4: cause":            &PartitionError{tp0, Known[int64](4), cause},
		"cannot connect to b:1: cause":      &AuthenticationError{"b:1", "cause", cause},
		"t-0 is corrupt at offset 4: cause": &CorruptRecordError{tp0, 4, cause},
		"group g: join: cause":              &GroupError{"g", "join", cause},
		"commit in group g: t-1: cause":     &CommitError{"g", map[TopicPartition]error{tp1: cause}},
		"commit in group g: t-0: cause, and 1 more": &CommitError{
			"g", map[TopicPartition]error{tp0: cause, tp1: ErrStalePosition},
		},
		"not assigned to this consumer: t-0, t-1": &NotAssignedError{both},
		"no epoch is known for the offsets of t-0, t-1; commit records or positions, or pass " +
			"WithoutEpoch": &NoEpochError{both},
	} {
		if err.Error() != "consumer: "+want || errors.Is(err, cause) != strings.Contains(want, "cause") {
			t.Errorf("got %q, want %q with its cause", err, want)
		}
	}
	var truncated error = &LogTruncationError{TopicPartition: tp1, Position: Position{Offset: 4}}
	out := wantError[*OffsetOutOfRangeError](t, truncated, nil)
	if _, ok := errors.AsType[*GroupError](truncated); ok || fmt.Sprint(out.TopicPartition, out.Position) != "t-1 4" {
		t.Errorf("converted to %v; to a GroupError: %t", out, ok)
	}
}
