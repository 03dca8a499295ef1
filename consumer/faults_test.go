package consumer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
)

// A batch that passes the CRC check but cannot be decoded is reported at the first unread record, and fetched again.
func TestUndecodableBatchIsFetchedAgain(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].entries = []epochEntry{{4, 0}, {5, 5}}
		damaged := false
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			for b := range record.Batches(r.Topics[0].Partitions[0].RecordBatches) {
				if !damaged {
					b[len(b)-1], damaged = 0x7e, true // the header count of the last record
				}
			}
		})
		v.assign(func(o *Options) { o.SkipCRCs = true }, tp0)
		records, errs := v.consume(time.Second)
		v.want("outcome", []any{records, len(errs),
			wantError[*CorruptRecordError](t, errors.Join(errs...), nil).Offset},
			"[10 1 4]")
		v.want("fetched again", slices.Contains(v.fetches(), "0/0+0:4"), "true")
	})
}

// The position passes markers and aborted transactions without a Fetch that has no records.
func TestPositionPassesAbortedTransactions(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		var log []byte
		data := func(offset, producer int64) record.Batch {
			b := record.NewBuilder(record.BuilderOptions{
				BaseOffset: offset, Transactional: true, Producer: &record.Producer{ID: producer},
			})
			v.ok(b.Append(-1, nil, nil, nil))
			return b.Bytes()
		}
		abort := func(producer int64) record.Batch {
			return record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: producer}, 0)
		}
		for i, b := range []record.Batch{data(0, 1), data(1, 2), abort(1), abort(2), data(4, 1)} {
			b.SetBaseOffset(int64(i))
			b.SetPartitionLeaderEpoch(5)
			log = append(log, b...)
		}
		last := len(log) - len(data(4, 1))
		edit(v, func(q *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			p := &r.Topics[0].Partitions[0]
			p.AbortedTransactions = []kmsg.FetchResponseTopicPartitionAbortedTransaction{
				{ProducerID: 2, FirstOffset: 1}, {ProducerID: 1, FirstOffset: 0},
			}
			if len(p.RecordBatches) > 0 {
				p.RecordBatches = log[:last]
				if q.Topics[0].Partitions[0].FetchOffset == 4 {
					p.RecordBatches, p.AbortedTransactions = log[last:], nil
				}
			}
		})
		v.grow(0, 4)
		v.assign(func(o *Options) { o.Isolation, o.MaxPollRecords = ReadCommitted, 1 }, tp0)
		_, err := v.Poll(v.within(time.Second))
		wantIs(t, err, context.DeadlineExceeded)
		v.want("position", []any{v.position(tp0), v.Stats().Records}, "[4@5 0]")
		v.grow(0, 5)
		f, err := v.Poll(v.within(time.Second))
		v.ok(err)
		got := slices.Collect(f.Records())
		v.want("the producer's next transaction", []any{len(got), got[0].Offset, got[0].Timestamp.IsZero()},
			"[1 4 true]")
	})
}

// Each call that waits for a broker fails with the reason when the TLS handshake is rejected.
func TestAuthenticationFailuresAreReported(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) {
			o.TLSHandshake = func(context.Context, net.Conn, string) (net.Conn, error) {
				<-time.After(ms)
				return nil, &tls.CertificateVerificationError{Err: errors.New("expired")}
			}
		}, tp0)
		_, err := v.Position(v.within(2*ms), tp0)
		wantError[*AuthenticationError](t, err, nil)
		_, err = v.Poll(v.within(time.Second))
		wantError[*AuthenticationError](t, err, nil)
		_, err = v.EndOffsets(v.within(time.Hour), tp0)
		wantError[*AuthenticationError](t, err, nil)
	})
}

func TestQueuedErrorsAreBounded(t *testing.T) {
	c := &Consumer{}
	for i := range 4 * maxRaised {
		c.raise(fmt.Errorf("%d", i/2))
	}
	if len(c.raised) != maxRaised || c.raised[1].Error() != "1" {
		t.Errorf("queued %v", c.raised)
	}
}

// Broker 0, leader epoch 0 and offset 0 are as valid as any other; only -1 means unknown.
func TestZeroIsNotUnknown(t *testing.T) {
	now := time.Unix(1, 0)
	config := &machineConfig{retryBackoff: ms, retryBackoffMax: ms, metadataMaxAge: time.Second, checkOnFetch: true}
	start := func(leader int32) *machine {
		m := newMachine(tp0, config)
		m.onMetadata(leaderAndEpoch{leader, epoch(0)}, [16]byte{1})
		m.seek(Position{0, epoch(0)}, now)
		q, ok, _ := m.nextRequest(now)
		if !ok || q.node != leader {
			t.Fatalf("no validation at broker %d", leader)
		}
		m.onResponse(offsetResponse{number: q.number}, now)
		return m
	}
	for leader, replica := range []int32{1, 0} {
		m := start(int32(leader))
		tag, ok := m.fetchable(now)
		m.onFetch(tag, fetchResult{preferred: replica}, now)
		next, _ := m.fetchable(now)
		_, _, until := m.nextRequest(now)
		if !ok || tag.node != int32(leader) || next.node != replica || until != now.Add(time.Second) {
			t.Errorf("fetched from %+v, then from %+v until %v", tag, next, until)
		}
	}
	m := start(0)
	m.deliver(m.generation, 0, 0, 5)
	m.seek(Position{Offset: 3}, now)
	if got := m.history.epochBefore(3); got != epoch(0) {
		t.Errorf("epoch %v before the position", got)
	}
}

// A seek within the consumed range keeps the epochs below it. Any other seek forgets them.
func TestSeekTruncatesTheHistory(t *testing.T) {
	for to, want := range map[int64]string{1: "[]", 2: "[]", 5: "[{3 2}]", 6: "[{3 2} {4 5}]", 8: "[{3 2} {4 5}]",
		9: "[]"} {
		m := newMachine(tp0, &machineConfig{})
		m.setPosition(Position{Offset: 2}, false)
		m.deliver(m.generation, 3, 2, 5)
		m.deliver(m.generation, 4, 5, 8)
		if m.seek(Position{Offset: to}, time.Time{}); fmt.Sprint(m.history.entries) != want {
			t.Errorf("after a seek to %d: %v", to, m.history.entries)
		}
	}
}

// After a restore the cluster assigns leader epochs again, so only older epochs validate the position.
func TestRollbackDistrustsReusedEpochs(t *testing.T) {
	for _, c := range []struct {
		first, restored int32
		want            string
	}{{3, 4, "3 5"}, {4, 4, "3 2"}, {3, 5, "4 5"}, {3, 6, "5 8"}} {
		m := newMachine(tp0, &machineConfig{})
		m.onMetadata(leaderAndEpoch{1, epoch(9)}, [16]byte{1})
		m.setPosition(Position{Offset: 2}, false)
		m.deliver(m.generation, c.first, 2, 5)
		m.deliver(m.generation, 5, 5, 8)
		m.onMetadata(leaderAndEpoch{1, epoch(c.restored)}, [16]byte{1})
		m.seekNearest(time.Time{})
		if got := fmt.Sprint(m.requestedEpoch, m.divergenceLimit); got != c.want || m.committable() || m.lookup != nil {
			t.Errorf("%+v: validates %s, committable %t", c, got, m.committable())
		}
	}
}

// The only reachable brokers may lag for a long time, and a rollback would deliver their latest epoch again.
func TestRollbackNeedsEveryListedBroker(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		var reachable atomic.Bool
		v.assign(func(o *Options) {
			o.MetadataMaxAge = time.Second
			o.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
				if address == "127.0.0.1:3" && !reachable.Load() {
					return nil, errors.New("connection refused")
				}
				return v.dial(ctx, network, address)
			}
		}, tp0)
		rolledBack := func() bool {
			v.consume(time.Minute)
			v.Consumer.mu.Lock()
			defer v.Consumer.mu.Unlock()
			return v.Consumer.cluster.rewritten[tp0.Topic]
		}
		rolledBack()
		edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) {
			r.Brokers = append(r.Brokers, kmsg.MetadataResponseBroker{NodeID: 3, Host: "127.0.0.1", Port: 3})
			r.Topics[0].Partitions[0].LeaderEpoch = 4
		})
		v.want("rolled back without broker 3", rolledBack(), "false")
		reachable.Store(true)
		v.want("rolled back with broker 3", rolledBack(), "true")
	})
}

// A seek that is being looked up when the topic is recreated applies to the new topic.
func TestPendingSeekSurvivesRecreation(t *testing.T) {
	m := newMachine(tp0, &machineConfig{policy: ResetNone})
	m.onMetadata(leaderAndEpoch{1, epoch(5)}, [16]byte{1})
	m.setPosition(Position{Offset: 2}, false)
	m.seekByPolicy(ResetLatest)
	if m.onMetadata(leaderAndEpoch{1, epoch(0)}, [16]byte{2}); m.lookup.cause != CauseSeek {
		t.Errorf("lookup %+v", m.lookup)
	}
}

// A throttled, empty response has not checked the position (KIP-219), so the next fetch still carries its epoch.
func TestThrottledResponseProvesNothing(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.grow(0, 0)
		v.fail(kmsg.Fetch, codeNotLeader)
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			if r.Topics[0].Partitions[0].ErrorCode == codeNone {
				r.Topics = nil
				if time.Since(v.began) < time.Second {
					r.ThrottleMillis = 1
				}
			}
		})
		v.assign(nil, tp0)
		v.idle(1500 * ms)
		var epochs []int32
		requests, _ := sent[*kmsg.FetchRequest](v)
		for _, q := range requests {
			epochs = append(epochs, q.Topics[0].Partitions[0].LastFetchedEpoch)
		}
		v.want("last fetched epochs", epochs, "[-1 5 5 -1]")
	})
}

// A request names each topic once, with all its partitions.
func TestRequestsGroupPartitionsByTopic(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.scriptedCluster.commits[0], v.scriptedCluster.commits[1] = scriptedCommit{10, 5, ""},
			scriptedCommit{10, 5, ""}
		v.assign(nil, tp0, tp1)
		v.idle(time.Second)
		_, err := v.EndOffsets(v.within(time.Second), tp0, tp1)
		v.ok(err)
		epochs, _ := sent[*kmsg.OffsetForLeaderEpochRequest](v)
		offsets, _ := sent[*kmsg.ListOffsetsRequest](v)
		v.want("partitions", []int{len(epochs[0].Topics[0].Partitions), len(offsets[0].Topics[0].Partitions)}, "[2 2]")
	})
}

// A reset that happens while Poll runs a callback is reported before any record from the new position.
func TestResetIsReportedBeforeItsRecords(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		var reported []Cause
		v.assign(func(o *Options) {
			o.OnReset = func(ev ResetEvent) {
				if reported = append(reported, ev.Cause); len(reported) == 1 {
					v.ok(v.Seek(tp0, Position{Offset: 5}))
					v.idle(time.Second)
				}
			}
		}, tp0)
		v.want("record", v.take(1), "[0:5]")
		v.want("reported", reported, "[no-committed-offset seek]")
		v.ok(v.Close(context.Background()))
		_, err := v.Poll(v.within(0))
		wantIs(t, err, ErrClosed)
	})
}

// SeekToNearest ends the wait of a reset by duration that has found no record.
func TestSeekToNearestEndsAWaitingReset(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.scriptedCluster.commits[0] = scriptedCommit{11, -1, ""}
		v.assign(func(o *Options) { o.Reset = ResetByDuration(0) }, tp0)
		v.idle(time.Second)
		v.ok(v.SeekToNearest(tp0))
		v.want("position", v.position(tp0), "10@5")
	})
}

// An undecodable batch ends the records of its own partition only.
func TestUndecodableBatchDoesNotEndTheFetch(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			if b := r.Topics[0].Partitions[0].RecordBatches; len(b) > 0 {
				b[len(b)-1] = 0x7e
			}
		})
		v.startAt(func(o *Options) { o.SkipCRCs = true }, 8, 8)
		v.idle(ms)
		v.want("records", v.take(9), "[0:8 1:8 1:9]")
	})
}
