package records

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// RecordPrinter compiles --format into a function that prints one record, for one goroutine at a time. It
// decodes keys and values that have a schema. If that fails, text output has the bytes, and notes gets the reason.
func RecordPrinter(
	ctx context.Context, e *command.Env, format string, decoder *payload.Decoder, notes io.Writer,
) (func(io.Writer, *kgo.Record) error, error) {
	if format == "json" || e.Output == "json" {
		return func(w io.Writer, r *kgo.Record) error { return decoder.WriteRecord(ctx, w, r) }, nil
	}
	parts := &partDecoder{decoder: decoder, notes: notes}
	type piece func(*strings.Builder, *kgo.Record)
	var pieces []piece
	literal := func(text string) {
		pieces = append(pieces, func(b *strings.Builder, _ *kgo.Record) { b.WriteString(text) })
	}
	fields := map[byte]piece{
		'k': func(b *strings.Builder, r *kgo.Record) { writeBytes(b, parts.text(ctx, r, payload.Key, r.Key)) },
		'v': func(b *strings.Builder, r *kgo.Record) { writeBytes(b, parts.text(ctx, r, payload.Value, r.Value)) },
		't': func(b *strings.Builder, r *kgo.Record) { b.WriteString(r.Topic) },
		'p': func(b *strings.Builder, r *kgo.Record) { fmt.Fprint(b, r.Partition) },
		'o': func(b *strings.Builder, r *kgo.Record) { fmt.Fprint(b, r.Offset) },
		'e': func(b *strings.Builder, r *kgo.Record) { b.WriteString(humanize.Number(int64(r.LeaderEpoch))) },
		'T': func(b *strings.Builder, r *kgo.Record) { b.WriteString(r.Timestamp.UTC().Format(time.RFC3339Nano)) },
		'h': func(b *strings.Builder, r *kgo.Record) {
			for i, h := range r.Headers {
				if i > 0 {
					b.WriteByte(',')
				}
				b.WriteString(h.Key + "=")
				writeBytes(b, h.Value)
			}
		},
		'%': func(b *strings.Builder, _ *kgo.Record) { b.WriteByte('%') },
	}
	for i := 0; i < len(format); i++ {
		switch {
		case format[i] == '%' && i+1 == len(format):
			return nil, command.Usagef("--format %q: a %% at the end: write %%%% for a percent sign", format)
		case format[i] == '%':
			i++
			field, ok := fields[format[i]]
			if !ok {
				return nil, command.Usagef("--format %q: %%%c is not a field; use %%k %%v %%h %%t %%p %%o %%e %%T %%%%",
					format, format[i])
			}
			pieces = append(pieces, field)
		case format[i] == '\\' && i+1 < len(format) && strings.IndexByte("nt", format[i+1]) >= 0:
			i++
			literal(map[byte]string{'n': "\n", 't': "\t"}[format[i]])
		default:
			literal(format[i : i+1])
		}
	}
	return func(w io.Writer, r *kgo.Record) error {
		var b strings.Builder
		for _, p := range pieces {
			p(&b, r)
		}
		b.WriteByte('\n')
		_, err := io.WriteString(w, b.String())
		return err
	}, nil
}

func writeBytes(b *strings.Builder, data []byte) {
	if data == nil {
		b.WriteString("null")
		return
	}
	b.Write(data)
}

// maxDecodeNotes limits the notes about records that cannot be decoded: while the registry is down, that is all of them.
const maxDecodeNotes = 10

// partDecoder decodes keys and values for text output.
type partDecoder struct {
	decoder  *payload.Decoder
	notes    io.Writer
	failures int
}

// text returns the key or value of r as JSON if its schema decodes it, and otherwise unchanged.
func (p *partDecoder) text(ctx context.Context, r *kgo.Record, part payload.Part, data []byte) []byte {
	decoded, err := p.decoder.JSON(ctx, part, data, part.SchemaHeaderOf(r))
	if err == nil {
		return decoded.JSON
	}
	if errors.Is(err, payload.ErrNoSchema) {
		return data
	}
	p.failures++
	if p.failures <= maxDecodeNotes {
		fmt.Fprintf(p.notes, "note: the %s of %s-%d at offset %d is printed as bytes: %s\n", part, r.Topic, r.Partition,
			r.Offset, payload.Printable(err.Error()))
	} else if p.failures == maxDecodeNotes+1 {
		fmt.Fprintln(p.notes, "note: more records are printed as bytes; --format json gives the reason for each")
	}
	return data
}

// warnOfLoss wraps a printer of values. It warns at the first record that produce could not restore from that output.
func warnOfLoss(print func(io.Writer, *kgo.Record) error, notes io.Writer) func(io.Writer, *kgo.Record) error {
	warned := false
	return func(w io.Writer, r *kgo.Record) error {
		if warned {
			return print(w, r)
		}
		if lost := lostInText(r); lost != "" {
			warned = true
			fmt.Fprintf(notes, "warning: %s-%d at offset %d has %s, which this output does not preserve; that matters only if you "+
				"copy records: then give --format json to both consume and produce; --format %%v turns this warning off\n",
				r.Topic, r.Partition, r.Offset, lost)
		}
		return print(w, r)
	}
}

// lostInText names something in r that a line with only its value cannot represent, or returns "".
func lostInText(r *kgo.Record) string {
	switch {
	case r.Value == nil:
		return "a null value"
	case !payload.IsText(r.Value):
		return "a binary value"
	case bytes.ContainsRune(r.Value, '\n') || bytes.HasSuffix(r.Value, []byte("\r")):
		return "a line break in its value"
	case len(r.Headers) > 0:
		return "headers"
	case r.Key != nil:
		return "a key"
	}
	return ""
}
