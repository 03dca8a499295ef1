//go:build linux

// Command bench compares Stele with Apache Kafka on this machine: produce and fetch throughput and CPU cost, latency,
// memory and startup time. Both get the same load, in alternating order, and results are ratios within a round. It
// prints Markdown, and writes JSON with -json. Start reading at allRows.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/stelelog/stele/bench/replay"
)

type bench struct {
	ctx     context.Context
	stele   string
	scratch string
	kafka   bool
	rounds  int
	seconds float64       // duration of a measurement
	bytes   int64         // byte limit of a measurement
	replica float64       // GB in the partition of the new tiered replica
	sustain time.Duration // duration of one run of the sustained row on one server
	profile string
	json    string
	rows    []row

	production  *production // during the rows of the production cluster
	warmUpCosts []float64   // of the current row
	clusters    []*trio     // running during the three-node rows
	files       sync.Mutex  // held while an input file is written
}

func main() {
	if len(os.Args) == 2 && os.Args[1] == "replay" {
		if err := replay.Main(os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, "replay:", err)
			os.Exit(1)
		}
		return
	}
	var b bench
	var only string
	flag.StringVar(&b.stele, "stele", "", "path to the stele binary")
	flag.StringVar(&only, "rows", "", "run only rows whose names match this regular expression")
	flag.StringVar(&b.json, "json", "", "write results to this JSON file, keeping rows from earlier runs")
	flag.IntVar(&b.rounds, "rounds", 0, "rounds per row (default 3; 1 with -quick)")
	flag.Float64Var(&b.seconds, "seconds", 0, "seconds of load in each measurement (default 2; 0.7 with -quick)")
	flag.StringVar(&b.profile, "cpuprofile", "", "write one Stele CPU profile per row to this directory")
	flag.Float64Var(&b.replica, "replica-gb", 10, "size of the partition that gets a new replica, tiered and not")
	flag.DurationVar(&b.sustain, "sustain", 2*time.Minute, "duration of each run of the sustained row; at least 1m")
	quick := flag.Bool("quick", false, "fewer rows, one round, short measurements")
	all := flag.Bool("all", false, "run every combination of produce parameters")
	list := flag.Bool("list", false, "list the rows and exit")
	printOnly := flag.Bool("print", false, "print the results in the -json file and exit")
	noKafka := flag.Bool("no-kafka", false, "measure only Stele")
	publish := flag.Bool("publish", false, "run the published rows into "+publishedRun+", and update the documentation")
	flag.Parse()
	if *publish {
		only, b.json = cmp.Or(only, publishedRows), publishedRun
	}
	if b.sustain < time.Minute {
		fail(errors.New("-sustain must be at least 1m, so that the consumer lags by several segments"))
	}
	b.kafka = !*noKafka
	b.bytes = 1 << 30
	b.seconds, b.rounds = cmp.Or(b.seconds, 2), cmp.Or(b.rounds, 3)
	if *quick {
		b.seconds, b.rounds, b.bytes = min(b.seconds, 0.7), 1, 512<<20
	}
	pattern, err := regexp.Compile(only)
	if err != nil {
		fail(err)
	}
	for _, r := range allRows(*all) {
		if pattern.MatchString(r.name) && (!*quick || r.quick || only != "") {
			b.rows = append(b.rows, r)
		}
	}
	if *list {
		for _, r := range b.rows {
			fmt.Println(r.name)
		}
		return
	}
	rep, err := loadReport(b.json)
	if err != nil {
		fail(err)
	}
	if !*printOnly {
		if err := b.run(rep); err != nil {
			fail(err)
		}
	}
	rep.markdown(os.Stdout)
	if *publish {
		if err := rep.publish(); err != nil {
			fail(err)
		}
	}
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, "bench:", err)
	os.Exit(1)
}

// run measures the rows, grouped by fixture.
func (b *bench) run(rep *report) (err error) {
	if b.stele == "" {
		return errors.New("-stele is missing; bench/run.sh sets it")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	b.ctx, rep.Machine = ctx, thisMachine()
	b.scratch, err = os.MkdirTemp("", "stele-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(b.scratch)
	for _, mode := range []struct {
		fixture fixture
		cpu     int // CPU to pin the servers to, or -1
	}{{secured, -1}, {own, -1}, {bound, 1}, {encrypted, 1}, {free, -1}, {three, -1}} {
		var rows []row
		for _, r := range b.rows {
			if r.fixture == mode.fixture {
				rows = append(rows, r)
			}
		}
		if len(rows) == 0 {
			continue
		}
		if mode.cpu >= 0 && runtime.NumCPU() < 2 {
			fmt.Fprintln(os.Stderr,
				"only one CPU: skipping rows that pin the broker and the generator to separate CPUs")
			continue
		}
		if err := b.measure(rows, mode.fixture, mode.cpu, rep); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) measure(rows []row, f fixture, cpu int, rep *report) error {
	var servers []server
	defer b.stopTrios()
	switch f {
	case own, three:
	case secured:
		stop, err := b.startProduction()
		if err != nil {
			return err
		}
		defer stop()
	default:
		servers = b.serversLike(process{cpu: cpu, tls: f == encrypted})
		stop, err := b.launch(servers...)
		if err != nil {
			return err
		}
		defer stop()
	}
	for _, r := range rows {
		if err := b.ctx.Err(); err != nil {
			return err
		}
		began := time.Now()
		figures, err := r.measure(b, servers, &r)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		rep.add(r, figures, b.warmUpCosts)
		b.warmUpCosts = nil
		if err := rep.save(b.json); err != nil { // so that an interrupted run keeps its results
			return err
		}
		fmt.Fprintf(os.Stderr, "%s: %s\n", r.name, time.Since(began).Round(100*time.Millisecond))
	}
	return nil
}

// servers returns the servers to measure, not yet started.
func (b *bench) servers(cpu int) []server { return b.serversLike(process{cpu: cpu}) }

func (b *bench) serversLike(p process) []server {
	s := []server{&stele{process: p, b: b}}
	if b.kafka {
		s = append(s, &kafka{process: p, b: b})
	}
	return s
}

// start starts all servers. One idles, using under 1% of a core, while the other is measured.
func (b *bench) start(cpu int) (servers []server, stop func(), err error) {
	servers = b.servers(cpu)
	stop, err = b.launch(servers...)
	return servers, stop, err
}

func (b *bench) launch(servers ...server) (stop func(), err error) {
	stop = func() {
		for _, s := range servers {
			s.stop()
		}
	}
	for _, s := range servers {
		err := s.format()
		if err == nil {
			err = s.exec()
		}
		if err == nil {
			_, err = b.firstAck(s, "first", time.Now())
		}
		if err != nil {
			stop()
			return nil, err
		}
	}
	return stop, nil
}
