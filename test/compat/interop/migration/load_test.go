//go:build interop

package migration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

const partitions = 3

// load is a pipeline of three clients that are never restarted. An idempotent producer writes 0, 1, 2, ... round-robin
// to "input". A classic group copies them to "output" in transactions, and aborts some. A KIP-848 group reads the
// committed copies, and expects each once and in order.
type load struct {
	t                  *testing.T
	stopProducer, stop context.CancelFunc
	producer, clients  sync.WaitGroup

	mu       sync.Mutex
	sent     int
	next     [partitions]int // records read from each partition of output
	failures []error
	steps    []step // the last is the current one
}

// The clients whose pauses are measured. The producer's is the time until a record is acknowledged. The reader's is the
// time between two records of a partition, so it includes the pauses of the other two clients.
const (
	producerPause = iota
	readerPause
)

// step is a step of the procedure, with the longest pauses that began during it.
type step struct {
	name   string
	began  time.Time
	pauses [2]time.Duration
}

// dialRetriable reports a refused connection as a closed one, which franz-go retries as the Java client does.
func dialRetriable(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		err = &net.OpError{Op: "dial", Net: network, Err: net.ErrClosed}
	}
	return conn, err
}

// startLoad creates the topics and returns once records flow. options has the seeds and credentials. The clients'
// logs go to dir.
func startLoad(t *testing.T, dir string, options ...kgo.Opt) *load {
	l := &load{t: t, steps: []step{{name: "start the clients"}}}
	level := kgo.LogLevelInfo
	if keepLogs() {
		level = kgo.LogLevelDebug
	}
	with := func(name string, more ...kgo.Opt) []kgo.Opt {
		log, err := os.Create(filepath.Join(dir, name+".log"))
		must(t, err)
		t.Cleanup(func() { log.Close() })
		now := func() string { return time.Now().Format("15:04:05.000 ") }
		// The retry settings are those of the Java client.
		return slices.Concat([]kgo.Opt{
			kgo.Dialer(dialRetriable), kgo.MetadataMinAge(100 * time.Millisecond), kgo.RequestRetries(1000),
			kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }),
			kgo.RetryTimeout(time.Minute), kgo.UnknownTopicRetries(-1),
			kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
			kgo.FetchMaxWait(500 * time.Millisecond), kgo.WithLogger(kgo.BasicLogger(log, level, now)),
		}, options, more)
	}
	producer, err := kgo.NewClient(with("producer", kgo.DefaultProduceTopic("input"),
		kgo.ProducerLinger(50*time.Millisecond))...)
	must(t, err)
	for _, topic := range []string{"input", "output"} {
		harness.Eventually(t, stepTimeout, pollInterval, func() error {
			_, err := kadm.NewClient(producer).CreateTopic(t.Context(), partitions, 3, nil, topic)
			return err
		})
	}
	copier, err := kgo.NewGroupTransactSession(with("copier", kgo.ConsumerGroup("copier"),
		kgo.ConsumeTopics("input"), kgo.TransactionalID("copier"), kgo.DefaultProduceTopic("output"))...)
	must(t, err)
	reader, err := kgo.NewClient(with("reader", kgo.ConsumerGroup("reader"), kgo.ConsumeTopics("output"),
		kgo.ServerSideBalancer())...)
	must(t, err)

	var running, producing context.Context
	running, l.stop = context.WithCancel(context.Background())
	producing, l.stopProducer = context.WithCancel(running)
	l.producer.Go(func() { l.produce(running, producing, producer) })
	l.clients.Go(func() { l.copy(running, copier) })
	l.clients.Go(func() { l.read(running, reader) })
	t.Cleanup(func() {
		l.stop()
		l.producer.Wait()
		l.clients.Wait()
		producer.Close()
		copier.Close()
		reader.Close()
	})
	l.flows()
	return l
}

func (l *load) fail(ctx context.Context, client string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && ctx.Err() == nil && len(l.failures) < 10 {
		l.failures = append(l.failures, fmt.Errorf("%s, during %q: %w", client, l.steps[len(l.steps)-1].name, err))
	}
}

func (l *load) waited(client int, since time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := len(l.steps) - 1
	for l.steps[at].began.After(since) {
		at--
	}
	longest := &l.steps[at].pauses[client]
	*longest = max(*longest, time.Since(since).Round(time.Millisecond))
}

// enter names the step that later pauses and errors are attributed to.
func (l *load) enter(name string) {
	l.t.Log(time.Now().Format(time.TimeOnly), name)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.steps = append(l.steps, step{name: name, began: time.Now()})
}

func (l *load) produce(running, producing context.Context, client *kgo.Client) {
	for i, tick := 0, time.Tick(20*time.Millisecond); producing.Err() == nil; i++ {
		<-tick
		began, record := time.Now(), &kgo.Record{Partition: int32(i % partitions), Value: fmt.Append(nil, i)}
		client.Produce(running, record, func(_ *kgo.Record, err error) {
			l.fail(running, "producer", err)
			l.waited(producerPause, began)
		})
		l.mu.Lock()
		l.sent++
		l.mu.Unlock()
	}
	l.fail(running, "producer", client.Flush(running))
}

func (l *load) copy(ctx context.Context, session *kgo.GroupTransactSession) {
	for round, tick := 1, time.Tick(200*time.Millisecond); ctx.Err() == nil; round++ {
		<-tick
		fetches := session.PollFetches(ctx)
		l.fail(ctx, "copier", fetches.Err())
		if fetches.Empty() {
			continue
		}
		err := session.Begin()
		if err == nil {
			var copies []*kgo.Record
			for r := range fetches.RecordsAll() {
				copies = append(copies, &kgo.Record{Partition: r.Partition, Value: r.Value})
			}
			commit := session.ProduceSync(ctx, copies...).FirstErr() == nil && round%7 != 0
			_, err = session.End(ctx, kgo.TransactionEndTry(commit))
		}
		l.fail(ctx, "copier", err)
	}
}

func (l *load) read(ctx context.Context, client *kgo.Client) {
	var last [partitions]time.Time
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		l.fail(ctx, "reader", fetches.Err())
		for r := range fetches.RecordsAll() {
			if !last[r.Partition].IsZero() {
				l.waited(readerPause, last[r.Partition])
			}
			last[r.Partition] = time.Now()
			l.mu.Lock()
			want := l.next[r.Partition]*partitions + int(r.Partition)
			l.next[r.Partition]++
			l.mu.Unlock()
			if string(r.Value) != strconv.Itoa(want) {
				l.fail(ctx, "reader", fmt.Errorf("output-%d has %s at offset %d, want %d", r.Partition, r.Value,
					r.Offset, want))
			}
		}
	}
}

// flows waits until everything that was sent before the call, and at least one record per partition, has been read.
func (l *load) flows() {
	l.t.Helper()
	l.mu.Lock()
	sent := max(l.sent, partitions)
	l.mu.Unlock()
	harness.Eventually(l.t, stepTimeout, 50*time.Millisecond, func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		must(l.t, errors.Join(l.failures...))
		for p, read := range l.next {
			if want := (sent + partitions - 1 - p) / partitions; read < want {
				return fmt.Errorf("%d of %d records of output-%d were read", read, want, p)
			}
		}
		return nil
	})
}

// finish stops the producer, checks that every record arrived, and reports the pauses.
func (l *load) finish() {
	l.t.Helper()
	l.stopProducer()
	l.producer.Wait()
	l.flows()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.t.Logf("%d records were copied exactly once and in order", l.sent)
	var producer, reader time.Duration
	table := fmt.Sprintf("%8s %8s  step", "producer", "reader")
	for _, s := range l.steps[1:] { // at first, the clients wait for internal topics and for a rebalance
		producer, reader = max(producer, s.pauses[producerPause]), max(reader, s.pauses[readerPause])
		table += fmt.Sprintf("\n%8v %8v  %s", s.pauses[producerPause], s.pauses[readerPause], s.name)
	}
	l.t.Logf("longest pause of the producer: %v; of the reader, behind the transactions: %v\n%s", producer, reader, table)
}
