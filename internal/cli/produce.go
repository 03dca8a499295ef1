package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/vbauerster/mpb/v8"
	"github.com/vbauerster/mpb/v8/decor"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
)

type produceOptions struct {
	topic        string
	keySeparator string
	nullToken    string
	headers      []string
	partition    int32
	compression  string
	acks         string
	maxLine      int
	verbose      bool
	file         string
}

// Line size limits, in bytes. The default fits the default max.message.bytes; the maximum fits the default
// socket.request.max.bytes.
const (
	batchBytes     = 1 << 20
	batchOverhead  = 4 << 10 // overhead of a one-record batch, excluding record headers
	defaultMaxLine = batchBytes - batchOverhead
	maxLineLimit   = 96 << 20
)

func newProduce(e *env) *cobra.Command {
	o := produceOptions{}
	cmd := &cobra.Command{
		Use:   "produce TOPIC",
		Short: "Write each line of standard input, or of a file, as a record",
		Example: `  echo hello | stele produce greetings
  stele produce orders --key-separator : < orders.txt
  stele produce orders --header source=import --compression zstd --acks 1 --file big.txt
  printf 'k1:NULL\n' | stele produce orders --key-separator : --null NULL   # a tombstone`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.topic = args[0]
			return e.produce(cmd, o)
		},
	}
	flags := cmd.Flags()
	flags.StringVarP(&o.keySeparator, "key-separator", "k", "",
		"separator between key and value (default: the line is the value, the key is null)")
	flags.StringVar(&o.nullToken, "null", "", "text that represents a null key or value")
	flags.StringArrayVarP(&o.headers, "header", "H", nil, "header name=value for every record; may be repeated")
	flags.Int32VarP(&o.partition, "partition", "p", -1, "partition to write to (-1: chosen by key)")
	flags.StringVarP(&o.compression, "compression", "z", "none", "none, gzip, snappy, lz4 or zstd")
	flags.StringVarP(&o.acks, "acks", "a", "all", "required acknowledgements: all, 1 or 0")
	flags.IntVar(&o.maxLine, "max-line-bytes", defaultMaxLine,
		"longest line accepted; the topic's max.message.bytes must allow it too")
	flags.StringVar(&o.file, "file", "", "read lines from this file instead of standard input")
	flags.BoolVarP(&o.verbose, "verbose", "v", false, "print partition and offset of each record written")
	completeFlag(cmd, "compression", "none", "gzip", "snappy", "lz4", "zstd")
	completeFlag(cmd, "acks", "all", "1", "0")
	return cmd
}

func (o *produceOptions) clientOptions(headers []kgo.RecordHeader) ([]kgo.Opt, error) {
	if o.maxLine < 1 || o.maxLine > maxLineLimit {
		return nil, usagef("--max-line-bytes %d: use 1 to %d", o.maxLine, maxLineLimit)
	}
	if o.partition < -1 {
		return nil, usagef("--partition %d: expected a partition, or -1 to choose by key", o.partition)
	}
	largest := o.maxLine + batchOverhead
	for _, h := range headers {
		largest += len(h.Key) + len(h.Value) + 16
	}
	options := []kgo.Opt{
		kgo.DefaultProduceTopic(o.topic), kgo.AllowAutoTopicCreation(),
		kgo.ProducerBatchMaxBytes(int32(max(batchBytes, min(largest, 100<<20)))),
		kgo.MaxBufferedRecords(100_000), kgo.MaxBufferedBytes(256 << 20), kgo.ProducerLinger(0),
		kgo.MetadataMinAge(50 * time.Millisecond), kgo.RecordDeliveryTimeout(30 * time.Second),
		kgo.UnknownTopicRetries(-1),
	}
	codecs := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
	codec, ok := codecs[o.compression]
	if !ok {
		return nil, usagef("--compression %s: use none, gzip, snappy, lz4 or zstd", o.compression)
	}
	options = append(options, kgo.ProducerBatchCompression(codec))
	switch o.acks {
	case "all", "-1":
		options = append(options, kgo.RequiredAcks(kgo.AllISRAcks()))
	case "1":
		options = append(options, kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite())
	case "0":
		options = append(options, kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite())
	default:
		return nil, usagef("--acks %s: use all, 1 or 0", o.acks)
	}
	if o.partition >= 0 {
		options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	return options, nil
}

func (o *produceOptions) parseHeaders() ([]kgo.RecordHeader, error) {
	var headers []kgo.RecordHeader
	for _, header := range o.headers {
		name, value, ok := strings.Cut(header, "=")
		if !ok {
			return nil, usagef("--header %q: write name=value", header)
		}
		headers = append(headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	return headers, nil
}

// outcome accumulates the results of produce callbacks.
type outcome struct {
	mu      sync.Mutex
	written int64
	lost    int64
	first   error
}

func (o *outcome) add(err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if err == nil {
		o.written++
		return
	}
	o.lost++
	o.first = cmp.Or(o.first, err)
}

func (o *outcome) get() (written, lost int64, first error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.written, o.lost, o.first
}

func (e *env) produce(cmd *cobra.Command, o produceOptions) error {
	headers, err := o.parseHeaders()
	if err != nil {
		return err
	}
	options, err := o.clientOptions(headers)
	if err != nil {
		return err
	}
	in, source := e.in, "standard input"
	if o.file != "" {
		file, err := os.Open(o.file)
		if err != nil {
			return usagef("--file: %w", err)
		}
		defer file.Close()
		in, source = file, o.file
	}
	client, d, err := e.connect(cmd.Flags(), options...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := d.CancelWhenUnreachable(cmd.Context())
	defer cancel()

	var result outcome
	bar, finish := e.progress("produced")
	stopReporting := e.reportStalls(ctx, client, o.topic, func() int64 {
		written, _, _ := result.get()
		return written
	})
	scanner := bufio.NewScanner(in)
	scanner.Buffer(make([]byte, 0, min(64<<10, o.maxLine+1)), o.maxLine+1) // +1 for the newline
	// first invalid line; earlier lines are still written
	var bad error
	for line := int64(1); scanner.Scan(); line++ {
		record := &kgo.Record{Headers: headers, Partition: o.partition}
		if bad = o.fill(record, scanner.Text(), line); bad != nil {
			break
		}
		client.Produce(ctx, record, func(r *kgo.Record, err error) {
			result.add(err)
			bar()
			if err == nil && o.verbose {
				e.printProduced(r, o.acks != "0")
			}
			if err != nil {
				cancel() // stop at the first failure
			}
		})
		if ctx.Err() != nil {
			break
		}
	}
	flushErr := client.Flush(ctx)
	stopReporting()
	finish()
	written, lost, first := result.get()
	if first != nil {
		var protocol *kerr.Error
		if o.partition >= 0 && !errors.As(first, &protocol) && strings.Contains(first.Error(), "partitioning choice") {
			first = fmt.Errorf("there is no partition %d; `stele topic describe %s` lists them", o.partition, o.topic)
		}
		if errors.Is(first, kgo.ErrRecordTimeout) {
			first = fmt.Errorf(
				"%w; `stele topic describe %s` shows partitions without a leader or with too few in sync", first,
				o.topic)
		}
		detail := ""
		if errors.Is(first, kerr.PolicyViolation) {
			// The client library drops the broker's message, and the code alone does not say what to do.
			detail = "a mirrored topic is read-only until it is promoted; `stele mirror status` lists those topics"
		}
		return d.Explain(admin.WrapError(fmt.Sprintf("produce to topic %s: %d records written, %d not", o.topic,
			written, lost), first, detail))
	}
	if err := scanner.Err(); errors.Is(err, bufio.ErrTooLong) {
		bad = fmt.Errorf("a line is longer than %d bytes: raise --max-line-bytes (and the topic's max.message.bytes)",
			o.maxLine)
	} else if err != nil {
		bad = fmt.Errorf("reading %s: %w", source, err)
	}
	if bad != nil {
		return fmt.Errorf("produce to topic %s: %d records written, then: %w", o.topic, written, bad)
	}
	if flushErr != nil {
		return d.Explain(fmt.Errorf("produce to topic %s: interrupted after %d records", o.topic, written))
	}
	if e.output == "json" && o.verbose {
		return nil // already printed per record
	}
	if e.output == "json" {
		return e.json(map[string]any{"topic": o.topic, "records": written})
	}
	fmt.Fprintf(e.err, "%s written to %s\n", humanize.Plural(int(written), "record"), o.topic)
	return nil
}

// printProduced prints a record's partition and, unless acks=0, its offset.
func (e *env) printProduced(r *kgo.Record, responded bool) {
	offset := &r.Offset
	if !responded {
		offset = nil
	}
	if e.output == "json" {
		_ = json.NewEncoder(e.out).Encode(struct {
			Topic     string `json:"topic"`
			Partition int32  `json:"partition"`
			Offset    *int64 `json:"offset"`
		}{r.Topic, r.Partition, offset})
		return
	}
	if offset == nil {
		e.printLine("%s-%d offset -", r.Topic, r.Partition)
		return
	}
	e.printLine("%s-%d offset %d", r.Topic, r.Partition, *offset)
}

// fill turns a line into key and value.
func (o *produceOptions) fill(record *kgo.Record, line string, number int64) error {
	value := line
	if o.keySeparator != "" {
		key, rest, ok := strings.Cut(line, o.keySeparator)
		if !ok {
			return fmt.Errorf("line %d has no key separator %q", number, o.keySeparator)
		}
		if value = rest; o.nullToken == "" || key != o.nullToken {
			record.Key = []byte(key)
		}
	}
	if o.nullToken == "" || value != o.nullToken {
		record.Value = []byte(value)
	}
	return nil
}

// progress displays a counter if standard error is a terminal. step increments it and finish clears it.
func (e *env) progress(what string) (step, finish func()) {
	file, ok := e.err.(*os.File)
	if !ok || !isTerminal(file) {
		return func() {}, func() {}
	}
	container := mpb.New(mpb.WithOutput(file), mpb.WithAutoRefresh(), mpb.WithWidth(40))
	bar := container.New(0, mpb.NopStyle(), mpb.BarRemoveOnComplete(),
		mpb.PrependDecorators(decor.CurrentNoUnit(what+" %d records")),
		mpb.AppendDecorators(decor.AverageSpeed(0, "%.0f/s"), decor.Elapsed(decor.ET_STYLE_GO)))
	return bar.Increment, func() { bar.SetTotal(-1, true); container.Wait() }
}

func isTerminal(file *os.File) bool {
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

const (
	// stuckAfter is the time without progress before a stall is reported. stuckAgain is the minimum time between
	// reports.
	stuckAfter = 3 * time.Second
	stuckAgain = 30 * time.Second
)

// reportStalls prints the cause of produce stalls to standard error until stop is called. progress returns the number
// of records written.
func (e *env) reportStalls(ctx context.Context, client *kgo.Client, topic string, progress func() int64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		last, since, reported := progress(), time.Now(), time.Time{}
		for chans.Sleep(ctx, stuckAfter/6) {
			if n := progress(); n != last || client.BufferedProduceRecords() == 0 {
				last, since = n, time.Now()
				continue
			}
			if time.Since(since) < stuckAfter || time.Since(reported) < stuckAgain {
				continue
			}
			reported = time.Now()
			if why := admin.DiagnoseProduceStall(ctx, client, topic); why != "" && ctx.Err() == nil {
				fmt.Fprintf(e.err, "waiting: %s\n", why)
			}
		}
	}()
	return func() { cancel(); <-done }
}
