// Package records has the commands that read and write records: `stele produce`, `consume`, `find` and `redrive`.
package records

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/linewriter"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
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

	format        string
	keepPartition bool
	schemas       *SchemaFlags
}

// Line size limits, in bytes. The default fits the default max.message.bytes; the maximum fits the default
// socket.request.max.bytes.
const (
	batchBytes     = 1 << 20
	batchOverhead  = 4 << 10 // overhead of a one-record batch, excluding record headers
	defaultMaxLine = batchBytes - batchOverhead
	maxLineLimit   = 96 << 20
)

const (
	// deliveryTimeout is how long a record is retried. It outlasts the election after a broker has been killed.
	deliveryTimeout = 30 * time.Second
	// deliveryGrace is how long the records in flight may take after a failure or an interrupt.
	deliveryGrace = 5 * time.Second
	// bufferBytes is little enough to be written within deliveryGrace.
	bufferBytes = 32 << 20
)

// NewProduceCommand returns `stele produce`.
func NewProduceCommand(e *command.Env) *cobra.Command {
	o := produceOptions{}
	cmd := &cobra.Command{
		Use:   "produce TOPIC",
		Short: "Write each line of standard input, or of a file, as a record",
		Long: `Write each line of standard input, or of a file, as a record.

--format json reads what "consume --format json" prints, and keeps the key, value, headers
and timestamp exactly. A decoded key or value that you have edited is encoded again with
its schema. The key chooses the partition, unless you add --keep-partition or --partition.

--value-schema and --key-schema encode JSON as Avro, Protobuf or validated JSON. They take:
  latest                  the newest schema of the registry's subject TOPIC-value or TOPIC-key
  subject:NAME[@VERSION]  a schema of another subject
  id:ID                   a schema by its ID
  FILE                    a .avsc, .proto or .json file; the records then carry no schema ID

A record is retried for 30 seconds, for example while a broker fails over. After a failure
or an interrupt, the error lists the lines that were written, those that were not, and
those for which that is unknown.`,
		Example: `  echo hello | stele produce greetings
  stele produce orders --key-separator : < orders.txt
  stele produce orders --header source=import --compression zstd --acks 1 --file big.txt
  printf 'k1:NULL\n' | stele produce orders --key-separator : --null NULL   # a tombstone
  stele consume dead --stop-at-end --format json | stele produce orders --format json
  echo '{"id":7,"total":12.34}' | stele produce orders --value-schema latest`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.topic = args[0]
			o.schemas.topic = o.topic
			return produce(e, cmd, o)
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
		"longest line, or with --format json largest record; the topic's max.message.bytes must allow it too")
	flags.StringVar(&o.file, "file", "", "read lines from this file instead of standard input")
	flags.BoolVarP(&o.verbose, "verbose", "v", false, "print partition and offset of each record written")
	flags.StringVar(&o.format, "format", "text", "form of a line: text, or json as consume prints it")
	flags.BoolVar(&o.keepPartition, "keep-partition", false, "with --format json: write to the partition in each line")
	o.schemas = newSchemaFlags(cmd, "encode %ss with this schema: latest, subject:NAME, id:ID or a file")
	command.CompleteFlag(cmd, "format", "text", "json")
	command.CompleteFlag(cmd, "compression", "none", "gzip", "snappy", "lz4", "zstd")
	command.CompleteFlag(cmd, "acks", "all", "1", "0")
	return cmd
}

// checkFormat rejects the flags that would have no effect with the chosen --format.
func (o *produceOptions) checkFormat(hasKeySchema bool) error {
	switch {
	case o.format != "text" && o.format != "json":
		return command.Usagef("--format %s: use text or json", o.format)
	case o.format == "json" && (o.keySeparator != "" || o.nullToken != ""):
		return command.Usagef("--key-separator and --null cannot be combined with --format json, " +
			"whose lines have fields for that")
	case o.format == "text" && o.keepPartition:
		return command.Usagef("--keep-partition needs --format json")
	case o.format == "text" && hasKeySchema && o.keySeparator == "":
		return command.Usagef("--key-schema needs --key-separator or --format json")
	case o.keepPartition && o.partition >= 0:
		return command.Usagef("--keep-partition and --partition cannot be combined")
	}
	return nil
}

func (o *produceOptions) clientOptions(headers []kgo.RecordHeader) ([]kgo.Opt, error) {
	if o.maxLine < 1 || o.maxLine > maxLineLimit {
		return nil, command.Usagef("--max-line-bytes %d: use 1 to %d", o.maxLine, maxLineLimit)
	}
	if o.partition < -1 {
		return nil, command.Usagef("--partition %d: expected a partition, or -1 to choose by key", o.partition)
	}
	largest := o.maxLine + batchOverhead
	for _, h := range headers {
		largest += len(h.Key) + len(h.Value) + 16
	}
	options := []kgo.Opt{
		kgo.DefaultProduceTopic(o.topic), kgo.AllowAutoTopicCreation(),
		kgo.ProducerBatchMaxBytes(int32(max(batchBytes, min(largest, 100<<20)))),
		kgo.MaxBufferedBytes(max(bufferBytes, largest)), kgo.ProducerLinger(0), kgo.MetadataMinAge(50 * time.Millisecond),
		kgo.UnknownTopicRetries(-1), applicationSoftware(),
	}
	codecs := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
	codec, ok := codecs[o.compression]
	if !ok {
		return nil, command.Usagef("--compression %s: use none, gzip, snappy, lz4 or zstd", o.compression)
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
		return nil, command.Usagef("--acks %s: use all, 1 or 0", o.acks)
	}
	if o.partition >= 0 || o.keepPartition {
		options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	return options, nil
}

func (o *produceOptions) parseHeaders() ([]kgo.RecordHeader, error) {
	var headers []kgo.RecordHeader
	for _, header := range o.headers {
		name, value, ok := strings.Cut(header, "=")
		if !ok {
			return nil, command.Usagef("--header %q: write name=value", header)
		}
		headers = append(headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	return headers, nil
}

func produce(e *command.Env, cmd *cobra.Command, o produceOptions) error {
	if err := o.checkFormat(cmd.Flags().Changed("key-schema")); err != nil {
		return err
	}
	headers, err := o.parseHeaders()
	if err != nil {
		return err
	}
	options, err := o.clientOptions(headers)
	if err != nil {
		return err
	}
	in := e.In
	if o.file != "" {
		file, err := os.Open(o.file)
		if err != nil {
			return command.Usagef("--file: %w", err)
		}
		defer file.Close()
		in = file
	}
	decoder, err := NewDecoder(e, cmd, o.schemas)
	if err != nil {
		return err
	}
	reader := &recordReader{o: &o, lines: o.scanLines(in), decoder: decoder, headers: headers}
	written, err := writeLines(e, cmd, reader, options)
	if err != nil {
		return err
	}
	if e.Output == "json" && o.verbose {
		return nil // already printed per record
	}
	if e.Output == "json" {
		return e.JSON(map[string]any{"topic": o.topic, "records": written})
	}
	fmt.Fprintf(e.Err, "%s written to %s\n", humanize.Plural(int(written), "record"), o.topic)
	return nil
}

// writeLines writes the whole input and returns the number of records, or an error that accounts for each line.
func writeLines(e *command.Env, cmd *cobra.Command, reader *recordReader, options []kgo.Opt) (int64, error) {
	o := reader.o
	writer := &linewriter.Writer{Timeout: deliveryTimeout, Grace: deliveryGrace}
	client, d, err := e.Connect(cmd.Flags(), append(options, writer.ClientOptions()...)...)
	if err != nil {
		return 0, err
	}
	ctx, cancel := command.CancelWhenAllUnreachable(cmd.Context(), client, d)
	defer cancel()

	var written atomic.Int64
	status := newStatusLine(e.Err)
	writer.OnWritten = func(r *kgo.Record) {
		sent := written.Add(1)
		if o.verbose {
			release := status.hide()
			printProduced(e, r, o.acks != "0")
			release()
		}
		// The input may never end, and its progress would fill a log.
		if status.inTerminal {
			status.showSent(int(sent))
		}
	}
	stopReporting := reportStalls(ctx, e.Settings, status, client, o.topic, written.Load)
	report, err := writer.Run(ctx, client, func() (*kgo.Record, error) { return reader.next(ctx) })
	stopReporting()
	status.clear()
	if err != nil {
		return 0, reportIncomplete(e, o.topic, report, o.explainFailure(cmd.Context(), d, err))
	}
	return written.Load(), nil
}

// printProduced prints a record's partition and, unless acks=0, its offset.
func printProduced(e *command.Env, r *kgo.Record, responded bool) {
	offset := &r.Offset
	if !responded {
		offset = nil
	}
	if e.Output == "json" {
		_ = json.NewEncoder(e.Out).Encode(struct {
			Topic     string `json:"topic"`
			Partition int32  `json:"partition"`
			Offset    *int64 `json:"offset"`
		}{r.Topic, r.Partition, offset})
		return
	}
	if offset == nil {
		e.PrintLine("%s-%d offset -", r.Topic, r.Partition)
		return
	}
	e.PrintLine("%s-%d offset %d", r.Topic, r.Partition, *offset)
}

const (
	// stuckAfter is the time without progress before a stall is reported. stuckAgain is the minimum time between
	// reports.
	stuckAfter = 3 * time.Second
	stuckAgain = 30 * time.Second
)

// reportStalls prints the cause of produce stalls to notes until stop is called. progress returns the number
// of records written.
func reportStalls(
	ctx context.Context, s *command.ClientSettings, notes io.Writer, client *kgo.Client, topic string,
	progress func() int64,
) (stop func()) {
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
			s.NoteCause(ctx, notes, func(ctx context.Context, observer *kgo.Client) string {
				return records.DiagnoseProduceStall(ctx, observer, topic)
			})
		}
	}()
	return func() { cancel(); <-done }
}
