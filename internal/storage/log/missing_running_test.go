package log

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

const ordersDir = "/d1/orders-0"

// runningOrders returns a running broker whose log of orders has the offsets 0 to 5, in segments of two.
func runningOrders(t *testing.T, cleanup Cleanup) (*broker, *Log) {
	b := newBroker(t, "/d1").start()
	b.create("orders", 0, Config{SegmentBytes: 200, Cleanup: cleanup})
	l, _ := b.dirs.Log("orders", 0)
	for range 6 {
		b.check(appendOrder(l, 0))
		b.check(l.Flush())
		b.dirs.Housekeep(b.now)
	}
	return b, l
}

func appendOrder(l *Log, leaderEpoch int32) error {
	_, err := l.AppendAsLeader(exactlyKeyed(100, ts0, "key"), leaderEpoch, AppendOptions{Alone: true})
	return err
}

func TestFilesRemovedFromAnOpenLogBecomeDamage(t *testing.T) {
	for _, c := range []struct{ removed, damage string }{
		{"/" + segment.LogName(0), "[{0 0 2}]"},
		{"/" + segment.LogName(2), "[{2 2 4}]"},
		{"/" + segment.LogName(4), "[{4 4 6}]"},
		{"", "[{0 0 2} {2 2 4} {4 4 6}]"},
	} {
		for _, cleanup := range []Cleanup{CleanupDelete, CleanupCompact} {
			for _, then := range []string{"crash", "repair", "salvage"} {
				t.Run(fmt.Sprint(c.removed, " ", cleanup, " ", then), func(t *testing.T) {
					b, l := runningOrders(t, cleanup)
					defer b.stop()
					segmentSize := l.Size() / 3
					b.check(b.fs.RemoveAll(ordersDir + c.removed))
					if c.removed != "" {
						// Unlike a real file system, the one in memory does not do this itself.
						b.check(b.fs.SetModTime(ordersDir, b.now.Add(time.Second)))
					}
					b.dirs.Housekeep(b.now)
					expect(t, "the damage", fmt.Sprint(l.Damaged()), c.damage)
					expect(t, "the size", l.Size(), segmentSize*int64(3-strings.Count(c.damage, "{")))
					b.check(appendOrder(l, 0))
					b.check(l.Flush())

					damageLeft := "[]"
					switch then {
					case "crash":
						damageLeft = c.damage
						for range 2 {
							b.kill(vfs.LoseAny)
							b.check(b.load(topicID, Verdict{Required: true, Assigned: "/d1", Config: l.Config()}))
						}
					case "repair":
						other, intact := runningOrders(t, cleanup)
						defer other.stop()
						b.check(appendOrder(intact, 0))
						for _, d := range l.Damaged() {
							b.check(l.Repair(d.Base, []Peer{peerOf(intact)}))
						}
						expect(t, "the repaired size", l.Size(), intact.Size())
					case "salvage":
						b.check(b.dirs.Rewrite(orders, topicID, l.Config(), func(fsys vfs.FS, dir string) error {
							_, err := Salvage(fsys, dir, true, b.now)
							return err
						}))
					}
					l, _ = b.dirs.Log("orders", 0)
					expect(t, "the damage afterwards", fmt.Sprint(l.Damaged()), damageLeft)
					_, end := b.offsetsOf(orders)
					expect(t, "the log end offset", end, 7)
				})
			}
		}
	}
}

func TestRemovedPartitionDirectoryDoesNotFailItsLogDirectory(t *testing.T) {
	appendWithRetry := func(l *Log, leaderEpoch int32) error {
		err := appendOrder(l, leaderEpoch)
		if se, ok := errors.AsType[*StorageError](err); ok && !se.Offline {
			return appendOrder(l, leaderEpoch)
		}
		return err
	}
	for name, use := range map[string]func(*broker, *Log) error{
		"roll":             func(_ *broker, l *Log) error { return appendWithRetry(l, 0) },
		"new leader epoch": func(_ *broker, l *Log) error { return appendWithRetry(l, 1) },
		"deletion":         func(b *broker, _ *Log) error { return b.dirs.Delete(orders, Delete) },
		"deletion with a grace period": func(b *broker, _ *Log) error {
			b.dirs.SetGrace(Grace{Ms: time.Hour.Milliseconds()})
			return b.dirs.Delete(orders, Discard)
		},
		"scrub, and another removal": func(b *broker, l *Log) error {
			must(l.Scrub(0, func(int) error { return nil }))
			expect(t, "the number of damaged segments", len(l.Damaged()), 3)
			b.check(b.fs.RemoveAll(ordersDir))
			return appendWithRetry(l, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			b, l := runningOrders(t, CleanupDelete)
			defer b.stop()
			b.check(b.fs.RemoveAll(ordersDir))
			b.check(use(b, l))
			b.check(l.Err())
			expect(t, "the number of offline directories", len(b.dirs.Offline()), 0)
		})
	}
}

func TestRemovedLogDirectoryIsNotRecreated(t *testing.T) {
	b, l := runningOrders(t, CleanupDelete)
	defer b.dirs.Abandon()
	b.check(b.fs.RemoveAll("/d1"))
	b.dirs.Housekeep(b.now)
	err := appendOrder(l, 1)
	if se, ok := errors.AsType[*StorageError](err); !ok || !se.Offline {
		t.Errorf("the append returned %v, want the log directory to fail", err)
	}
}
