package rpc

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/protocol/wire"
)

// linkOptions returns options for a peer that only negotiates versions. A dial of the address "slow" waits for release.
func linkOptions(t *testing.T, release <-chan struct{}) LinkOptions {
	dial := peer(t, withVersions(func(wire.RequestHeader, []byte) []byte { return nil }))
	transport := func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == "slow" {
			select {
			case <-release:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		return dial(ctx, network, address)
	}
	return LinkOptions{Dialer: Dialer{Transport: transport}, ConnectTimeout: time.Minute}
}

func connect(t *testing.T, link *Link, address string) *Conn {
	t.Helper()
	conn, err := link.Connect(t.Context(), address)
	if err != nil {
		t.Fatalf("connecting to %s: %v, want a connection", address, err)
	}
	return conn
}

// startSlowDial returns once the link is dialing. The channel receives the result.
func startSlowDial(t *testing.T, link *Link) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := link.Connect(t.Context(), "slow")
		result <- err
	}()
	synctest.Wait()
	return result
}

func TestLinkDialsAgainOnlyWhenItMust(t *testing.T) {
	t.Parallel()
	fail := func(_ *Link, conn *Conn) { conn.Close() }
	for name, c := range map[string]struct {
		keepFailed bool
		event      func(*Link, *Conn)
		address    string
		wantReused bool
	}{
		"same address":      {event: func(*Link, *Conn) {}, address: "a", wantReused: true},
		"another address":   {event: func(*Link, *Conn) {}, address: "b"},
		"dropped":           {event: (*Link).Drop, address: "a", keepFailed: true},
		"disconnected":      {event: func(link *Link, _ *Conn) { link.Disconnect() }, address: "a", keepFailed: true},
		"failed":            {event: fail, address: "a"},
		"failed, and kept":  {event: fail, address: "a", keepFailed: true, wantReused: true},
		"failed, and moved": {event: fail, address: "b", keepFailed: true},
	} {
		t.Run(name, func(t *testing.T) {
			opts := linkOptions(t, nil)
			opts.KeepFailed = c.keepFailed
			link := NewLink(opts)
			defer link.Close()
			first := connect(t, link, "a")
			c.event(link, first)
			reused := connect(t, link, c.address) == first
			if reused != c.wantReused {
				t.Errorf("the connection was reused: %v, want %v", reused, c.wantReused)
			}
			if !reused && !first.Failed() {
				t.Error("the replaced connection is open, want it closed")
			}
		})
	}
}

func TestDroppingAReplacedConnectionKeepsTheNewOne(t *testing.T) {
	t.Parallel()
	link := NewLink(linkOptions(t, nil))
	defer link.Close()
	old := connect(t, link, "a")
	link.Drop(old)
	next := connect(t, link, "a")
	link.Drop(old)
	if link.Current() != next || next.Failed() {
		t.Error("the new connection is gone, want it open")
	}
}

func TestADialEndsAtTheConnectTimeoutAndAWaiterAtItsOwnDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := NewLink(linkOptions(t, nil))
		defer link.Close()
		start := time.Now()
		dialed := startSlowDial(t, link)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := link.Connect(ctx, "a"); err == nil || time.Since(start) != time.Second {
			t.Errorf("the waiter got %v after %v, want an error after 1s", err, time.Since(start))
		}
		if err := <-dialed; err == nil || time.Since(start) != time.Minute {
			t.Errorf("the dial returned %v after %v, want an error after 1m", err, time.Since(start))
		}
	})
}

func TestAnAddressIsResolvedAfterTheWaitForAnotherDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		link := NewLink(linkOptions(t, release))
		defer link.Close()
		startSlowDial(t, link)
		unknown := errors.New("unknown address")
		result := make(chan error, 1)
		go func() {
			_, err := link.ConnectResolving(t.Context(), func() (string, error) { return "", unknown })
			result <- err
		}()
		synctest.Wait()
		if len(result) > 0 {
			t.Error("the address was resolved during the other dial, want it resolved afterwards")
		}
		close(release)
		if err := <-result; !errors.Is(err, unknown) || link.Current() == nil {
			t.Errorf("got %v and connection %v, want %v and the other caller's connection", err, link.Current(), unknown)
		}
	})
}

func TestClosingALinkDuringADialLeavesNoConnection(t *testing.T) {
	for cancels, want := range map[bool]error{true: context.Canceled, false: net.ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			release := make(chan struct{})
			opts := linkOptions(t, release)
			opts.CloseCancelsDial = cancels
			link := NewLink(opts)
			dialed := startSlowDial(t, link)
			link.Close()
			synctest.Wait()
			close(release)
			if err := <-dialed; !errors.Is(err, want) || link.Current() != nil {
				t.Errorf("CloseCancelsDial %v: got %v and connection %v, want %v and none", cancels, err,
					link.Current(), want)
			}
		})
	}
}

func TestPoolKeepsDestinationsApartAndClosesThemAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := NewPool[int32](linkOptions(t, nil))
		start := time.Now()
		startSlowDial(t, pool.Link(1))
		conn := connect(t, pool.Link(2), "a")
		if time.Since(start) > 0 || pool.Link(2).Current() != conn {
			t.Error("destination 2 waited for destination 1 or lost its connection, want neither")
		}
		pool.Close()
		if !conn.Failed() {
			t.Error("a connection is open after Close, want it closed")
		}
		if _, err := pool.Link(3).Connect(t.Context(), "a"); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a new destination after Close: %v, want %v", err, net.ErrClosed)
		}
	})
}
