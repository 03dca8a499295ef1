package consumer

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestOffsetQueries(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		ctx := v.within(time.Hour)
		v.logs[0].start, v.logs[1].leader = 4, 2
		v.open(func(o *Options) { o.Isolation = ReadCommitted })
		starts, err := v.BeginningOffsets(ctx, tp0, tp1)
		v.want("starts", []any{starts, err}, "[map[t-0:4@5 t-1:0@5] <nil>]")
		requests, _ := sent[*kmsg.ListOffsetsRequest](v)
		q := requests[0]
		v.want("request", []any{q.ReplicaID, q.IsolationLevel, q.Topics[0].Partitions[0].CurrentLeaderEpoch},
			"[-1 1 5]")
		ends, err := v.EndOffsets(ctx, tp0, tp1)
		v.want("ends", []any{ends, err}, "[map[t-0:10@5 t-1:10@5] <nil>]")
		for at, want := range map[int64]string{-5: "0@5", 0: "0@5", 2500: "3@5", 9001: "0"} {
			found, err := v.OffsetsForTimes(ctx, map[TopicPartition]time.Time{tp1: time.UnixMilli(at)})
			v.ok(err)
			v.want("position", found[tp1].Position, want)
			if pos, ok := found[tp1]; ok != (want != "0") || (ok && pos.Timestamp.UnixMilli() != 1000*pos.Offset) {
				t.Errorf("at %d: %v", at, found)
			}
		}
		sent[*kmsg.MetadataRequest](v)
		none, err := v.EndOffsets(ctx)
		v.want("no partitions", []any{none, err}, "[map[] <nil>]")
		none, err = v.Committed(ctx)
		v.want("no partitions", []any{none, err, timesOf[*kmsg.MetadataRequest](v)}, "[map[] <nil> []]")
	})
}

func TestOffsetQueryErrors(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.open(nil)
		end := func(tp TopicPartition) error {
			_, err := v.EndOffsets(v.within(time.Second), tp)
			return err
		}
		v.fail(kmsg.ListOffsets, codeNotLeader, codeNotLeader)
		v.ok(end(tp0))
		v.want("times", timesOf[*kmsg.ListOffsetsRequest](v), "[0s 100ms 300ms]")
		v.fail(kmsg.ListOffsets, codeTopicDenied)
		wantError[*PartitionError](t, end(tp0), kerr.TopicAuthorizationFailed)
		v.fail(kmsg.ListOffsets, codeTopicDenied)
		_, err := v.OffsetsForTimes(v.within(time.Second), map[TopicPartition]time.Time{tp0: {}})
		wantIs(t, err, kerr.TopicAuthorizationFailed)
		v.fail(kmsg.ListOffsets, slices.Repeat([]int16{codeNotLeader}, 4)...)
		wantError[*PartitionError](t, end(tp0), kerr.NotLeaderForPartition)
		v.set(func() { v.logs[1].leader = -1 })
		for _, tp := range []TopicPartition{{"missing", 0}, {"t", 7}} {
			v.want("partition", wantError[*PartitionError](t, end(tp), kerr.UnknownTopicOrPartition).TopicPartition,
				tp.String())
		}
		found, err := v.EndOffsets(v.within(time.Second), tp0, tp1)
		v.want("leaderless", wantError[*PartitionError](t, err, CodeLeaderNotAvailable).TopicPartition, "t-1")
		v.want("the partitions with a leader", found, "map[t-0:10@5]")
		v.set(func() { v.logs[1].leader = 9 }) // not a known broker
		if err := end(tp1); err == nil || kerr.IsRetriable(err) {
			t.Errorf("got %v, want the connection error", err)
		}
		time.AfterFunc(50*ms, func() { _ = v.Close(context.Background()) })
		wantIs(t, end(TopicPartition{"missing", 0}), ErrClosed)
	})
	virtually(t, "without a connection", func(t *testing.T, v *virtualCluster) {
		v.open(nil)
		v.setDown(true)
		_, err := v.EndOffsets(v.within(time.Hour), tp0)
		wantError[*PartitionError](t, err, context.DeadlineExceeded)
		_, err = v.Committed(v.within(time.Hour), tp0)
		wantError[*GroupError](t, err, context.DeadlineExceeded)
		v.want("twice default.api.timeout.ms", time.Since(v.began), "2m0s")
		time.AfterFunc(45*time.Second, func() { v.setDown(false) })
		_, err = v.EndOffsets(v.within(time.Hour), tp0)
		v.ok(err)
	})
}

func TestCommittedQuery(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.scriptedCluster.commits[0] = scriptedCommit{0, 0, ""}
		v.open(nil)
		query := func(tps ...TopicPartition) (map[TopicPartition]Position, error) {
			return v.Committed(v.within(time.Second), tps...)
		}
		v.fail(kmsg.OffsetFetch, codeUnstableOffsetCommit, codeStaleMemberEpoch)
		got, err := query(tp0, tp1, TopicPartition{"missing", 0})
		v.want("committed", []any{got, err}, "[map[t-0:0@0] <nil>]")
		requests, times := sent[*kmsg.OffsetFetchRequest](v)
		v.want("requests", []any{times, len(requests[0].Groups[0].Topics)}, "[[0s 100ms 300ms] 1]")
		got, err = query(TopicPartition{"missing", 0})
		v.want("missing topic", []any{got, err, timesOf[*kmsg.OffsetFetchRequest](v)}, "[map[] <nil> []]")
		v.fail(kmsg.OffsetFetch, codeTopicDenied)
		_, err = query(tp0)
		wantError[*PartitionError](t, err, kerr.TopicAuthorizationFailed)
		v.fail(kmsg.OffsetFetch, slices.Repeat([]int16{codeUnstableOffsetCommit}, 4)...)
		_, err = query(tp0)
		wantError[*PartitionError](t, err, kerr.UnstableOffsetCommit)
		edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) { r.Topics[0].ErrorCode = codeTopicDenied })
		_, err = query(tp0)
		wantError[*PartitionError](t, err, kerr.TopicAuthorizationFailed)
	})
}

func TestLagCountsOnlyReadableOffsets(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(3)
		lag := func(tp TopicPartition) []any {
			lags, err := v.Lag(v.within(time.Second), tp)
			return []any{lags, err != nil}
		}
		v.want("lag", lag(tp0), "[map[t-0:7] false]")
		v.locked(func() { v.logs[0].start = 6 })
		v.want("below the log start", lag(tp0), "[map[t-0:4] false]")
		v.locked(func() { v.logs[0].start, v.logs[0].hw = 0, 2 })
		v.want("beyond the end", lag(tp0), "[map[t-0:0] false]")
		v.want("not assigned", lag(tp1), "[map[] true]")
		for _, codes := range [][]int16{{codeTopicDenied}, {codeNone, codeTopicDenied}} {
			v.fail(kmsg.ListOffsets, codes...)
			v.want("denied", lag(tp0), "[map[] true]")
		}
	})
}

func TestPositionWaitsForTheLookup(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].leader = -1
		v.assign(nil, tp0)
		_, err := v.Position(v.within(time.Second), tp0)
		wantIs(t, err, context.DeadlineExceeded)
		time.AfterFunc(time.Second, func() { _ = v.Assign(tp1) })
		_, err = v.Position(v.within(time.Minute), tp0)
		wantError[*NotAssignedError](t, err, nil)
	})
	virtually(t, "and returns its failure", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.Reset = ResetNone }, tp0)
		_, err := v.Position(v.within(time.Second), tp0)
		wantError[*NoOffsetError](t, err, nil)
		v.want("lookups", timesOf[*kmsg.ListOffsetsRequest](v), "[]")
	})
}
