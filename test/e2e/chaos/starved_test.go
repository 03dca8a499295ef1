//go:build chaos

package chaos

import (
	"cmp"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"testing"
	"time"
)

// TestStarvedNodesAreNotFenced: with default timeouts, CPU starvation causes no leader epoch change.
//
// BURNERS is the number of spinning threads (default: four per core). Use 0 on a machine that is already busy.
func TestStarvedNodesAreNotFenced(t *testing.T) {
	burners, err := strconv.Atoi(cmp.Or(os.Getenv("BURNERS"), fmt.Sprint(4*runtime.NumCPU())))
	if err != nil {
		t.Fatalf("BURNERS: %v", err)
	}
	c := newCluster(t, "broker.session.timeout.ms=9000", "broker.heartbeat.interval.ms=2000",
		"replica.lag.time.max.ms=30000")
	c.start()
	topics := []string{"orders"}
	createTopics(t, c.front, 3, 3, topics...)
	leaders := func(when string) string {
		c.settled(when, topics...)
		leaders, err := c.leadersAt(t.Context(), 0, topics)
		if err != nil {
			t.Fatalf("%s: %v", when, err)
		}
		return leaders
	}
	before := leaders("at the start")

	clients := newLoad(newHistory(), 300*time.Millisecond)
	t.Cleanup(clients.cancel)
	clients.startProducers(c.front, 4, topics)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU() + burners))
	for range burners {
		clients.goes(func() {
			for clients.stopped.Err() == nil {
			}
		})
	}
	length, busyShare := faultDuration(t, 15*time.Second), watchCores(t)
	<-time.After(length)
	t.Logf("%v with the cores %.1f %% busy: %d records acknowledged", length, 100*busyShare(), clients.writes.Load())
	clients.cancel()

	if after := leaders("at the end"); after != before {
		t.Errorf("before: %s\nafter: %s\n%s", before, after, c.logs())
	}
	t.Log(before)
	c.finish()
}

// watchCores returns a function that reports CPU utilization, from 0 to 1, since the call.
func watchCores(t *testing.T) func() float64 {
	read := func() (busy, all float64) {
		var user, nice, system, idle, waiting float64
		stat, err := os.ReadFile("/proc/stat")
		if err == nil {
			_, err = fmt.Sscanf(string(stat), "cpu %f %f %f %f %f", &user, &nice, &system, &idle, &waiting)
		}
		if err != nil {
			t.Fatal(err)
		}
		return user + nice + system, user + nice + system + idle + waiting
	}
	busyBefore, allBefore := read()
	return func() float64 {
		busy, all := read()
		return (busy - busyBefore) / (all - allBefore)
	}
}
