package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// manualMove creates a future replica of t-0 in /b, and a move whose steps the test takes. Any later change of the
// partition's metadata would start a move that competes with it.
func (n *node) manualMove() (*move, *log.Log) {
	n.t.Helper()
	p := n.partition("t")
	future, err := n.m.o.Dirs.CreateFuture(p.name(), "/b", p.Positions().LogStart)
	n.must(err)
	return &move{m: n.m, p: p, dest: "/b", source: n.m.Local()}, future
}

func (mv *move) mustRound(t *testing.T, future *log.Log) {
	t.Helper()
	if _, err := mv.round(t.Context(), future); err != nil {
		t.Fatalf("the round fails with %v, want no error", err)
	}
}

// holdMoves keeps all moves from making progress, until the rates are set again.
func (n *node) holdMoves() { n.m.setRates(Rates{}) }

func (n *node) wantReplicas(want ...string) {
	n.t.Helper()
	if got := n.replicas(); !slices.Equal(got, want) {
		n.t.Errorf("the replicas are %q, want %q\n%s", got, want, n.logs)
	}
}

// heldMove returns a node whose partition t-0 has five records, and is about to move from /data to /b.
func heldMove(t *testing.T, with ...func(*Options)) (*node, *vfs.Fault) {
	n, fault := newNodeWithFaults(t, []string{"/b", "/c"}, with...)
	n.createIn(dataDir, "t", 1)
	n.produce("t", recent(5))
	n.holdMoves()
	n.move("/b")
	synctest.Wait()
	return n, fault
}

// The current replica fetches deleted records again if its new leader has missed the DeleteRecords request.
func TestMoveCopiesTheRecordsThatComeBackWhenTheLogStartMovesBack(t *testing.T) {
	for name, tiered := range map[string]bool{"local": false, "tiered, and its log start lost in a crash": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := moving(t)
				n.create("t", 1)
				n.mustProduce("t", 5)
				n.mustProduce("t", 5)
				config := n.partition("t").log().Config()
				config.Tiered = tiered
				n.configureLog(config)
				want := n.bytesOf()

				// This is the future replica of a move that began while the log started at 5.
				future, err := n.m.o.Dirs.CreateFuture(kafka.TopicPartition{Topic: "t"}, "/b", 5)
				n.must(err)
				secondBatch, err := n.partition("t").ReadLog(5, make([]byte, 1<<20))
				n.must(err)
				_, err = future.AppendAsFollower(secondBatch, 0)
				n.must(err)
				future.SetHighWatermark(10)
				n.reopen(func() { n.must(n.fs.RemoveAll("/b/" + log.LogStartCheckpoint)) }, func(o *Options) {
					o.Grace = func(*metadata.Image) log.Grace { return log.Grace{Ms: time.Hour.Milliseconds()} }
				})
				settle(5 * time.Second)

				n.wantReplicas("/b live lag 0")
				if pos := n.partition("t").Positions(); pos.LogStart != 0 || pos.LocalLogStart != 0 {
					t.Fatalf("the offsets are %+v, want a local log that starts at 0", pos)
				}
				if n.bytesOf() != want {
					t.Error("the moved log has other records than before, want the same")
				}
				if discarded := n.m.o.Dirs.Discarded(); len(discarded) > 0 {
					t.Errorf("the records %+v are reported as discarded, want none", discarded)
				}
			})
		})
	}
}

func (n *node) releaseMoves() {
	n.m.setRates(NoRates)
	settle(maxPause)
}

func TestMoveGoesOnDespiteUnrelatedEvents(t *testing.T) {
	for name, event := range map[string]func(*node){
		"repeated request":        func(n *node) { n.move("/b") },
		"another directory fails": func(n *node) { n.m.DirectoryOffline("/c", errOffline) },
		"election":                func(n *node) { n.elect("t", 1) },
		"restart":                 func(n *node) { n.restart() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, _ := heldMove(t)
				event(n)
				n.releaseMoves()
				n.wantReplicas("/b live lag 0")
				n.wantLogged(1, "move started")
				n.wantLogged(0, "move aborted")
			})
		})
	}
}

func TestMoveIsAbortedWhenItsReplicaOrItsCopyIsGone(t *testing.T) {
	for cause, event := range map[string]func(*node){
		"topic deleted": func(n *node) { n.deleteTopic("t") },
		"remote storage enabled": func(n *node) {
			n.replay(&metadata.ConfigRecord{
				ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable",
				Value: new("true"),
			})
		},
		"future replica no longer exists": func(n *node) {
			n.must(n.m.o.Dirs.DropFuture(kafka.TopicPartition{Topic: "t"}))
		},
	} {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, _ := heldMove(t)
				event(n)
				n.releaseMoves()
				n.wantLogged(1, fmt.Sprintf(`move aborted" topic=t partition=0 to=/b cause=%q`, cause))
				n.wantLogged(0, "failed to delete")
				if futures := n.m.o.Dirs.Futures(); len(futures) > 0 {
					t.Errorf("%d future replicas remain, want none", len(futures))
				}
			})
		})
	}
}

func TestMoveOfAStoppedPartitionEndsWithTheCauseOfItsCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports directoryReports
		n, _ := heldMove(t, reports.collect)
		n.releaseMoves()
		reports.want(t, "in /b")
		p := n.partition("t")
		p.stop(errOffline)
		settle(time.Second)
		n.m.endMove(p, "the cause")
		n.wantLogged(1, `move aborted" topic=t partition=0 to=/b cause="the cause"`)
		reports.want(t) // there is no usable log to assign
	})
}

func TestMoveThatTheControllerHasNotHeardOfIsAbortedSilently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports directoryReports
		n, _ := heldMove(t, reports.collect)
		n.move("/data")
		reports.want(t)
	})
}

func TestMoveWaitsOnlyForAControllerThatKnowsTheDirectory(t *testing.T) {
	t.Parallel()
	var reports directoryReports
	n := moving(t, reports.collect)
	n.createIn(dataDir, "t", 1)
	p := n.partition("t")
	if !(&move{m: n.m, p: p}).accepted() {
		t.Error("a move to a directory without an ID waits, want it to proceed")
	}
	n.deleteTopic("t")
	if (&move{m: n.m, p: p, destID: secondDir}).accepted() {
		t.Error("a move of a deleted topic proceeds, want it to wait")
	}
}

func TestCloseEndsMovesAndStartsNoMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := heldMove(t)
		p := n.partition("t")
		n.must(n.m.Close(t.Context(), -1))
		if n.m.moveOf(p) != nil {
			t.Error("a move runs after Close, want none")
		}
		n.m.beginMove(p, "/b")
		if n.m.moveOf(p) != nil {
			t.Error("a move begins after Close, want none")
		}
	})
}

func TestRequestForAMoveFailsIfItsCopyCannotBeCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, []string{"/b"})
		n.create("t", 1)
		fault.Add(vfs.Rule{Name: "-future", Count: -1})
		if err := n.m.MoveReplica("t", 0, "/b"); !log.IsFull(err) {
			t.Errorf("the request returns %v, want the error of a full disk", err)
		}
		n.wantLogged(0, "move started")
	})
}

func TestPreferredDirectoryIsUsedOnceWhenTheReplicaArrives(t *testing.T) {
	for name, c := range map[string]struct {
		preferred, want string
		full            bool
	}{
		"another directory":  {preferred: "/b", want: "/b"},
		"the same directory": {preferred: "/data", want: "/data"},
		"a full directory":   {preferred: "/b", want: "/data", full: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, fault := newNodeWithFaults(t, []string{"/b"})
				n.create("t", 1, 2)
				if err := n.m.MoveReplica("t", 0, c.preferred); err != ErrReplicaNotHere {
					t.Fatalf("the request returns %v, want %q", err, ErrReplicaNotHere)
				}
				n.elect("t", 2) // the replica is still elsewhere
				warnings := 0
				if c.full {
					fault.Add(vfs.Rule{Name: "-future", Count: -1})
					warnings = 1
				}
				wider := metadata.NewPartitionChange(topicID("t"), 0)
				wider.Replicas, wider.Directories = []int32{2, 1}, make([]kafka.UUID, 2)
				n.replay(wider)
				fault.Clear()
				synctest.Wait()
				n.elect("t", 2)
				synctest.Wait()
				n.wantReplicas(c.want + " live lag 0")
				n.wantLogged(warnings, "failed to create future replica")
				n.wantLogged(0, "move aborted")
			})
		})
	}
}

func TestMoveBacksOffOnAFullDiskAndLogsEachOutageOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := heldMove(t, new(directoryReports).collect) // the controller never accepts the move
		for outage := 1; outage <= 2; outage++ {
			fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: "-future/00000000000000000000.log", Count: -1})
			n.produce("t", recent(1))
			n.releaseMoves()
			settle(time.Second)
			n.wantLogged(outage, "log directory move: replication failed; retrying")
			fault.Clear()
			settle(time.Second)
			n.wantReplicas("/b future lag 0", "/data live lag 0")
		}
	})
}

func TestMoveUsesUpItsQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := heldMove(t)
		n.produce("t", recent(5))
		n.m.setRates(Rates{Moves: 10})
		settle(3 * time.Second)
		n.wantReplicas("/b future lag 5", "/data live lag 0")
	})
}

func TestLogIsNotCompactedWhileItMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.withDirtyTopic()
		n.holdMoves()
		options := log.DefaultCleanerOptions()
		options.DedupeBufferBytes = 1 << 16
		for _, to := range []string{"/b", "/data"} { // the second request cancels the move
			n.move(to)
			synctest.Wait()
			cleaned, err := log.NewCleaner(n.m.o.Dirs, options).CleanOne(t.Context())
			if want := to == "/data"; cleaned != want || err != nil {
				t.Errorf("after a request for %s the log is compacted: %t, with %v; want %t", to, cleaned, err, want)
			}
		}
	})
}

func TestFailedPromotionAbortsTheMoveAndSaysWhy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := heldMove(t)
		fault.Watch(func(op vfs.Operation) *vfs.Failure {
			if op.To == "/b/t-0" {
				return &vfs.Failure{Err: syscall.ENOSPC}
			}
			return nil
		})
		n.releaseMoves()
		n.wantReplicas("/data live lag 0")
		n.wantLogged(1, `replication failed" topic=t partition=0 to=/b cause="failed to promote`)
	})
}

// A promotion also copies the last records, the log start offset and the leader epochs.
func TestPromotionReturnsTheErrorOfAnyOperationThatFailsIt(t *testing.T) {
	for _, operation := range []vfs.OpKind{vfs.OpRead, vfs.OpWrite, vfs.OpSync} {
		for skip, injected := 0, true; injected; skip++ {
			synctest.Test(t, func(t *testing.T) {
				n, fault := newNodeWithFaults(t, []string{"/b"})
				n.create("t", 1)
				n.mustProduce("t", 5)
				n.elect("t", 1)
				mv, future := n.manualMove()
				_, err := mv.p.deleteRecords(2)
				n.must(err)
				_, err = future.AppendAsFollower([]byte(n.bytesOf()), 0)
				n.must(err)
				_, err = mv.p.log().AppendAsLeader(recent(1), 1, log.AppendOptions{})
				n.must(err)
				_, err = mv.p.log().BecomeLeader(2) // an epoch that no batch tells of
				n.must(err)
				fault.Add(vfs.Rule{Kind: operation, Skip: skip, Err: syscall.EIO})
				promoted, err := mv.promote(future)
				fault.Clear()
				synctest.Wait()
				injected = !promoted || len(n.m.o.Dirs.Offline()) > 0
				if promoted != (err == nil) || (err != nil && !errors.Is(err, syscall.EIO)) {
					t.Errorf("%v %d fails: promoted is %t with %v, want either a promotion or that error",
						operation, skip, promoted, err)
				}
				if promoted != (mv.p.directory() == "/b") {
					t.Errorf("%v %d fails: promoted is %t with the log in %s, want them to agree",
						operation, skip, promoted, mv.p.directory())
				}
			})
		}
	}
}

func TestPromotionDoesNotBlockProducersForALongCopy(t *testing.T) {
	t.Parallel()
	n := moving(t)
	n.create("t", 1)
	mv, future := n.manualMove()
	for range lastBytes/localMaxBytes + 1 {
		n.must(n.produce("t", sizedBatch(localMaxBytes-100)).Err)
	}
	for _, want := range []bool{false, true} {
		if promoted, err := mv.promote(future); promoted != want || err != nil {
			t.Fatalf("promoted is %t with %v, want %t", promoted, err, want)
		}
	}
}

func TestFutureReplicaWithOtherOffsetsOrEpochsIsNotPromoted(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*log.Log) error{
		"starts later": func(future *log.Log) error { return future.TruncateFullyAndStartAt(10, "for the test") },
		"ends later": func(future *log.Log) error {
			_, err := future.AppendAsFollower(chain([2]int64{0, -1}, [2]int64{10, -1}, [2]int64{20, -1}), 0)
			return err
		},
		"has no epochs": func(future *log.Log) error {
			_, err := future.AppendAsFollower(chain([2]int64{0, -1}, [2]int64{10, -1}), 0)
			return err
		},
	} {
		n := moving(t)
		n.create("t", 1)
		n.mustProduce("t", 10)
		n.mustProduce("t", 10)
		mv, future := n.manualMove()
		n.must(prepare(future))
		if promoted, err := mv.promote(future); promoted || err != nil {
			t.Errorf("%s: promoted is %t with %v, want neither a promotion nor an error", name, promoted, err)
		}
	}
}

func TestEmptyLogsMatchWhateverTheirEpochs(t *testing.T) {
	t.Parallel()
	if !epochsMatch(epochsOf(t, 1, 0), epochsOf(t, 2, 5), 5, 5) {
		t.Error("the epochs of empty logs differ, want them to match")
	}
}

func TestPromotionAcknowledgesTheRecordsThatAwaitedAFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.create("t", 1)
		mv, future := n.manualMove()
		// Like a record that awaits a flush, this one is in the log but below no high watermark.
		_, err := mv.p.log().AppendAsLeader(recent(1), 0, log.AppendOptions{})
		n.must(err)
		consumer := n.startFetch(consume(0, -1, -1))
		_, err = mv.promote(future)
		n.must(err)
		n.wantFetched(consumer, "[0-0 e0]")
	})
}

func TestRoundOfAMoveEndsWithItsPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.create("t", 1)
		mv, future := n.manualMove()
		began := time.Now()
		mv.mustRound(t, future)
		if mv.p.directory() != "/b" || time.Since(began) != 0 {
			t.Errorf("the log is in %s after %v, want /b without another fetch", mv.p.directory(), time.Since(began))
		}
	})
}

// cannedSource answers every fetch in the same way.
type cannedSource struct {
	fixedLeader
	responses []Followed
}

func (s cannedSource) Fetch(context.Context, []FollowQuery, <-chan struct{}) ([]Followed, error) {
	return s.responses, s.err
}

func TestRoundOfAMoveAppliesTheResponseOfItsSource(t *testing.T) {
	t.Parallel()
	const proceed, backOff, fail = partitionstate.FollowAppend, partitionstate.FollowBackoff, partitionstate.FollowFail
	missed := recordsAt("t", 10, 20)
	missed.Removal = log.Removal{End: 50, ID: 1}
	for name, c := range map[string]struct {
		responses  []Followed
		step       partitionstate.FollowStep
		start, end int64
	}{
		"records":             {[]Followed{recordsAt("t", 10, 20)}, proceed, 0, 20},
		"no response":         {nil, backOff, 0, 10},
		"overlapping records": {[]Followed{recordsAt("t", 5, 20)}, fail, 0, 10},
		"a missed removal":    {[]Followed{missed}, proceed, 0, 0},
		"a divergence":        {[]Followed{divergingAt(5)}, proceed, 0, 5},
	} {
		t.Run(name, func(t *testing.T) {
			n := moving(t)
			n.create("t", 1)
			n.mustProduce("t", 5)
			n.mustProduce("t", 5)
			mv, future := n.manualMove()
			mv.mustRound(t, future)
			n.mustProduce("t", 10)
			mv.source = cannedSource{responses: c.responses}
			if step, err := mv.round(t.Context(), future); step != c.step {
				t.Errorf("the step is %d with %v, want %d", step, err, c.step)
			}
			n.wantOffsets(future, c.start, c.end)
		})
	}
}

func TestLocalFetchReturnsTheErrorOfAnyRead(t *testing.T) {
	for skip, failed := 0, true; failed; skip++ {
		synctest.Test(t, func(t *testing.T) {
			n, fault := newNodeWithFaults(t, nil)
			n.create("t", 1)
			n.mustProduce("t", 1)
			fault.Add(vfs.Rule{Kind: vfs.OpRead, Skip: skip, Err: syscall.EIO})
			responses, err := n.m.Local().Fetch(t.Context(), []FollowQuery{{Topic: "t"}}, nil)
			if err == nil {
				err = responses[0].Err
			}
			synctest.Wait()
			failed = len(n.m.o.Dirs.Offline()) > 0
			if errors.Is(err, syscall.EIO) != failed {
				t.Errorf("read %d has failed: %t, and the fetch returns %v; want the read's error", skip, failed, err)
			}
		})
	}
}

func TestFutureReplicaIsPromotedIfTheLogStartsInAGapBeforeAnEpochsFirstBatch(t *testing.T) {
	t.Parallel()
	if !epochsMatch(epochsOf(t, 1, 11, 3, 12), epochsOf(t, 3, 11), 11, 20) {
		t.Error("the epochs do not match, want the offset without a batch to be ignored")
	}
}
