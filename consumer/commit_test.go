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
)

func (v *virtualCluster) stored(partition int32) (c scriptedCommit) {
	v.locked(func() { c = v.scriptedCluster.commits[partition] })
	return c
}

func (v *virtualCluster) commitAt(to Position, opts ...CommitOption) error {
	return v.CommitPositions(v.within(time.Hour), map[TopicPartition]Position{tp0: to}, opts...)
}

// An offset that is not committed again expires, so unchanged positions are committed too.
func TestCommitSendsEveryPosition(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		ctx := v.within(time.Hour)
		v.scriptedCluster.commits[1] = scriptedCommit{10, 5, ""}
		v.assign(nil, tp0, tp1)
		v.idle(ms)
		v.take(3)
		v.ok(v.Commit(ctx))
		v.ok(v.Commit(ctx))
		v.wantHistory("commit -1 [0:3@5 1:10@5]; commit -1 [0:3@5 1:10@5]")
		v.want("stored", v.stored(0), "{3 5 epoch=consumed}")
		v.ok(v.Commit(ctx, WithMetadata("note")))
		v.wantHistory("commit -1 [0:3@5 1:10@5]")
		v.want("stored", v.stored(0), "{3 5 note}")
		requests, _ := sent[*kmsg.OffsetCommitRequest](v)
		v.want("request", []any{requests[1].Group, len(requests[1].Topics)}, "[g 1]")

		v.fail(kmsg.OffsetCommit, codeGroupDenied)
		wantError[*CommitError](t, v.commitAt(Position{Offset: 1}), kerr.GroupAuthorizationFailed)
		v.ok(v.Commit(ctx))
		v.wantHistory("commit -1 [0:1@5]; commit -1 [0:3@5 1:10@5]")
		v.take(1)
		v.ok(v.Close(ctx))
		v.wantHistory("")
	})
}

func TestCommitPositionsTakeTheEpochOfTheConsumedRecord(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].entries = []epochEntry{{3, 0}, {5, 4}}
		v.assign(nil, tp0)
		v.take(8)
		for _, c := range []struct {
			to   Position
			want string
		}{
			{Position{Offset: 8}, "{8 5 epoch=consumed}"},
			{Position{8, epoch(5)}, "{8 5 epoch=consumed}"},
			{Position{8, epoch(4)}, "{8 4 }"},
			{Position{Offset: 5}, "{5 5 epoch=consumed}"},
			{Position{Offset: 4}, "{4 3 epoch=consumed}"},
			{Position{4, epoch(3)}, "{4 3 epoch=consumed}"},
			{Position{4, epoch(5)}, "{4 5 }"},
			{Position{9, epoch(5)}, "{9 5 }"},
			{Position{0, epoch(3)}, "{0 3 }"},
		} {
			v.ok(v.commitAt(c.to))
			v.want(c.to.String(), v.stored(0), c.want)
		}
		for _, offset := range []int64{0, 9} {
			wantError[*NoEpochError](t, v.commitAt(Position{Offset: offset}), nil)
			v.ok(v.commitAt(Position{Offset: offset}, WithoutEpoch()))
			v.want("without an epoch", v.stored(0), fmt.Sprintf("{%d -1 }", offset))
		}
		v.want("counted and logged", []any{v.Stats().CommitsWithoutEpoch,
			strings.Count(v.logged(), "without a leader")},
			"[2 1]")
		v.want("error", v.commitAt(Position{-1, epoch(5)}), "consumer: cannot commit the negative offset -1 for t-0")
		err := v.CommitPositions(v.within(time.Second), map[TopicPartition]Position{tp0: {Offset: 1}, tp1: {Offset: 1}})
		v.want("error", err, "consumer: not assigned to this consumer: t-1")
		v.want("stored", v.stored(0), "{9 -1 }")
	})
}

func TestRecordsWithoutEpochsCanBeCommitted(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].entries = nil
		v.assign(func(o *Options) { o.DisableAutoCommit = false }, tp0)
		v.position(tp0)
		v.ok(v.Commit(v.within(time.Second)))
		v.take(5)
		v.ok(v.commitAt(Position{Offset: 5}))
		v.ok(v.commitAt(Position{Offset: 2}))
		wantError[*NoEpochError](t, v.commitAt(Position{Offset: 6}), nil)
		v.ok(v.Close(context.Background()))
		v.wantHistory("commit -1 [0:0@-1]; commit -1 [0:5@-1]; commit -1 [0:2@-1]; commit -1 [0:5@-1]")
		v.want("assignment", v.Assignment(), "[]")
	})
}

func TestCommitRecordsPicksTheNewest(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(10)
		at := func(offset int64, e Epoch) *Record { return &Record{Topic: "t", Offset: offset, LeaderEpoch: e} }
		for _, c := range []struct{ older, newer *Record }{
			{at(2, epoch(5)), at(3, epoch(5))},
			{at(7, epoch(4)), at(3, epoch(5))}, // after a truncation
			{at(2, Epoch{}), at(3, epoch(5))},
			{at(2, epoch(5)), at(3, Epoch{})},
		} {
			v.ok(v.CommitRecords(v.within(time.Second), c.older, c.newer))
			v.ok(v.CommitRecords(v.within(time.Second), c.newer, c.older))
			v.wantHistory("commit -1 [0:4@5]; commit -1 [0:4@5]")
		}
	})
}

func TestCommitRetriesOnlyRetriablePartitions(t *testing.T) {
	start := func(v *virtualCluster) {
		v.assign(func(o *Options) { o.RequestTimeout = 2 * time.Second }, tp0, tp1)
		v.wantRecords(time.Second, 20)
	}
	virtually(t, "until they succeed", func(t *testing.T, v *virtualCluster) {
		start(v)
		v.fail(kmsg.OffsetCommit, codeTimedOut, codeStaleMemberEpoch, codeTimedOut)
		v.ok(v.Commit(v.within(time.Hour)))
		v.wantHistory("commit -1 [0:10@5 1:10@5]" + strings.Repeat("; commit -1 [0:10@5]", 3))
		v.want("times", timesOf[*kmsg.OffsetCommitRequest](v), "[1s 1.1s 1.3s 1.7s]")
	})
	virtually(t, "for two request timeouts", func(t *testing.T, v *virtualCluster) {
		start(v)
		v.fail(kmsg.OffsetCommit, slices.Repeat([]int16{codeTimedOut}, 100)...)
		failed := wantError[*CommitError](t, v.Commit(v.within(time.Hour)), kerr.RequestTimedOut).Failed
		v.want("failed", []any{sortedKeys(failed), time.Since(v.began)}, "[[t-0] 5s]")
	})
	virtually(t, "not if the response omits them", func(t *testing.T, v *virtualCluster) {
		start(v)
		edit(v, func(_ *kmsg.OffsetCommitRequest, r *kmsg.OffsetCommitResponse) {
			r.Topics[0].Partitions = r.Topics[0].Partitions[1:]
		})
		for range 2 {
			failed := wantError[*CommitError](t, v.Commit(v.within(time.Hour)), errMissingPartition).Failed
			v.want("failed", sortedKeys(failed), "[t-0]")
		}
	})
	virtually(t, "not after the topic was deleted", func(t *testing.T, v *virtualCluster) {
		start(v)
		v.fail(kmsg.OffsetCommit, codeUnknownTopicOrPartition)
		edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) {
			r.Topics[0].ErrorCode, r.Topics[0].Partitions = codeUnknownTopicOrPartition, nil
		})
		wantError[*CommitError](t, v.Commit(v.within(time.Hour)), ErrStalePosition)
		v.wantHistory("commit -1 [0:10@5 1:10@5]")
	})
	virtually(t, "until the broker is back", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(10)
		v.setDown(true)
		time.AfterFunc(45*time.Second, func() { v.setDown(false) })
		v.ok(v.Commit(v.within(time.Hour)))
		v.wantHistory("commit -1 [0:10@5]")
	})
	virtually(t, "without a connection until default.api.timeout.ms", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { v.ok(o.Set("default.api.timeout.ms", "100000")) }, tp0)
		v.take(10)
		v.setDown(true)
		wantError[*GroupError](t, v.Commit(v.within(time.Hour)), context.DeadlineExceeded)
		v.want("time", time.Since(v.began), "1m40s")
	})
	virtually(t, "not for a denied group", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.FindCoordinator, slices.Repeat([]int16{codeGroupDenied}, 10)...)
		v.assign(nil, tp0)
		wantError[*GroupError](t, v.commitAt(Position{3, epoch(5)}), CodeGroupAuthorizationFailed)
		v.want("time", time.Since(v.began), "0s")
	})
	virtually(t, "while later commits wait", func(t *testing.T, v *virtualCluster) {
		start(v)
		v.fail(kmsg.OffsetCommit, codeTimedOut)
		go func() { _ = v.commitAt(Position{Offset: 3}) }()
		v.idle(ms)
		wantIs(t, v.Commit(v.within(ms)), context.DeadlineExceeded)
		v.ok(v.commitAt(Position{Offset: 4}))
		v.wantHistory("commit -1 [0:3@5]; commit -1 [0:3@5]; commit -1 [0:4@5]")
	})
}

func TestAutomaticCommits(t *testing.T) {
	automatic := func(o *Options) { o.DisableAutoCommit = false }
	virtually(t, "at each interval", func(t *testing.T, v *virtualCluster) {
		v.assign(automatic, tp0, tp1)
		v.wantRecords(11*time.Second, 20)
		v.grow(1, 11)
		v.wantRecords(5*time.Second, 1)
		v.want("times", timesOf[*kmsg.OffsetCommitRequest](v), "[5s 10s 15s]")
		v.ok(v.Seek(tp0, Position{Offset: 3})) // without an epoch
		v.grow(1, 12)
		v.Pause(tp0)
		v.take(1)
		v.ok(v.Close(context.Background()))
		v.wantHistory("commit -1 [0:10@5 1:10@5]; commit -1 [0:10@5 1:10@5]; commit -1 [0:10@5 1:11@5]; " +
			"commit -1 [0:3@5 1:12@5]")
	})
	virtually(t, "of positions from which nothing was read", func(t *testing.T, v *virtualCluster) {
		v.scriptedCluster.commits[1] = scriptedCommit{10, -1, ""} // as Kafka's tools reset an offset
		v.assign(func(o *Options) { o.DisableAutoCommit, o.Reset = false, ResetLatest }, tp0, tp1)
		v.wantRecords(6*time.Second, 0)
		v.wantHistory("commit -1 [0:10@5 1:10@-1]; commit -1 [0:10@5 1:10@-1]") // the first follows the reset
	})
	virtually(t, "one at a time", func(t *testing.T, v *virtualCluster) {
		v.assign(automatic, tp0)
		v.fail(kmsg.OffsetCommit, append(slices.Repeat([]int16{codeTimedOut}, 12), codeGroupDenied)...)
		v.wantRecords(16*time.Second, 10)
		v.want("times", timesOf[*kmsg.OffsetCommitRequest](v)[11:], "[13.5s 14.5s 14.5s]")
		v.want("warnings", strings.Count(v.logged(), "automatic commit failed"), "1")
	})
	virtually(t, "not without a group", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.GroupID, o.DisableAutoCommit = "", false }, tp0)
		v.wantRecords(11*time.Second, 10)
		v.ok(v.Close(context.Background()))
		v.wantHistory("")
		v.want("offset fetches", timesOf[*kmsg.OffsetFetchRequest](v), "[]")
	})
	virtually(t, "not for a recreated topic", func(t *testing.T, v *virtualCluster) {
		v.assign(automatic, tp0)
		v.take(3)
		v.locked(func() { v.id = [16]byte{2} })
		v.ok(v.Close(context.Background()))
		v.wantHistory("")
	})
}

func TestCommittedOffsetLookupIsRetried(t *testing.T) {
	for code, reported := range map[int16]bool{
		codeUnstableOffsetCommit: false, codeUnknownMemberID: false, codeIllegalGeneration: false,
		codeStaleMemberEpoch: false, codeFencedMemberEpoch: false, codeTopicDenied: true,
	} {
		virtually(t, fmt.Sprint(code), func(t *testing.T, v *virtualCluster) {
			v.scriptedCluster.commits[0] = scriptedCommit{7, 5, ""}
			v.fail(kmsg.OffsetFetch, code, code)
			v.assign(nil, tp0)
			records, errs := v.consume(time.Second)
			v.want("records and errors", []any{records, errs != nil}, fmt.Sprint([]any{3, reported}))
			v.want("times", timesOf[*kmsg.OffsetFetchRequest](v), "[0s 100ms 300ms]")
		})
	}
	virtually(t, "denied group", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.FindCoordinator, codeGroupDenied)
		v.assign(nil, tp0)
		_, errs := v.consume(time.Second)
		wantIs(t, errors.Join(errs...), kerr.GroupAuthorizationFailed)
	})
	virtually(t, "group-level error", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.OffsetFetchRequest, r *kmsg.OffsetFetchResponse) {
			r.Groups[0].ErrorCode = codeGroupDenied
		})
		v.assign(nil, tp0)
		records, errs := v.consume(time.Second)
		v.want("records", records, "0")
		wantIs(t, errors.Join(errs...), kerr.GroupAuthorizationFailed)
	})
}
