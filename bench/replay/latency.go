//go:build linux

package replay

import (
	"fmt"
	"io"
	"net"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sys/unix"
)

// warmUp is the initial fraction of a latency job that is not measured.
const warmUp = 0.2

// latency sends single-record requests at a fixed rate and measures the time until a waiting consumer receives each.
// Timing starts at the scheduled send time, to avoid coordinated omission.
func latency(j *Job) (*Result, error) {
	if j.Partitions != 1 || j.BatchSize != 0 {
		return nil, fmt.Errorf("latency jobs require one partition and one record per request")
	}
	batch, records, perBatch, err := j.batch()
	if err != nil {
		return nil, err
	}
	frame := j.frames(batch)[0]
	ends, err := EndOffsets(j.Addr, j.Topic, 1)
	if err != nil {
		return nil, err
	}
	f, err := newFetcher(j, len(batch), records)
	if err != nil {
		return nil, err
	}
	defer f.in.nc.Close()
	nc, err := net.Dial("tcp", j.Addr)
	if err != nil {
		return nil, err
	}
	defer nc.Close()

	total := int(j.Seconds * float64(j.Rate))
	first := int(float64(total) * warmUp)
	interval := time.Second / time.Duration(j.Rate)
	clock, err := startClock(j.PID)
	if err != nil {
		return nil, err
	}
	start := time.Now().Add(10 * time.Millisecond)
	due := func(i int) time.Time { return start.Add(time.Duration(i) * interval) }
	failed := make(chan error, 3)
	go func() { // reads Produce responses
		_, err := io.Copy(io.Discard, nc)
		failed <- fmt.Errorf("producer's connection: %w", err)
	}()
	go func() {
		// Use nanosleep on a dedicated thread, because runtime timers have only millisecond precision.
		runtime.LockOSThread()
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0)
		for i := range total {
			for wait := time.Until(due(i)); wait > 0; wait = time.Until(due(i)) {
				ts := unix.NsecToTimespec(int64(wait))
				_ = unix.Nanosleep(&ts, nil) // the loop handles early wakeups
			}
			if _, err := nc.Write(frame); err != nil {
				failed <- err
				return
			}
		}
	}()
	var got atomic.Int64
	h := hdrhistogram.New(1, int64(time.Minute/time.Microsecond), 3)
	received := make(chan error, 1)
	go func() {
		f.next[0] = ends[0]
		part := kmsg.NewFetchRequestTopicPartition()
		part.PartitionMaxBytes, part.CurrentLeaderEpoch = fetchPartitionMax, -1
		f.req.Topics[0].Partitions = append(f.req.Topics[0].Partitions, part)
		for i := 0; i < total; {
			f.req.Topics[0].Partitions[0].FetchOffset = f.next[0]
			n, err := f.fetch()
			if err != nil {
				received <- err
				return
			}
			now := time.Now()
			for end := i + int(n); i < end; i++ {
				if i >= first {
					// in range: the job times out within a minute
					_ = h.RecordValue(max(1, int64(now.Sub(due(i))/time.Microsecond)))
				}
			}
			got.Store(int64(i))
		}
		received <- nil
	}()
	select {
	case err = <-received:
	case err = <-failed:
	case <-time.After(time.Duration(j.Seconds*float64(time.Second)) + 30*time.Second):
		err = fmt.Errorf("received only %d of %d records after a further 30s", got.Load(), total)
	}
	if err != nil {
		return nil, err
	}
	r := &Result{Bytes: int64(total) * perBatch, Requests: int64(total)}
	if err := clock.stop(r); err != nil {
		return nil, err
	}
	quantile := func(q float64) float64 { return float64(h.ValueAtQuantile(q)) / 1000 }
	r.P50, r.P99, r.P999, r.Max = quantile(50), quantile(99), quantile(99.9), float64(h.Max())/1000
	return r, nil
}
