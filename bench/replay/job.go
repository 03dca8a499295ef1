//go:build linux

// Package replay is a low-overhead load generator. It sends prebuilt Produce frames over plain TCP and discards fetched
// data in the kernel, so that results reflect the broker's cost and not a client's.
//
// Each job runs in its own process (see Main), which the parent can pin to a core.
package replay

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"syscall"
	"time"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/internal/protocol/record"
)

// Kinds of jobs.
const (
	Produce  = "produce"  // send pre-built requests until Seconds or Bytes are reached
	Consume  = "consume"  // fetch and drop all partitions, from start to end, Passes times or until Seconds
	Latency  = "latency"  // a record at a time at a fixed rate, and a consumer that waits for it
	Discard  = "discard"  // read from Addr (Sendfile) and drop it
	Sendfile = "sendfile" // serve the files of Dir to one connection by bare sendfile
	Store    = "store"    // checksum the bytes of one connection, write them to Dir and forward them to Peers
)

// Job describes a workload. Fields that do not apply to its kind are zero.
type Job struct {
	Kind string
	Addr string
	// TLSAddr, if set, is the TLS listener that carries the records of Produce and Consume.
	TLSAddr string
	// PID is the broker process whose CPU time is measured during the job, or 0.
	PID        int
	Topic      string
	Partitions int
	// RecordSize is a record's value in bytes. BatchSize is about how large a batch is before compression; 0: one
	// record.
	RecordSize, BatchSize int
	Codec                 record.Codec
	Acks                  int16
	Conns                 int // for Consume, each connection reads everything
	Seconds               float64
	Bytes                 int64 // of records, before compression
	Passes                int
	Rate                  int      // records per second, for Latency
	Dir                   string   // for Sendfile and Store
	Peers                 []string // addresses of other Store jobs
}

// Result holds a job's measurements.
type Result struct {
	Bytes    int64 // uncompressed record bytes; raw bytes for Discard
	Requests int64
	Seconds  float64
	// BrokerCPU and OwnCPU are seconds of processor time.
	BrokerCPU, OwnCPU float64
	// P50 to Max are a Latency job's results in milliseconds.
	P50, P99, P999, Max float64 `json:",omitempty"`
}

// Main reads a job from in, runs it, and writes its result, as JSON.
func Main(in io.Reader, out io.Writer) error {
	var job Job
	if err := json.NewDecoder(in).Decode(&job); err != nil {
		return err
	}
	run := map[string]func(*Job) (*Result, error){
		Produce: produce, Consume: consume, Latency: latency, Discard: discard,
		Sendfile: func(j *Job) (*Result, error) { return serveFiles(j, out) },
		Store:    func(j *Job) (*Result, error) { return store(j, out) },
	}[job.Kind]
	if run == nil {
		return fmt.Errorf("unknown kind of job %q", job.Kind)
	}
	if job.Kind == Latency {
		runtime.GOMAXPROCS(3) // so that a thread in a syscall does not block the others
	} else {
		runtime.GOMAXPROCS(1)
	}
	result, err := run(&job)
	if err != nil {
		return err
	}
	return json.NewEncoder(out).Encode(result)
}

// clock measures wall time, broker CPU time and generator CPU time.
type clock struct {
	pid         int
	start       time.Time
	broker, own time.Duration
}

func startClock(pid int) (*clock, error) {
	c := &clock{pid: pid}
	var err error
	if pid != 0 {
		c.broker, err = probe.CPU(pid)
		if err != nil {
			return nil, err
		}
	}
	c.own = ownCPU()
	c.start = time.Now()
	return c, nil
}

func (c *clock) stop(r *Result) (err error) {
	r.Seconds = time.Since(c.start).Seconds()
	r.OwnCPU = (ownCPU() - c.own).Seconds()
	if c.pid != 0 {
		now, err := probe.CPU(c.pid)
		if err != nil {
			return err
		}
		r.BrokerCPU = (now - c.broker).Seconds()
	}
	return nil
}

func ownCPU() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// batch returns the batch that a job replays, with its record count and record bytes. Values mix words and numbers so
// that they compress like typical logs and events.
func (j *Job) batch() (b []byte, records int, bytes int64, err error) {
	random := rand.New(rand.NewPCG(1, 2))
	builder := record.NewBuilder(record.BuilderOptions{
		Codec: j.Codec, Level: record.DefaultLevel, SizeHint: j.BatchSize + j.RecordSize,
	})
	now := time.Now().UnixMilli()
	const overhead = 12 // bytes per record besides the value
	room := j.BatchSize - record.HeaderSize
	for records == 0 || room >= j.RecordSize+overhead {
		if err := builder.Append(now, nil, Value(random, j.RecordSize), nil); err != nil {
			return nil, 0, 0, err
		}
		records++
		room -= j.RecordSize + overhead
	}
	return builder.Bytes(), records, int64(records) * int64(j.RecordSize), nil
}

var words = []string{"account", "balance", "cancelled", "customer", "delivered", "event", "failed", "gateway",
	"invoice", "latency", "message",
	"null", "order", "payment", "pending", "region", "request", "session", "status", "true", "updated", "user",
	"version", "warehouse"}

// Value makes a record's value of words and numbers.
func Value(random *rand.Rand, size int) []byte {
	var v []byte
	for len(v) < size {
		v = fmt.Appendf(v, `"%s":"%x",`, words[random.IntN(len(words))], random.Uint32())
	}
	return v[:size]
}

var errShort = errors.New("malformed response from the broker")

// fileNames lists the log files of a topic's directories below dir.
func fileNames(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, e := range entries {
		if !e.IsDir() {
			names = append(names, dir+"/"+e.Name())
		}
	}
	return names, nil
}

// dial opens a connection for the job's records.
func (j *Job) dial() (net.Conn, error) {
	if j.TLSAddr == "" {
		return net.Dial("tcp", j.Addr)
	}
	return tls.Dial("tcp", j.TLSAddr, &tls.Config{InsecureSkipVerify: true, DynamicRecordSizingDisabled: true})
}
