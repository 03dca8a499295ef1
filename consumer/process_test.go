package consumer

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

var errHandler = errors.New("the database is down")

// handled records the successes of a handler.
type handled struct {
	mu      sync.Mutex
	offsets [2][]int64
}

// taking returns a handler that needs d for a record, unless its context ends, and fails where fails says so.
func (h *handled) taking(d time.Duration, fails func(*Record) bool) func(context.Context, *Record) error {
	return func(ctx context.Context, r *Record) error {
		if !sleep(ctx, d) {
			return ctx.Err()
		}
		if fails != nil && fails(r) {
			return errHandler
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		h.offsets[r.Partition] = append(h.offsets[r.Partition], r.Offset)
		return nil
	}
}

func thirdRecordOfPartition0(r *Record) bool { return r.Partition == 0 && r.Offset == 2 }

func always(decision Decision) ProcessOptions {
	return ProcessOptions{OnFailure: func(context.Context, *HandlerError) Decision { return decision }}
}

func (v *virtualCluster) wantCommits(want string) {
	v.t.Helper()
	v.want("committed offsets", []int64{v.stored(0).offset, v.stored(1).offset}, want)
}

func TestProcessRunsPartitionsConcurrentlyAndFinishesTheRecordsInHand(t *testing.T) {
	for concurrency, want := range map[int]struct{ handled, commits string }{
		0: {"[[0 1 2 3] [0 1 2 3]]", "[4 4]"},
		1: {"[[0 1] [0 1]]", "[2 2]"},
	} {
		virtually(t, fmt.Sprint("concurrency ", concurrency), func(t *testing.T, v *virtualCluster) {
			v.subscribe()
			var h handled
			v.ok(v.Process(v.within(35*time.Second), h.taking(10*time.Second, nil),
				ProcessOptions{Concurrency: concurrency}))
			v.want("handled", h.offsets, want.handled)
			v.wantCommits(want.commits)
		})
	}
}

func TestProcessStopsAtAFailingRecordAndResumesThere(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.subscribe()
		var h handled
		err := v.Process(v.within(time.Hour), h.taking(time.Second, thirdRecordOfPartition0), ProcessOptions{})
		v.want("error", wantError[*HandlerError](t, err, errHandler),
			"consumer: the handler failed for the record at 2@5 of t-0 (attempt 1): the database is down")
		v.wantCommits(fmt.Sprintf("[2 %d]", len(h.offsets[1])))
		v.ok(v.Process(v.within(time.Minute), h.taking(time.Second, nil), ProcessOptions{}))
		v.want("handled", h.offsets, "[[0 1 2 3 4 5 6 7 8 9] [0 1 2 3 4 5 6 7 8 9]]")
	})
}

func TestProcessRetriesWithBackoffAndThenSkips(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assigned = []int32{0}
		v.subscribe()
		var h handled
		var times []time.Duration
		o := ProcessOptions{OnFailure: func(_ context.Context, failure *HandlerError) Decision {
			times = append(times, time.Since(v.began))
			if failure.Attempts < 4 {
				return Retry
			}
			return Skip
		}}
		v.ok(v.Process(v.within(time.Minute), h.taking(0, thirdRecordOfPartition0), o))
		v.want("failures", times, "[0s 100ms 300ms 700ms]")
		v.want("handled", h.offsets[0], "[0 1 3 4 5 6 7 8 9]")
		v.want("logged skips", strings.Count(v.logged(), "record skipped"), "1")
		v.wantCommits("[10 0]")
	})
}

func TestRetriesDelayNeitherOtherPartitionsNorARebalance(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.subscribe(protocol, shortIntervals)
		time.AfterFunc(30*time.Second, func() { v.reassign(1) })
		o := always(Retry)
		o.Concurrency = 1
		v.ok(v.Process(v.within(time.Minute), new(handled).taking(ms, thirdRecordOfPartition0), o))
		v.wantCommits("[2 10]")
		v.want("assignment", v.Assignment(), "[t-1]")
		v.want("left the group", strings.Contains(v.logged(), "max.poll.interval.ms"), "false")
	})
}

func TestRevocationWaitsForTheRecordInHand(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.subscribe(protocol)
		time.AfterFunc(11*time.Second, func() { v.reassign(0) })
		var h handled
		v.ok(v.Process(v.within(45*time.Second), h.taking(10*time.Second, nil), ProcessOptions{}))
		v.want("handled", h.offsets, "[[0 1 2 3 4] [0 1]]")
		v.wantCommits("[5 2]")
	})
}

// SeekToEnd needs a response from the leader. If the partition is revoked first, the next owner starts at the commit.
func TestRecordWhoseHandlerBeganASeekIsCommittedAtARevocation(t *testing.T) {
	for name, c := range map[string]struct {
		handle      func(*virtualCluster, *Record) error
		wantCommits string
	}{
		"the handler succeeds": {func(v *virtualCluster, _ *Record) error { return v.SeekToEnd(tp0) }, "[3 0]"},
		"the handler seeks twice": {func(v *virtualCluster, _ *Record) error {
			return errors.Join(v.SeekToBeginning(tp0), v.SeekToEnd(tp0))
		}, "[3 0]"},
		"the handler fails": {func(v *virtualCluster, _ *Record) error {
			return errors.Join(v.SeekToEnd(tp0), errHandler)
		}, "[2 0]"},
		"the handler first gives its record back": {func(v *virtualCluster, r *Record) error {
			return errors.Join(v.Seek(tp0, r.Position()), v.SeekToEnd(tp0))
		}, "[2 0]"},
		"the topic is recreated during the seek": {func(v *virtualCluster, _ *Record) error {
			err := v.SeekToEnd(tp0)
			v.set(func() { v.id = [16]byte{2} })
			<-time.After(5 * time.Second)
			return err
		}, "[2 0]"},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.assigned = []int32{0}
			v.subscribe(func(o *Options) { o.AutoCommitInterval = time.Second })
			v.ok(v.Process(v.within(time.Minute), func(_ context.Context, r *Record) error {
				if r.Offset != 2 {
					return nil
				}
				v.set(func() {
					v.override[int16(kmsg.ListOffsets)] = func(_ int32, req kmsg.Request) kmsg.Response {
						return req.ResponseKind() // without the partition, so that the seek cannot finish
					}
				})
				<-time.After(2 * time.Second) // for the automatic commit of the records 0 and 1
				v.reassign()
				<-time.After(5 * time.Second) // for the heartbeat that begins the revocation
				return c.handle(v, r)
			}, always(Retry)))
			v.want("assignment", v.Assignment(), "[]")
			v.wantCommits(c.wantCommits)
		})
	}
}

func TestHangingHandlerBoundsMemoryAndIsCanceledAtShutdown(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.grow(0, 1_000_000)
		v.grow(1, 2000)
		v.subscribe(func(o *Options) { o.AutoCommitInterval, o.MaxPartitionFetchBytes = time.Second, 1000 })
		time.AfterFunc(9500*ms, func() { v.wantCommits("[2 2000]") })
		err := v.Process(v.within(10*time.Second), func(ctx context.Context, r *Record) error {
			if thirdRecordOfPartition0(r) {
				<-ctx.Done()
			}
			return ctx.Err()
		}, always(Skip))
		wantError[*HandlerError](t, err, context.Canceled)
		v.want("returned after", time.Since(v.began), "30s")
		v.wantCommits("[2 2000]")
		v.want("fetches of the hanging partition", len(v.noted("fetch 0/")), "1")
	})
}

func TestStuckHandlerLosesItsPartitionAndTheRepeatIsAnnounced(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.assigned = []int32{0}
		v.store(0, 0, 5)
		v.subscribe(protocol, shortIntervals)
		var offsets []int64
		v.ok(v.Process(v.within(time.Minute), func(ctx context.Context, r *Record) error {
			offsets = append(offsets, r.Offset)
			if len(offsets) == 3 {
				<-ctx.Done()
			}
			return nil
		}, ProcessOptions{}))
		v.want("handled", offsets, "[0 1 2 2 3 4 5 6 7 8 9]")
		v.want("events", v.resets(), "moved from 3@5 to 2@5: poll-interval-exceeded, 1 repeated")
	})
}

func TestTruncationOfTheRecordInHandIsAnnounced(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.store(0, 0, 5)
		v.assign(nil, tp0)
		time.AfterFunc(25*time.Second, func() {
			v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 2}}, 4) })
		})
		var h handled
		v.ok(v.Process(v.within(time.Minute), h.taking(10*time.Second, nil), ProcessOptions{}))
		v.want("handled", h.offsets[0], "[0 1 2 2 3]")
		v.want("events", v.resets(), "moved from 3@5 to 2@5: truncated, 1 repeated")
		v.wantHistory("") // automatic commits are disabled
	})
}

func TestProcessReturnsOnlyErrorsThatRetriesCannotEnd(t *testing.T) {
	process := func(v *virtualCluster, o ProcessOptions) error {
		return v.Process(v.within(time.Minute), new(handled).taking(2*time.Second, nil), o)
	}
	virtually(t, "missing ACL", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.JoinGroup, codeGroupDenied)
		v.subscribe()
		var reported error
		v.ok(process(v, ProcessOptions{OnError: func(err error) { reported = err }}))
		wantIs(t, reported, CodeGroupAuthorizationFailed)
		v.wantCommits("[10 10]")
	})
	virtually(t, "fatal", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.Heartbeat, int16(CodeFencedInstanceID))
		v.subscribe()
		wantError[*FatalError](t, process(v, ProcessOptions{}), CodeFencedInstanceID)
	})
	virtually(t, "no offset", func(t *testing.T, v *virtualCluster) {
		v.subscribe(func(o *Options) { o.Reset = ResetNone })
		wantError[*NoOffsetError](t, process(v, ProcessOptions{}), nil)
	})
	virtually(t, "last commit", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.OffsetCommit, codeGroupDenied)
		v.subscribe()
		wantError[*CommitError](t, process(v, ProcessOptions{}), CodeGroupAuthorizationFailed)
	})
	virtually(t, "closed", func(t *testing.T, v *virtualCluster) {
		v.subscribe()
		closed := make(chan error)
		time.AfterFunc(3*time.Second, func() { closed <- v.Close(t.Context()) })
		wantIs(t, process(v, ProcessOptions{}), ErrClosed)
		v.ok(<-closed)
		v.wantCommits("[2 2]")
	})
	virtually(t, "invalid arguments", func(t *testing.T, v *virtualCluster) {
		v.subscribe()
		v.want("error", process(v, ProcessOptions{Concurrency: -1}),
			"consumer: Concurrency and ShutdownTimeout must not be negative")
		v.want("error", v.Process(t.Context(), nil, ProcessOptions{}), "consumer: Process needs a handler")
	})
}

func TestHandlerCommitsItsRecordInARecreatedTopic(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.wantRecords(time.Second, 10)
		v.set(func() { v.id = [16]byte{2} })
		v.ok(v.Process(v.within(time.Minute), func(ctx context.Context, r *Record) error {
			beyond := map[TopicPartition]Position{tp0: {r.Offset + 2, r.LeaderEpoch}}
			wantIs(t, v.CommitPositions(ctx, beyond), ErrStalePosition)
			return v.CommitRecords(ctx, r)
		}, ProcessOptions{}))
		v.wantCommits("[10 0]")
	})
}

func TestShutdownGivesOnRevokedTheShutdownTimeout(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		v.subscribe(func(o *Options) {
			o.DisableAutoCommit = true
			o.OnRevoked = func(ctx context.Context, _ []TopicPartition) {
				shutDown() // at the first heartbeat, after 3 s
				<-time.After(time.Second)
				wantIs(t, v.Commit(ctx), nil)
				<-ctx.Done()
			}
		})
		time.AfterFunc(time.Second, func() { v.reassign() })
		v.ok(v.Process(ctx, new(handled).taking(0, nil), ProcessOptions{}))
		v.wantCommits("[10 10]")
		v.want("returned after", time.Since(v.began), "23s")
	})
}

func TestMoveIsCommittedOnlyAfterOnReset(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.store(0, 10, 5)
		v.store(1, 0, 5)
		var committed []int64
		v.subscribe(func(o *Options) {
			o.AutoCommitInterval = time.Second
			o.OnReset = func(ResetEvent) { committed = append(committed, v.stored(0).offset) }
		})
		time.AfterFunc(1500*ms, func() {
			v.set(func() { v.logs[0].start, v.logs[0].hw, v.logs[0].end = 12, 15, 15 })
		})
		v.ok(v.Process(v.within(5*time.Second), new(handled).taking(10*time.Second, nil), ProcessOptions{}))
		v.want("committed when OnReset ran", committed, "[10]")
		v.wantCommits("[12 1]")
	})
}

func TestFencingCancelsTheHandlerThatARevocationWaitsFor(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.assigned = []int32{0}
		v.subscribe(protocol)
		time.AfterFunc(time.Second, func() { v.reassign() })
		time.AfterFunc(7*time.Second, v.removeMember)
		var canceledAfter time.Duration
		v.ok(v.Process(v.within(time.Minute), func(ctx context.Context, _ *Record) error {
			<-ctx.Done()
			canceledAfter = time.Since(v.began)
			return ctx.Err()
		}, ProcessOptions{}))
		v.want("canceled after", canceledAfter.Round(time.Second), "9s")
	})
}

func TestRetriedPartitionDoesNotUseUpTheFetchLimit(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.grow(0, 2000)
		v.grow(1, 2000)
		v.subscribe(func(o *Options) { o.FetchMaxBytes, o.MaxPartitionFetchBytes = 1000, 1000 })
		v.ok(v.Process(v.within(5*time.Second), new(handled).taking(0, thirdRecordOfPartition0), always(Retry)))
		v.wantCommits("[2 2000]")
		v.ok(v.Process(v.within(5*time.Second), new(handled).taking(0, nil), always(Retry)))
		v.wantCommits("[2000 2000]")
	})
}
