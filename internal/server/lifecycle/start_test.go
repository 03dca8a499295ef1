package lifecycle

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// Without a controller, startup fails with an explanation after initial.broker.registration.timeout.ms (one
// minute). It succeeds if the controllers start after 50 seconds.
func TestStartWithoutControllersFailsWithAnExplanation(t *testing.T) {
	for name, up := range map[string]time.Duration{"never": 0, "after 50 s": 50 * time.Second} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				f := &fakeController{t: t, grown: make(chan struct{}), epoch: 1, conns: map[net.Conn]bool{}}
				f.append(true, version(), unfenced())
				p := &published{moved: make(chan struct{})}
				var serving sync.WaitGroup
				b := New(Options{
					NodeID: 9, ClusterID: "c", IncarnationID: [16]byte{1}, PreviousBrokerEpoch: -1,
					LogDirIDs:   [][16]byte{{9}},
					Controllers: []Controller{{ID: -1, Addr: "pipe:1"}},
					ControllerDialer: rpc.Dialer{Transport: func(context.Context, string, string) (net.Conn, error) {
						if up == 0 || time.Since(start) < up {
							return nil, errors.New("connection refused")
						}
						ours, theirs := net.Pipe()
						serving.Go(func() { f.serve(theirs) })
						return ours, nil
					}},
					HeartbeatInterval: 2 * time.Second, RegistrationTimeout: time.Minute,
					QuorumRequestTimeout: 2 * time.Second,
					ShutdownTimeout:      5 * time.Second, LogDirFailureTimeout: time.Second, Publish: p.take,
					Logger: slog.New(slog.DiscardHandler),
				})
				b.Start()
				err := b.Ready(t.Context())
				switch waited := time.Since(start); {
				case up == 0 && (err == nil || waited != time.Minute ||
					!strings.Contains(err.Error(),
						"could not register within 1m0s: no controller responded: check controller.quorum.voters")):
					t.Errorf("after %v: %v", waited, err)
				case up > 0 && (err != nil || waited < up || waited > up+5*time.Second || b.State() != StateRunning ||
					b.Epoch() != 77):
					t.Errorf("after %v: %v, state %v, epoch %d", waited, err, b.State(), b.Epoch())
				}
				b.Stop()
				f.change(func() {})
				serving.Wait()
			})
		})
	}
}

// A broker keeps running on its current image while all controllers are unreachable for a minute. Forwarded
// requests time out with ErrNoController, and succeed once the controllers return.
func TestBrokerKeepsItsImageWhileControllersAreUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeController{t: t, grown: make(chan struct{}), epoch: 1, conns: map[net.Conn]bool{}}
		f.append(true, version(), topic("t", 1), unfenced())
		p := &published{moved: make(chan struct{})}
		var serving sync.WaitGroup
		var mu sync.Mutex
		var ends []net.Conn
		away := false
		b := New(Options{
			NodeID: 9, ClusterID: "c", IncarnationID: [16]byte{1}, PreviousBrokerEpoch: -1, LogDirIDs: [][16]byte{{9}},
			Controllers: []Controller{{ID: -1, Addr: "pipe:1"}},
			ControllerDialer: rpc.Dialer{Transport: func(context.Context, string, string) (net.Conn, error) {
				mu.Lock()
				defer mu.Unlock()
				if away {
					return nil, errors.New("no route to host")
				}
				ours, theirs := net.Pipe()
				ends = append(ends, theirs)
				serving.Go(func() { f.serve(theirs) })
				return ours, nil
			}},
			HeartbeatInterval: 2 * time.Second, RegistrationTimeout: time.Minute, QuorumRequestTimeout: 2 * time.Second,
			ShutdownTimeout: 5 * time.Second, LogDirFailureTimeout: time.Second, Publish: p.take,
			Logger: slog.New(slog.DiscardHandler),
		})
		b.Start()
		if err := b.Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		<-time.After(10 * time.Second) // virtual: the lag counts from the last response, not from the start
		mu.Lock()
		away = true
		for _, conn := range ends {
			conn.Close()
		}
		mu.Unlock()
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := b.Forward(ctx, Forwarded{
			Request: []byte{0, 19, 0, 7}, PrincipalType: "User", PrincipalName: "a",
			ClientAddress: net.IPv4(127, 0, 0, 1),
		})
		if waited := time.Since(start); (!errors.Is(err, ErrNoController) && !errors.Is(err, context.DeadlineExceeded)) ||
			waited != time.Minute {
			t.Errorf("after %v: %v", waited, err)
		}
		if lag := b.MetadataLag(); lag < time.Minute || lag > time.Minute+time.Second {
			t.Errorf("after a minute without a controller the lag is %v", lag)
		}
		if _, ok := b.Image().Topic("t"); !ok || b.State() != StateRunning || b.Epoch() != 77 {
			t.Errorf("state %v, epoch %d", b.State(), b.Epoch())
		}
		select {
		case err := <-b.Failed():
			t.Errorf("the broker has given up: %v", err)
		default:
		}
		mu.Lock()
		away = false
		mu.Unlock()
		f.append(true, topic("later", 2))
		for deadline := time.Now().Add(time.Minute); ; {
			if _, ok := b.Image().Topic("later"); ok {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal("the broker does not follow the controllers that are back")
			}
			<-time.After(10 * time.Millisecond)
		}
		if f.registrations != 1 {
			t.Errorf("registered %d times", f.registrations)
		}
		b.Stop()
		f.change(func() {})
		serving.Wait()
	})
}

// A leader change during a snapshot download restarts it in the new epoch, whether or not the snapshot ID
// changes.
func TestLeaderChangeRestartsASnapshotDownload(t *testing.T) {
	t.Parallel()
	for name, another := range map[string]bool{"another snapshot": true, "the same snapshot": false} {
		f := newFakeController(t)
		f.snapshot, f.snapshotID = snapshotOf(t, version(), unfenced(), topic("old", 5),
			topic(strings.Repeat("x", 200), 7)), [2]int64{40, 1}
		f.end, f.hw = 40, 40
		var once sync.Once
		f.onChunk = func(position int64) {
			if position == 0 {
				return
			}
			once.Do(func() {
				f.change(func() {
					f.epoch++
					if another {
						f.snapshot, f.snapshotID = snapshotOf(t, version(), unfenced(), topic("new", 6),
							topic(strings.Repeat("y", 300), 8)), [2]int64{50, 2}
						f.end, f.hw = 50, 50
					}
				})
			})
		}
		_, p := startBroker(t, f)
		want, end := "old", int64(40)
		if another {
			want, end = "new", 50
		}
		image := p.until(t, "topic "+want+" exists", hasTopic(want))
		if _, mixed := image.Topic(map[bool]string{true: "old", false: "new"}[another]); mixed ||
			image.Offset() != end-1 || image.Topics().Len() != 2 {
			t.Errorf("%s: image at %d with %d topics", name, image.Offset(), image.Topics().Len())
		}
		f.mu.Lock()
		requested := slices.Clone(f.requested)
		f.mu.Unlock()
		p.mu.Lock()
		if len(p.images) != 1 {
			t.Errorf("%s: %d images were shown", name, len(p.images))
		}
		p.mu.Unlock()
		again := slices.IndexFunc(requested, func(s string) bool { return strings.HasSuffix(s, " at 0 in 2") })
		if len(requested) < 4 || !strings.HasSuffix(requested[0], "at 0 in 1") ||
			!strings.HasSuffix(requested[1], "at 100 in 1") || again != 2 {
			t.Errorf("%s: asked for %q", name, requested)
		}
	}
}

// Log recovery runs while the first image is published, and may take longer than the registration timeout.
func TestSlowRecoveryOutlastsTheRegistrationTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeController{t: t, grown: make(chan struct{}), epoch: 1, conns: map[net.Conn]bool{}}
		f.append(true, version(), unfenced())
		var serving sync.WaitGroup
		b := New(Options{
			NodeID: 9, ClusterID: "c", IncarnationID: [16]byte{1}, Controllers: []Controller{{ID: -1, Addr: "pipe:1"}},
			ControllerDialer: rpc.Dialer{Transport: func(context.Context, string, string) (net.Conn, error) {
				ours, theirs := net.Pipe()
				serving.Go(func() { f.serve(theirs) })
				return ours, nil
			}},
			HeartbeatInterval: time.Second, RegistrationTimeout: time.Second, QuorumRequestTimeout: time.Second,
			Publish: func(*metadata.Image, *metadata.Delta) error { <-time.After(3 * time.Second); return nil },
			Logger:  slog.New(slog.DiscardHandler),
		})
		b.Start()
		if err := b.Ready(t.Context()); err != nil {
			t.Error(err)
		}
		b.Stop()
		f.change(func() {})
		serving.Wait()
	})
}

func TestABrokerStartsAlthoughEveryHeartbeatTakesLongerThanTheInterval(t *testing.T) {
	for interval, delay := range map[time.Duration]time.Duration{
		200 * time.Millisecond: 300 * time.Millisecond,
		2 * time.Second:        5 * time.Second,
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeController{t: t, grown: make(chan struct{}), epoch: 1, heartbeatDelay: delay}
			f.append(true, version(), unfenced())
			var serving sync.WaitGroup
			b := New(Options{
				NodeID: 9, ClusterID: "c", IncarnationID: [16]byte{1}, Controllers: []Controller{{ID: -1, Addr: "pipe:1"}},
				ControllerDialer: rpc.Dialer{Transport: func(context.Context, string, string) (net.Conn, error) {
					ours, theirs := net.Pipe()
					serving.Go(func() { f.serve(theirs) })
					return ours, nil
				}},
				HeartbeatInterval: interval, RegistrationTimeout: time.Minute, QuorumRequestTimeout: 2 * time.Second,
				Logger: slog.New(slog.DiscardHandler),
			})
			b.Start()
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			if err := b.Ready(ctx); err != nil {
				t.Errorf("with an interval of %s and responses after %s, the broker is still %s after 30s, want it running",
					interval, delay, b.State())
			}
			b.Stop()
			f.change(func() {})
			serving.Wait()
		})
	}
}
