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

// alone leaves out the group, for whose offsets the underlying client sends Metadata requests of its own.
func alone(o *Options) { o.GroupID = "" }

// fetches returns and forgets the Fetch requests, as session/epoch, +partition:offset and -partition.
func (v *virtualCluster) fetches() (lines []string) {
	requests, _ := sent[*kmsg.FetchRequest](v)
	for _, q := range requests {
		line := fmt.Sprintf("%d/%d", q.SessionID, q.SessionEpoch)
		for _, t := range q.Topics {
			slices.SortFunc(t.Partitions, func(a, b kmsg.FetchRequestTopicPartition) int {
				return int(a.Partition - b.Partition)
			})
			for _, p := range t.Partitions {
				line += fmt.Sprintf("+%d:%d", p.Partition, p.FetchOffset)
			}
		}
		for _, t := range q.ForgottenTopics {
			line += fmt.Sprint("-", t.Partitions, t.TopicID[0])
		}
		lines = append(lines, line)
	}
	return lines
}

// startAt assigns both partitions at the given offsets, so that the first Fetch has both.
func (v *virtualCluster) startAt(change func(*Options), first, second int64) {
	v.open(change)
	_, err := v.EndOffsets(v.within(time.Second), tp0) // loads the metadata
	v.ok(err)
	v.Consumer.mu.Lock()
	defer v.Consumer.mu.Unlock()
	v.setAssignment([]TopicPartition{tp0, tp1}, nil)
	v.partitions[tp0].machine.seek(Position{Offset: first}, time.Now())
	v.partitions[tp1].machine.seek(Position{Offset: second}, time.Now())
}

func TestFetchRequestCarriesTheOptions(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.startAt(func(o *Options) {
			o.FetchMinBytes, o.FetchMaxBytes, o.MaxPartitionFetchBytes, o.FetchMaxWait = 2, 9000, 4000, time.Minute
			o.Isolation, o.ClientRack, o.CheckOnFetch, o.AllowAutoCreateTopics = ReadCommitted, "r", true, true
		}, 0, 0)
		v.wantRecords(50*time.Second, 20) // the wait at the broker does not count against request.timeout.ms
		requests, _ := sent[*kmsg.FetchRequest](v)
		q := requests[len(requests)-1]
		p := q.Topics[0].Partitions[0]
		v.want("request", []any{len(requests), len(q.Topics), q.ReplicaState.ID, q.MinBytes, q.MaxBytes,
			q.MaxWaitMillis, q.IsolationLevel, q.Rack}, "[2 1 -1 2 9000 60000 1 r]")
		v.want("partition", []any{p.FetchOffset, p.PartitionMaxBytes, p.CurrentLeaderEpoch, p.LastFetchedEpoch,
			p.LogStartOffset}, "[10 4000 5 5 -1]")
		metadata, _ := sent[*kmsg.MetadataRequest](v)
		v.want("topic creation", metadata[0].AllowAutoTopicCreation, "true")
	})
}

// An incremental fetch lists only the partitions that changed, and a broken session restarts at once (KIP-227).
func TestFetchSessions(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		session, code := int32(7), codeNone
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) { r.SessionID, r.ErrorCode, code = session, code, 0 })
		v.startAt(nil, 0, 10)
		v.wantRecords(600*ms, 10)
		v.want("start", v.fetches(), "[0/0+0:0+1:10 7/1+0:10 7/2]")
		v.Pause(tp1)
		v.idle(time.Second)
		v.Resume(tp1)
		v.idle(500 * ms)
		v.want("pause", v.fetches(), "[7/3-[1] 1 7/4 7/5+1:10]")
		for _, broken := range []int16{codeFetchSessionNotFound, codeInvalidFetchSession, codeFetchSessionTopicID} {
			v.locked(func() { code = broken })
			v.wantRecords(450*ms, 0)
			v.want("broken session", v.fetches(), "[0/0+0:10+1:10]")
			v.idle(50 * ms)
		}
		v.idle(500 * ms)
		v.locked(func() { session = 0 })
		v.idle(time.Second)
		v.want("closed session", v.fetches(), "[7/1 0/0+0:10+1:10 0/0+0:10+1:10]")
	})
}

func TestFetchFromBrokersWithoutTopicIDs(t *testing.T) {
	for name, c := range map[string]struct {
		most, want int16
		id         [16]byte
	}{"no ID": {17, 12, [16]byte{}}, "v10": {10, 10, [16]byte{1}}, "v13": {13, 13, [16]byte{1}}} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.max[1], v.id = c.most, c.id
			v.startAt(nil, 0, 0)
			v.wantRecords(time.Second, 20)
			requests, _ := sent[*kmsg.FetchRequest](v)
			v.want("version", requests[0].Version, fmt.Sprint(c.want))
		})
	}
}

func TestFetchErrorsBackOffAndKeepThePosition(t *testing.T) {
	for code, reported := range map[int16]error{
		codeNotLeader: nil, codeCorruptMessage: kerr.CorruptMessage, codeTopicDenied: kerr.TopicAuthorizationFailed,
	} {
		virtually(t, fmt.Sprint(code), func(t *testing.T, v *virtualCluster) {
			v.fail(kmsg.Fetch, code, code, code, codeNone, code)
			v.assign(alone, tp0)
			records, errs := v.consume(time.Second)
			wantIs(t, errors.Join(errs...), reported)
			v.want("records", records, "10")
			requests, times := sent[*kmsg.FetchRequest](v)
			v.want("times", times, "[0s 100ms 300ms 700ms 700ms 800ms]")
			v.want("metadata refreshed", len(timesOf[*kmsg.MetadataRequest](v)) > 1, fmt.Sprint(reported == nil))
			// After an interruption, the broker may have another log under the same leader epoch.
			last := func(i int) bool { return requests[i].Topics[0].Partitions[0].LastFetchedEpoch == 5 }
			v.want("last fetched epoch", []bool{last(0), last(3), last(4)},
				fmt.Sprint([]bool{false, reported == nil, false}))
		})
	}
}

func TestPartitionOutageIsReportedWithItsCause(t *testing.T) {
	for name, c := range map[string]struct {
		fault func(v *virtualCluster)
		tp    TopicPartition
		cause error
	}{
		"no leader":    {func(v *virtualCluster) { v.logs[0].leader = -1 }, tp0, kerr.LeaderNotAvailable},
		"no partition": {func(*virtualCluster) {}, TopicPartition{"t", 2}, kerr.UnknownTopicOrPartition},
		"fetches fail": {
			func(v *virtualCluster) { v.fail(kmsg.Fetch, slices.Repeat([]int16{codeNotLeader}, 99)...) },
			tp0, kerr.NotLeaderForPartition,
		},
		"lookups fail": {
			func(v *virtualCluster) { v.fail(kmsg.ListOffsets, slices.Repeat([]int16{codeTimedOut}, 99)...) },
			tp0, kerr.RequestTimedOut,
		},
		"lookups are ignored": {func(v *virtualCluster) {
			edit(v, func(_ *kmsg.ListOffsetsRequest, r *kmsg.ListOffsetsResponse) { r.Topics = nil })
		}, tp0, errMissingPartition},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			c.fault(v)
			v.assign(func(o *Options) { o.RequestTimeout = 2 * time.Second }, c.tp)
			v.wantRecords(3900*ms, 0)
			_, errs := v.consume(4 * time.Second)
			v.want("errors", len(errs), "1")
			wantIs(t, wantError[*PartitionError](t, errors.Join(errs...), c.cause), ErrUnavailable)
			v.Pause(c.tp)
			if !strings.HasPrefix(name, "lookups") {
				v.wantRecords(10*time.Second, 0)
			}
		})
	}
}

func TestMetadataRefreshSchedule(t *testing.T) {
	virtually(t, "complete", func(t *testing.T, v *virtualCluster) {
		v.open(func(o *Options) { o.GroupID, o.MetadataMaxAge = "", 3*time.Second })
		v.idle(time.Second)
		v.ok(v.Assign(tp0))
		v.idle(time.Second)
		v.ok(v.Assign(tp0, tp1)) // already cached
		v.idle(5500 * ms)
		v.want("times", timesOf[*kmsg.MetadataRequest](v), "[1s 4s 7s]")
	})
	virtually(t, "a partition is missing", func(t *testing.T, v *virtualCluster) {
		v.assign(alone, TopicPartition{"t", 2})
		v.idle(3 * time.Second)
		v.want("times", timesOf[*kmsg.MetadataRequest](v), "[0s 100ms 300ms 700ms 1.5s 2.5s]")
		v.set(func() { v.logs = append(v.logs, v.logs[0]) })
		v.wantRecords(4*time.Second, 10)
		v.want("times", timesOf[*kmsg.MetadataRequest](v), "[3.5s]")
	})
	virtually(t, "a partition has no leader", func(t *testing.T, v *virtualCluster) {
		v.logs[0].leader = -1
		v.assign(alone, tp0)
		v.idle(350 * ms)
		v.want("times", timesOf[*kmsg.MetadataRequest](v), "[0s 100ms 200ms 300ms]")
	})
	virtually(t, "a partition is idle", func(t *testing.T, v *virtualCluster) {
		v.assign(alone, tp0, tp1)
		v.wantRecords(25*time.Second, 20)
		v.want("times", timesOf[*kmsg.MetadataRequest](v), "[0s 10.5s 20.5s]")
	})
	virtually(t, "a topic is denied", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) {
			r.Topics[0].ErrorCode = codeTopicDenied
			r.Topics = append(r.Topics, kmsg.MetadataResponseTopic{Topic: new("other"), ErrorCode: codeTopicDenied})
		})
		v.assign(alone, tp0)
		v.idle(time.Second)
		_, errs := v.consume(ms) // equal errors are queued once
		v.want("errors", len(errs), "1")
		v.want("topic", wantError[*PartitionError](t, errs[0], kerr.TopicAuthorizationFailed).TopicPartition, "t--1")
	})
}

func TestLeaderHintAvoidsAMetadataRequest(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.wantRecords(time.Second, 10)
		edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) {
			r.Topics[0].Partitions[0].Leader, r.Topics[0].Partitions[0].LeaderEpoch = 1, 5
		})
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			r.Topics[0].Partitions[0].CurrentLeader.LeaderID, r.Topics[0].Partitions[0].CurrentLeader.LeaderEpoch = 2, 6
		})
		v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 10}}, 12) })
		v.wantRecords(ms, 2)
		requests, _ := sent[*kmsg.OffsetForLeaderEpochRequest](v)
		p := requests[0].Topics[0].Partitions[0]
		v.want("validation", []any{len(requests), requests[0].ReplicaID, p.CurrentLeaderEpoch, p.LeaderEpoch},
			"[1 -1 6 5]")
	})
}

// A preferred read replica (KIP-392) is used until it fails, stays idle, or metadata.max.age.ms has passed.
func TestReadReplicaExpires(t *testing.T) {
	for name, c := range map[string]struct {
		age  time.Duration
		code int16
		want string
	}{
		"by age": {3200 * ms, 0, "[0s 3.2s]"}, "when idle": {time.Hour, 0, "[0s 10.5s]"},
		"when out of range": {time.Hour, codeOffsetOutOfRange, "[0s 0s]"},
		"when it fails":     {time.Hour, codeNotLeader, "[0s 100ms]"},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.logs[0].replica = 2
			v.fail(kmsg.Fetch, codeNone, c.code)
			v.assign(func(o *Options) { o.MetadataMaxAge = c.age }, tp0)
			v.wantRecords(11*time.Second, 10)
			var atLeader []time.Duration
			v.locked(func() {
				for _, r := range v.requests {
					if r.req.Key() == kmsg.Fetch.Int16() && r.node == 1 {
						atLeader = append(atLeader, r.at)
					}
				}
			})
			v.want("fetches from the leader", atLeader[:min(2, len(atLeader))], c.want)
		})
	}
}

func TestFullBuffersStopFetching(t *testing.T) {
	size := int32(len((&scriptedLog{entries: []epochEntry{{5, 0}}, hw: 10,
		stamp: func(offset int64) int64 { return 1000 * offset }}).batches(0)))
	virtually(t, "of one partition", func(t *testing.T, v *virtualCluster) {
		v.startAt(func(o *Options) { o.MaxPartitionFetchBytes = size }, 0, 10)
		v.idle(1100 * ms)
		requests, times := sent[*kmsg.FetchRequest](v)
		q := requests[1]
		v.want("the other is fetched once per fetch.max.wait.ms",
			[]any{times, q.MaxWaitMillis, len(q.Topics[0].Partitions)}, "[[0s 500ms 1s] 0 1]")
		v.take(10)
		v.want("after Poll", v.fetches(), "[0/0+0:10+1:10]")
	})
	virtually(t, "of all partitions", func(t *testing.T, v *virtualCluster) {
		v.startAt(func(o *Options) { o.FetchMaxBytes = 2 * size }, 0, 0)
		v.idle(time.Second)
		v.want("full", v.fetches(), "[0/0+0:0+1:0]")
		v.Pause(tp0, TopicPartition{"other", 0})
		v.want("a paused buffer does not count", v.fetches(), "[0/0+1:10]")
		v.want("paused", v.Paused(), "[t-0]")
		v.wantRecords(100*ms, 10)
		time.AfterFunc(ms, func() { v.Resume(tp0) })
		v.wantRecords(2*ms, 10)
	})
	virtually(t, "also with records that were not taken", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.MaxPartitionFetchBytes, o.MaxPollRecords = size, 4 }, tp0)
		v.take(1)
		v.take(1)
		v.idle(time.Second)
		v.want("fetches", v.fetches(), "[0/0+0:0]")
	})
}

func TestPollServesPartitionsInTurn(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.startAt(func(o *Options) { o.MaxPollRecords = 4 }, 3, 4)
		v.idle(ms)
		v.want("first", v.take(9), "[0:3 0:4 0:5 0:6]")
		v.want("second", v.take(1), "[1:4]")
		v.want("third", v.take(9), "[0:7 0:8 0:9 1:5]")
		v.want("fourth", v.take(9), "[1:6 1:7 1:8 1:9]")
		v.want("counted", v.Stats().Records, "16")
	})
}

func TestIteratorsStopWhenTheirRecordsAreNoLongerCurrent(t *testing.T) {
	for name, c := range map[string]struct {
		interrupt func(v *virtualCluster)
		next      string
	}{
		"Seek":      {func(v *virtualCluster) { v.ok(v.Seek(tp0, Position{Offset: 7})) }, "[0:7]"},
		"SeekToEnd": {func(v *virtualCluster) { v.ok(v.SeekToEnd(tp0)); v.position(tp0); v.grow(0, 11) }, "[0:10]"},
		"Assign":    {func(v *virtualCluster) { v.ok(v.Assign()); v.ok(v.Assign(tp0)) }, "[0:0]"},
		"Poll":      {func(v *virtualCluster) { v.take(1) }, "[0:3]"},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.logs[0].entries = []epochEntry{{4, 0}, {5, 5}}
			v.assign(nil, tp0)
			f, err := v.Poll(v.within(time.Second))
			v.ok(err)
			for r := range f.Records() {
				if r.Offset == 1 {
					c.interrupt(v)
				} else if r.Offset > 1 {
					t.Errorf("got offset %d", r.Offset)
				}
			}
			v.want("next", v.take(1), c.next)
		})
	}
}

func TestBatchesAreReadInOrder(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].entries = []epochEntry{{4, 0}, {5, 5}}
		v.assign(nil, tp0)
		f, err := v.Poll(v.within(time.Second))
		v.ok(err)
		for range f.Batches() {
			break
		}
		batches := slices.Collect(f.Batches())
		v.want("batch", []any{batches[0].TopicPartition(), batches[0].LeaderEpoch(), batches[0].Next()}, "[t-0 4 5@4]")
		v.want("out of order", len(slices.Collect(batches[1].Records())), "0")
		var offsets []int64
		for r := range batches[0].Records() {
			offsets = append(offsets, r.Offset)
			for nested := range batches[0].Records() {
				offsets = append(offsets, nested.Offset)
				break
			}
		}
		v.want("nested loops", offsets, "[0 1 2 3 4]")
		v.want("position", v.position(tp0), "5@4")
		rest := slices.Collect(f.Records())
		v.want("rest", []any{len(rest), rest[0].Timestamp.UnixMilli(), rest[0].AppendTime, rest[0].Next()},
			"[5 5000 false 6@5]")
	})
}

// A failed partition is reported until it is sought or paused, in turn with the records of the others.
func TestFailedPartitionAlternatesWithRecords(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.scriptedCluster.commits[1] = scriptedCommit{0, 5, ""}
		v.assign(func(o *Options) { o.Reset, o.MaxPollRecords = ResetNone, 4 }, tp0, tp1)
		v.idle(ms)
		var turns []string
		for r, err := range v.Records(v.within(time.Second)) {
			if err != nil {
				turns = append(turns, fmt.Sprint(time.Since(v.began).Truncate(10*ms)))
			} else if r.Offset%4 == 0 {
				turns = append(turns, "records")
			}
			if len(turns) == 10 {
				break
			}
		}
		v.want("turns", turns, "[0s records 0s records 0s records 0s 0s 100ms 200ms]")
		v.Pause(tp0)
		v.wantRecords(time.Second, 0)
		v.ok(v.SeekToBeginning(tp0))
		v.Resume(tp0)
		v.wantRecords(time.Second, 10)
	})
}

func TestPollAndClose(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.idle(ms)
		_, err := v.Poll(v.within(0))
		wantIs(t, err, context.DeadlineExceeded)
		time.AfterFunc(time.Second, func() {
			_, err := v.Poll(context.Background())
			wantIs(t, err, ErrConcurrentPoll)
			_ = v.Close(context.Background())
		})
		v.wantRecords(time.Hour, 10)
		v.ok(v.Close(context.Background()))
		v.idle(ms)
		_, err = v.Poll(v.within(time.Second))
		wantIs(t, err, ErrClosed)
		v.want("time and assignment", []any{time.Since(v.began), v.Assignment()}, "[1.002s []]")
		v.locked(func() {
			for _, conn := range v.conns {
				if conn.SetDeadline(time.Time{}) == nil {
					t.Error("a connection is still open")
				}
			}
		})
	})
	virtually(t, "Close waits for a callback", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.OnReset = func(ResetEvent) { <-time.After(time.Second) } }, tp0)
		go v.consume(time.Minute)
		v.idle(ms)
		v.ok(v.Close(context.Background()))
		v.want("time", time.Since(v.began), "1s")
	})
	virtually(t, "Close reports resets that Poll has not", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.position(tp0)
		v.ok(v.Close(context.Background()))
		v.want("events", len(v.happened()), "1")
	})
}

func TestFetchNamesEachPartitionByItsOwnTopicID(t *testing.T) {
	gone, current := TopicPartition{"t", 2}, TopicPartition{"t", 0}
	ids := map[int32][16]byte{gone.Partition: {1}, current.Partition: {2}}
	c := &Consumer{order: []TopicPartition{gone, current}, partitions: map[TopicPartition]*partition{}}
	tags := map[TopicPartition]fetchTag{}
	for _, tp := range c.order {
		c.partitions[tp], tags[tp] = &partition{tp: tp, machine: &machine{topicID: ids[tp.Partition]}}, fetchTag{}
	}
	for _, topic := range c.fetchRequest(&fetcher{}, tags, 0).Topics {
		for _, p := range topic.Partitions {
			if want := ids[p.Partition]; topic.TopicID != want {
				t.Errorf("partition %d is fetched with the topic ID %v, want %v", p.Partition, topic.TopicID, want)
			}
		}
	}
}
