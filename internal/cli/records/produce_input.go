package records

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/linewriter"
	"github.com/stelelog/stele/internal/admin/payload"
)

// maxJSONLine limits a line of --format json. Escapes and base64 make such a line several times as long as its record.
const maxJSONLine = 8 * maxLineLimit

// recordReader turns the lines of produce's input into records.
type recordReader struct {
	o       *produceOptions
	lines   *bufio.Scanner
	decoder *payload.Decoder
	headers []kgo.RecordHeader // of --header
}

func (o *produceOptions) scanLines(in io.Reader) *bufio.Scanner {
	limit := o.maxLine + 1 // with the newline
	if o.format == "json" {
		limit = maxJSONLine
	}
	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 0, min(64<<10, limit)), limit)
	return lines
}

// next returns the record of the next line, or io.EOF.
func (r *recordReader) next(ctx context.Context) (record *kgo.Record, err error) {
	more := r.lines.Scan()
	// After a failed read, Scan still returns the incomplete last line.
	switch err := r.lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return nil, r.tooLong("the line")
	case err != nil:
		return nil, fmt.Errorf("reading the input: %w", err)
	case !more:
		return nil, io.EOF
	}
	if r.o.format == "json" {
		record, err = r.decoder.ParseRecord(ctx, r.lines.Bytes())
	} else {
		record, err = r.parseText(ctx, r.lines.Bytes())
	}
	if err != nil {
		return nil, err
	}
	if linewriter.RecordSize(record) > r.o.maxLine {
		return nil, r.tooLong("the record")
	}
	if !r.o.keepPartition {
		record.Partition = r.o.partition
	} else if record.Partition < 0 {
		return nil, errors.New("partition: it is missing or negative, and --keep-partition needs it")
	}
	record.Headers = append(record.Headers, r.headers...)
	return record, nil
}

func (r *recordReader) tooLong(what string) error {
	return fmt.Errorf("%s is longer than %d bytes: raise --max-line-bytes (and the topic's max.message.bytes)", what,
		r.o.maxLine)
}

func (r *recordReader) parseText(ctx context.Context, line []byte) (record *kgo.Record, err error) {
	record = &kgo.Record{}
	if r.o.keySeparator != "" {
		key, value, ok := bytes.Cut(line, []byte(r.o.keySeparator))
		if !ok {
			return nil, fmt.Errorf("it has no key separator %q", r.o.keySeparator)
		}
		record.Key, err = r.encode(ctx, payload.Key, key)
		if err != nil {
			return nil, err
		}
		line = value
	}
	record.Value, err = r.encode(ctx, payload.Value, line)
	return record, err
}

func (r *recordReader) encode(ctx context.Context, part payload.Part, text []byte) ([]byte, error) {
	if r.o.nullToken != "" && string(text) == r.o.nullToken {
		return nil, nil
	}
	schema := r.decoder.Schemas[part]
	if schema == nil {
		return bytes.Clone(text), nil // the scanner reuses its buffer
	}
	data, err := schema.Encode(ctx, text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", part, err)
	}
	return data, nil
}
