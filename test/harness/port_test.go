package harness

import (
	"context"
	"os/exec"
	"runtime"
	"sync"
	"testing"
)

// lockPort has no state of its own, so the second call behaves as it would in another process.
func TestAFreePortStaysReservedWhileNothingListensOnIt(t *testing.T) {
	port, err := ReservePort()
	if err != nil {
		t.Fatal(err)
	}
	runtime.GC()
	if _, err := lockPort(port); err == nil {
		t.Errorf("port %d was reserved twice", port)
	}
	l, err := listen(port)
	if err != nil {
		t.Fatalf("the owner cannot use the port: %v", err)
	}
	l.Close()
}

func TestAFreePortIsUsableWhileTheProcessStartsOthers(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	var starters sync.WaitGroup
	defer starters.Wait()
	defer cancel()
	for range 4 {
		starters.Go(func() {
			for ctx.Err() == nil {
				_ = exec.Command("true").Run()
			}
		})
	}
	for range 200 {
		port, err := ReservePort()
		if err != nil {
			t.Fatal(err)
		}
		l, err := listen(port)
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
	}
}

func TestAPortWithAListenerIsInUse(t *testing.T) {
	port, err := ReservePort()
	if err != nil {
		t.Fatal(err)
	}
	l, err := listen(port)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if !inUse(port) {
		t.Errorf("port %d looks unused", port)
	}
}
