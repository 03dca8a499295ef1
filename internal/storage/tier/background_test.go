package tier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/telemetry/events"
)

func inWorld(t *testing.T, test func(*world)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		w.startRecording()
		test(w)
	})
}

// steps performs lines of a script that must succeed.
func (w *world) steps(lines ...string) {
	w.t.Helper()
	for _, line := range lines {
		_, err := w.perform(line)
		w.must(err)
	}
}

func (w *world) expect(what string, got any, want string) {
	w.t.Helper()
	if text := fmt.Sprint(got); text != want {
		w.t.Errorf("%s: got %s, want %s", what, text, want)
	}
}

// expectRequests checks the requests to the store since the last call, as far as they contain part.
func (w *world) expectRequests(when, part, want string) {
	w.t.Helper()
	synctest.Wait()
	var requests []string
	w.locked(func() {
		for _, call := range w.calls {
			if strings.Contains(call, part) {
				requests = append(requests, call)
			}
		}
	})
	w.expect("the requests "+when, strings.Join(requests, ", "), want)
	w.startRecording()
}

func TestFailingTasksAreCountedAndReportedForTheBrokerAsAWhole(t *testing.T) {
	inWorld(t, func(w *world) {
		first, second := &task{m: w.manager}, &task{m: w.manager}
		for i, c := range []struct {
			task    *task
			err     error
			failing int
			event   events.Reason
		}{
			{first, ErrRoleChanged, 0, ""},
			{first, errOutage, 1, events.RemoteStoreFailed},
			{first, errOutage, 1, ""},
			{first, ErrCorrupt, 1, events.RemoteStoreFailed},
			{first, ErrCorrupt, 1, ""},
			{second, errOutage, 2, events.RemoteStoreFailed},
			{first, nil, 1, ""},
			{second, nil, 0, events.RemoteStoreRecovered},
			{second, nil, 0, ""},
			{first, ErrCorrupt, 1, events.RemoteStoreFailed},
		} {
			w.steps("wait 1s")
			w.startRecording()
			c.task.finished(c.err, events.Entry{})
			_, reason, _ := strings.Cut(strings.Join(w.events, ""), "reason=")
			w.expect(fmt.Sprint("the event of attempt ", i), reason, string(c.event))
			w.expect(fmt.Sprint("the failing tasks after attempt ", i), w.manager.Stats().Failing, fmt.Sprint(c.failing))
		}
		first.stop()
		second.stop()
		w.expect("the failing tasks after all have stopped", w.manager.Stats().Failing, "0")
	})
}

func TestRetriesBackOffToTheIntervalOrAfterAnInterruptionToASecond(t *testing.T) {
	inWorld(t, func(w *world) {
		for err, limit := range map[error]time.Duration{errOutage: 10 * time.Second, ErrRoleChanged: time.Second} {
			retried := &task{m: w.manager}
			for want := firstBackoff; want < time.Minute; want *= 2 {
				longest := min(want, limit)
				if pause := retried.finished(err, events.Entry{}); pause < longest/2 || pause > longest {
					w.t.Errorf("the pause after %q is %v, want between half of %v and that", err, pause, longest)
				}
			}
			w.expect("the pause after a success", retried.finished(nil, events.Entry{})+retried.pause, "0s")
		}
	})
}

func TestPartitionRunsARoundPerIntervalAndAtEachChange(t *testing.T) {
	inWorld(t, func(w *world) {
		w.steps("write 20")
		p := w.manager.Add("t", testPartition, w.topic, w)
		w.expectRequests("at the start", "put", "put 0e1")
		w.steps("write 30", "wait 9999ms")
		p.SetRole(w.currentRole())
		w.expectRequests("within the interval", "put", "")
		w.steps("wait 1ms")
		w.expectRequests("after the interval", "put", "put 10e1")

		w.steps("write 40", "store hanging")
		p.Configure(w.topic)
		w.expectRequests("after a change of the settings", "put", "put 20e1")
		w.steps("store up", "lead 2")
		p.SetRole(w.currentRole())
		w.expectRequests("after a change of the role during an upload", "put", "put 20e2")

		w.steps("write 50", "store hanging")
		p.Poke()
		w.expectRequests("after a poke", "put", "put 30e2")
		w.steps("store up")
		p.Configure(TopicConfig{Enabled: true, CopyDisabled: true, LocalRetentionMs: -1, LocalRetentionBytes: -1})
		w.expectRequests("after copying was disabled during an upload", "put", "")
		w.expect("the uploads in progress", len(w.manager.uploads), "0")

		p.Remove()
		p.Configure(w.topic)
		w.expectRequests("after the removal", "", "")
		w.expect("the presence of the partition", w.manager.partitions[p], "false")
	})
}

func TestMeterCountsRequestsBytesAndOnlyRealFailures(t *testing.T) {
	inWorld(t, func(w *world) {
		m, ctx := &meter{store: w}, w.t.Context()
		request := func(ctx context.Context) {
			m.Put(ctx, "a", BodyOf([]byte("12345")))
			m.PutIf(ctx, "b", []byte("123"), Absent)
			m.PutIf(ctx, "b", []byte("123"), Absent)
			m.Get(ctx, "b")
			m.Get(ctx, "missing")
			if r, err := m.GetRange(ctx, "a", 1, 4); err == nil {
				io.ReadAll(r)
				r.Close()
			}
			m.List(ctx, "", func(Object) error { return errors.New("enough") })
			m.Delete(ctx, []string{"b"})
		}
		request(ctx)
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		request(cancelled)
		w.steps("store down")
		request(ctx)
		w.expect("the requests", m.counts(), "[{put 3 1} {put_if 6 2} {get 6 2} {get_range 3 1} {list 3 1} {delete 3 1}]")
		w.expect("the bytes", []int64{m.uploaded.Load(), m.downloaded.Load()}, "[8 7]")

		w.steps("store hanging")
		began := time.Now()
		_, err := m.GetRange(ctx, "a", 0, 5*minRate)
		w.expect("a large download's timeout", fmt.Sprint(errors.Is(err, errTimeout), time.Since(began)), "true 35s")
	})
}

// testCache is a cache of 100 bytes whose loads end at once.
type testCache struct {
	*cache[string]
	evictions []string
}

func newTestCache(w *world) *testCache {
	c := &testCache{cache: newCache[string](w.manager, 100)}
	c.evicted = func(key string) { c.evictions = append(c.evictions, key) }
	return c
}

// starts reports whether the key is cached after one attempt to get it.
func (c *testCache) starts(key string, size int64, by reader, change ...func(*load[string])) bool {
	l := load[string]{
		key: key, size: size, reader: by, done: func() {}, run: func(context.Context) (string, error) { return key, nil },
	}
	for _, apply := range change {
		apply(&l)
	}
	c.value(l)
	synctest.Wait()
	return c.items[key] != nil
}

func TestCacheEvictsTheLeastRecentlyUsedItemThatIsNotProtected(t *testing.T) {
	inWorld(t, func(w *world) {
		c, client := newTestCache(w), reader{client: 1}
		c.starts("a", 50, client)
		c.starts("b", 50, client)
		w.steps("wait 1999ms")
		w.expect("a load while all items are new", c.starts("c", 1, client), "false")
		w.steps("wait 1ms")
		c.starts("a", 50, client)
		w.expect("a load after that", c.starts("c", 50, client), "true")

		a, _ := c.get(load[string]{key: "a"})
		w.expect("a load while the old item is in use", c.starts("d", 50, client), "false")
		c.release(a, mayReturn)
		finished, _ := c.get(load[string]{key: "c"})
		c.release(finished, doneWithItem)
		w.expect("a load that exceeds the limit", c.starts("e", 101, client), "true")
		w.expect("the evictions", c.evictions, "[b a c]")
		w.expect("the size", c.size(), "101")
	})
}

func TestCacheKeepsRoomAndQuotaForTheClientThatHasWaitedLongest(t *testing.T) {
	inWorld(t, func(w *world) {
		c, first, second := newTestCache(w), reader{client: 1}, reader{client: 2}
		c.starts("a", 50, first)
		w.expect("a load without room", c.starts("b", 60, first), "false")
		w.expect("a later load that would take the room", c.starts("c", 10, second), "false")
		w.expect("a read-ahead", c.starts("c", 10, reader{client: 1, ahead: true}), "false")
		w.steps("wait 999ms")
		w.expect("the later load while the first client may return", c.starts("c", 10, second), "false")
		w.steps("wait 1ms")
		w.expect("the later load after the first client has given up", c.starts("c", 10, second), "true")

		throttled := func(l *load[string]) { l.admit = func() bool { return false } }
		w.expect("a load without quota", c.starts("d", 10, first, throttled), "false")
		w.expect("a later load that would take the quota", c.starts("e", 10, second), "false")
		w.expect("the first load with quota", c.starts("d", 10, first), "true")
		w.expect("the later load after it", c.starts("e", 10, second), "true")
		w.expect("the number of waiters", len(c.waiters), "0")
	})
}

func TestReadAheadUsesAtMostHalfOfTheCache(t *testing.T) {
	inWorld(t, func(w *world) {
		c, ahead := newTestCache(w), reader{ahead: true}
		shrinks := func(l *load[string]) { l.retained = func(string) int64 { return 20 } }
		w.expect("the first read-ahead", c.starts("a", 40, ahead, shrinks), "true")
		w.expect("a read-ahead beyond half", c.starts("b", 31, ahead), "false")
		w.expect("a read-ahead up to half", c.starts("b", 30, ahead), "true")
		c.starts("a", 40, reader{client: 1})
		w.expect("the bytes ahead, in all, and the loads", []int64{c.ahead, c.size(), int64(c.loads)}, "[30 50 0]")
		w.steps("wait 2s")
		c.setLimit(0)
		w.expect("the bytes ahead and in all after the eviction", []int64{c.ahead, c.size()}, "[0 0]")
	})
}
