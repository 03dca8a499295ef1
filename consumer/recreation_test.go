package consumer

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// ownMetadata marks the consumer's Metadata requests, to tell them from those of the underlying client.
func ownMetadata(o *Options) { o.AllowAutoCreateTopics = true }

// metadataRequests returns and forgets the requests marked by ownMetadata.
func (v *virtualCluster) metadataRequests() []*kmsg.MetadataRequest {
	requests, _ := sent[*kmsg.MetadataRequest](v)
	return slices.DeleteFunc(requests, func(q *kmsg.MetadataRequest) bool { return !q.AllowAutoTopicCreation })
}

// useTopicIDs makes the coordinator identify topics by ID in OffsetCommit and OffsetFetch.
func (v *virtualCluster) useTopicIDs() {
	v.max[kmsg.OffsetCommit.Int16()], v.max[kmsg.OffsetFetch.Int16()] = topicIDVersion, topicIDVersion
	edit(v, func(q *kmsg.OffsetCommitRequest, r *kmsg.OffsetCommitResponse) {
		r.Topics[0].TopicID = q.Topics[0].TopicID
	})
	edit(v, func(q *kmsg.OffsetFetchRequest, r *kmsg.OffsetFetchResponse) {
		r.Groups[0].Topics[0].TopicID = q.Groups[0].Topics[0].TopicID
	})
}

// recreate replaces the topic by one with another ID and three records per partition.
func (v *virtualCluster) recreate() {
	v.set(func() {
		v.id = secondID
		for _, l := range v.logs {
			l.elect(1, 5, []epochEntry{{5, 0}}, 3)
		}
	})
}

// The consumer checks the topic ID itself until it knows that the coordinator does.
func TestCommitByTopicIDNeedsNoMetadata(t *testing.T) {
	lookups := func(v *virtualCluster) (counts []int) {
		for range 2 {
			v.metadataRequests()
			v.ok(v.commitAt(Position{1, epoch(5)}))
			counts = append(counts, len(v.metadataRequests()))
		}
		return counts
	}
	virtually(t, "by name", func(t *testing.T, v *virtualCluster) {
		v.assign(ownMetadata, tp0)
		v.take(1)
		v.want("requests", lookups(v), "[1 1]")
	})
	virtually(t, "known from OffsetCommit", func(t *testing.T, v *virtualCluster) {
		v.useTopicIDs()
		v.startAt(ownMetadata, 0, 0)
		v.want("requests", lookups(v), "[1 0]")
	})
	virtually(t, "known from OffsetFetch", func(t *testing.T, v *virtualCluster) {
		v.useTopicIDs()
		v.scriptedCluster.commits[0] = scriptedCommit{7, 5, ""}
		v.assign(ownMetadata, tp0)
		v.want("first record", v.take(1), "[0:7]")
		v.want("requests", lookups(v), "[0 0]")
		v.locked(func() { v.id, v.history = secondID, nil })
		v.fail(kmsg.OffsetCommit, codeUnknownTopicID)
		wantError[*CommitError](t, v.commitAt(Position{2, epoch(5)}), ErrStalePosition)
		v.wantHistory("commit -1 [0:2@5]")
	})
	virtually(t, "unless the ID is unknown", func(t *testing.T, v *virtualCluster) {
		v.useTopicIDs()
		v.open(ownMetadata)
		_, err := v.Committed(v.within(time.Second), tp0)
		v.ok(err)
		v.locked(func() { v.topic = "u" })
		other := TopicPartition{"u", 0}
		v.Consumer.mu.Lock()
		withoutMetadata := newMachine(other, &v.machineConfig)
		v.partitions[other] = &partition{tp: other, machine: withoutMetadata, expected: &expectation{}}
		v.Consumer.mu.Unlock()
		v.locked(func() { v.id = secondID })
		v.ok(v.CommitPositions(v.within(time.Second), map[TopicPartition]Position{other: {1, epoch(5)}}))
		commits, _ := sent[*kmsg.OffsetCommitRequest](v)
		v.want("topic ID", commits[0].Topics[0].TopicID == secondID, "true")
	})
}

func TestCommitsAfterARecreation(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		ctx := v.within(time.Hour)
		last := func() *Record {
			f, err := v.Poll(ctx)
			v.ok(err)
			records := slices.Collect(f.Records())
			return records[len(records)-1]
		}
		v.assign(nil, tp0)
		old := last()
		v.recreate()
		current := last()
		wantIs(t, v.CommitRecords(ctx, old), ErrStalePosition)
		wantIs(t, v.commitAt(old.Next()), ErrStalePosition)
		v.wantHistory("")
		v.ok(v.CommitRecords(ctx, old, current))
		v.ok(v.CommitRecords(ctx, current, old))
		v.ok(v.commitAt(Position{Offset: 2}))
		v.wantHistory("commit -1 [0:3@5]; commit -1 [0:3@5]; commit -1 [0:2@5]")
	})
	virtually(t, "before the reset", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.Reset = ResetNone }, tp0)
		v.ok(v.Seek(tp0, Position{Offset: 0}))
		v.take(2)
		v.recreate()
		v.idle(time.Second)
		wantIs(t, v.commitAt(Position{1, epoch(5)}), ErrStalePosition)
		v.ok(v.Commit(v.within(time.Second)))
		v.wantHistory("")
	})
}

func TestRecreationWhileUnassignedIsReported(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.take(4)
		v.ok(v.Assign(tp1))
		v.recreate()
		v.idle(time.Second)
		v.ok(v.Assign(tp0))
		v.wantRecords(time.Second, 3)
		events := v.happened()
		v.want("event", events[len(events)-1], "t-0: moved from 4@5 to 0@5: topic-recreated, log [0, 3)")
	})
}

// A session identifies partitions by topic ID, so it cannot continue with a recreated topic.
func TestRecreationRestartsTheFetchSession(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) { r.SessionID = 7 })
		v.assign(func(o *Options) { o.MetadataMaxAge = 1200 * ms }, tp0)
		v.wantRecords(time.Second+ms, 10)
		v.fetches()
		v.recreate()
		v.wantRecords(time.Second, 3)
		v.want("full fetch of the new topic", slices.Contains(v.fetches(), "0/0+0:0"), "true")
	})
}

func TestOnlyStalePositionsAreIgnored(t *testing.T) {
	denied := ErrorCode(codeGroupDenied)
	err := ignoreStale(&CommitError{"g", map[TopicPartition]error{tp0: ErrStalePosition, tp1: denied}})
	if !errors.Is(err, denied) || errors.Is(err, ErrStalePosition) {
		t.Errorf("got %v", err)
	}
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative, func(o *Options) { o.AutoCommitInterval = 1200 * ms })
		v.locked(func() { v.id = secondID })
		v.consume(250 * ms)
		v.want("warning", strings.Contains(v.logged(), "automatic commit failed"), "false")
		v.ok(v.Close(context.Background()))
	})
}
