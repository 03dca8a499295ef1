package payload

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"
)

// jsonRecord is the JSON form of a record. Its key and its value each have the four fields of a jsonPart.
type jsonRecord struct {
	Topic       string `json:"topic"`
	Partition   *int32 `json:"partition"`
	Offset      int64  `json:"offset"`
	LeaderEpoch int32  `json:"leaderEpoch"`
	Timestamp   *int64 `json:"timestamp"`

	Key       json.RawMessage `json:"key,omitempty"`
	KeyBase64 []byte          `json:"keyBase64,omitzero"`
	KeySchema *schemaNote     `json:"keySchema,omitempty"`
	KeyError  string          `json:"keyError,omitempty"`

	Value       json.RawMessage `json:"value,omitempty"`
	ValueBase64 []byte          `json:"valueBase64,omitzero"`
	ValueSchema *schemaNote     `json:"valueSchema,omitempty"`
	ValueError  string          `json:"valueError,omitempty"`

	Headers []jsonHeader `json:"headers,omitempty"`
}

type jsonHeader struct {
	Key         json.RawMessage `json:"key,omitempty"`
	KeyBase64   []byte          `json:"keyBase64,omitzero"`
	Value       json.RawMessage `json:"value,omitempty"`
	ValueBase64 []byte          `json:"valueBase64,omitzero"`
}

// jsonPart is a key or value in one of three forms:
//   - null or text has only shown;
//   - other bytes have only raw, and reason if their schema did not decode them;
//   - decoded data has shown, raw and schema. Encoding shown again need not give the same bytes, so raw is kept.
type jsonPart struct {
	shown  json.RawMessage
	raw    []byte
	schema *schemaNote
	reason string
}

// schemaNote marks a key or value as decoded.
type schemaNote struct {
	Format string `json:"format"`
	ID     int    `json:"id,omitempty"`
	// Checksum covers the bytes and their decoded form. It tells whether either was edited, without the schema.
	Checksum string `json:"checksum"`
}

// checksum does not change if a tool such as jq sorts the fields of text, or writes 1.50 as 1.5.
func checksum(raw, text []byte) string {
	value, _ := parseJSON(text) // the text is valid
	sum := sha256.Sum256(append(appendCanonical(nil, value), raw...))
	return hex.EncodeToString(sum[:8])
}

// WriteRecord writes r as one line of JSON, from which ParseRecord restores its key, value, headers, timestamp and
// partition exactly. It fails only if w does.
func (d *Decoder) WriteRecord(ctx context.Context, w io.Writer, r *kgo.Record) error {
	key, value := d.showPart(ctx, Key, r.Key, r), d.showPart(ctx, Value, r.Value, r)
	record := jsonRecord{
		Topic: r.Topic, Partition: &r.Partition, Offset: r.Offset, LeaderEpoch: r.LeaderEpoch,
		Timestamp: new(r.Timestamp.UnixMilli()),

		Key: key.shown, KeyBase64: key.raw, KeySchema: key.schema, KeyError: key.reason,
		Value: value.shown, ValueBase64: value.raw, ValueSchema: value.schema, ValueError: value.reason,
	}
	for _, h := range r.Headers {
		key, value := showPlain([]byte(h.Key)), showPlain(h.Value)
		record.Headers = append(record.Headers, jsonHeader{key.shown, key.raw, value.shown, value.raw})
	}
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	return encoder.Encode(record)
}

func (d *Decoder) showPart(ctx context.Context, part Part, data []byte, of *kgo.Record) jsonPart {
	decoded, err := d.JSON(ctx, part, data, part.SchemaHeaderOf(of))
	if errors.Is(err, ErrNoSchema) {
		return showPlain(data)
	}
	if err != nil {
		return jsonPart{raw: data, reason: err.Error()}
	}
	note := &schemaNote{Format: decoded.Format, ID: decoded.SchemaID, Checksum: checksum(data, decoded.JSON)}
	return jsonPart{shown: decoded.JSON, raw: data, schema: note}
}

func showPlain(data []byte) jsonPart {
	switch {
	case data == nil:
		return jsonPart{shown: json.RawMessage("null")}
	case utf8.Valid(data):
		return jsonPart{shown: appendString(make([]byte, 0, 2*len(data)), data)}
	}
	return jsonPart{raw: data}
}

// maxTimestamp, in the year 2262, is the last that franz-go writes correctly: it converts through nanoseconds.
const maxTimestamp = math.MaxInt64 / int64(time.Millisecond)

// ParseRecord reads a line of WriteRecord, which may have been edited. Only the value is required. The record has no
// topic; its partition is -1 and its timestamp is zero unless the line has them.
//
// A decoded key or value keeps its original bytes if it is unchanged, and is otherwise encoded with its original
// schema. If d.Schemas has a different schema for the part, that schema encodes it in both cases.
func (d *Decoder) ParseRecord(ctx context.Context, line []byte) (*kgo.Record, error) {
	in, err := unmarshalRecord(line)
	if err != nil {
		return nil, err
	}
	r := &kgo.Record{Partition: -1}
	if in.Partition != nil {
		r.Partition = *in.Partition
	}
	if in.Timestamp != nil {
		if *in.Timestamp > maxTimestamp || *in.Timestamp < -maxTimestamp {
			return nil, fmt.Errorf("timestamp: expected milliseconds since 1970, before the year 2262, not %d; "+
				"remove the field to use the present time", *in.Timestamp)
		}
		r.Timestamp = time.UnixMilli(*in.Timestamp)
	}
	for i, h := range in.Headers {
		key, err := parsePlain(Key, jsonPart{shown: h.Key, raw: h.KeyBase64})
		if err == nil && key == nil {
			err = errMissingField
		}
		if err != nil {
			return nil, fmt.Errorf("headers[%d].key: %w", i, err)
		}
		value, err := parsePlain(Value, jsonPart{shown: h.Value, raw: h.ValueBase64})
		if err != nil {
			return nil, fmt.Errorf("headers[%d].value: %w", i, err)
		}
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: string(key), Value: value})
	}
	r.Key, err = d.parsePart(ctx, Key, jsonPart{shown: in.Key, raw: in.KeyBase64, schema: in.KeySchema}, r)
	if err != nil {
		return nil, fmt.Errorf("key: %w", err)
	}
	r.Value, err = d.parsePart(ctx, Value, jsonPart{shown: in.Value, raw: in.ValueBase64, schema: in.ValueSchema}, r)
	if err != nil {
		return nil, fmt.Errorf("value: %w", err)
	}
	return r, nil
}

func unmarshalRecord(line []byte) (in jsonRecord, err error) {
	const form = `each line must be one object such as {"key":"k","value":"v"}, as jq -c prints it`
	if line, err = compactJSON(line); err != nil {
		return in, fmt.Errorf("%w; %s", err, form)
	}
	decoder := json.NewDecoder(bytes.NewReader(line))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&in)
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return in, fmt.Errorf("field .%s: unexpected %s; %s", mismatch.Field, mismatch.Value, form)
	}
	if err != nil {
		return in, fmt.Errorf("%s; %s", strings.TrimPrefix(err.Error(), "json: "), form)
	}
	// A tombstone deletes its key from a compacted topic, so it must not result from a field that was forgotten.
	if in.Value == nil && in.ValueBase64 == nil {
		return in, errors.New(`value: it is missing; for a tombstone, write "value":null`)
	}
	return in, nil
}

func (p jsonPart) isNull() bool { return string(p.shown) == "null" }

// parsePlain returns the bytes of a part that has no schema.
func parsePlain(part Part, p jsonPart) ([]byte, error) {
	if p.shown == nil {
		return p.raw, nil
	}
	if p.raw != nil {
		return nil, fmt.Errorf("the line has both %[1]s and %[1]sBase64; remove the field that should not be written", part)
	}
	if p.isNull() {
		return nil, nil
	}
	var text string
	if json.Unmarshal(p.shown, &text) != nil {
		// This may be decoded data that has lost its other fields. Its consumers could not read it as plain JSON.
		return nil, errors.New("expected a string or null, since it has no schema; jq's tojson makes a string of JSON")
	}
	return []byte(text), nil
}

// parsePart returns the bytes of a key or value. The record of must have its headers.
func (d *Decoder) parsePart(ctx context.Context, part Part, p jsonPart, of *kgo.Record) ([]byte, error) {
	chosen := d.Schemas[part]
	switch {
	case p.schema != nil && p.shown == nil:
		return nil, fmt.Errorf("it was removed; set it to null, or remove %sSchema too to write the original bytes", part)
	case p.schema != nil && p.raw != nil:
		return d.parseDecoded(ctx, part, p, part.SchemaHeaderOf(of))
	case p.shown == nil || p.raw != nil || p.isNull():
		return parsePlain(part, p)
	case chosen != nil:
		return chosen.Encode(ctx, p.shown)
	case p.schema != nil:
		return nil, fmt.Errorf("%[1]sBase64 was removed; keep that field, or name a schema with --%[1]s-schema", part)
	}
	return parsePlain(part, p)
}

// parseDecoded returns the bytes of a part that has all the fields that WriteRecord gives to decoded data.
func (d *Decoder) parseDecoded(ctx context.Context, part Part, p jsonPart, header []byte) ([]byte, error) {
	chosen := d.Schemas[part]
	edited := checksum(p.raw, p.shown) != p.schema.Checksum
	if !edited && chosen == nil {
		return p.raw, nil
	}
	if edited && p.isNull() {
		return nil, nil
	}
	original, err := d.JSON(ctx, part, p.raw, header)
	// In the registry of another cluster, the same ID can belong to another schema.
	sameSchema := err == nil && checksum(p.raw, original.JSON) == p.schema.Checksum
	switch {
	case sameSchema && edited:
		return original.encodeEdit(ctx, part, p)
	case sameSchema:
		return p.raw, nil
	case chosen != nil:
		return chosen.Encode(ctx, p.shown)
	case errors.Is(err, ErrNoSchema):
		return nil, fmt.Errorf("it was edited, and encoding it needs its schema; add --schema-registry or --%s-schema", part)
	case err != nil:
		return nil, fmt.Errorf("it was edited, and the original was %w", err)
	}
	return nil, fmt.Errorf("%[1]sBase64 was edited, or schema %[2]d is a different schema in this registry; "+
		"edit only %[1]s, or name a schema with --%[1]s-schema", part, original.SchemaID)
}

// encodeEdit encodes an edited form of d, unless that would change more than the user has meant to.
func (d Decoded) encodeEdit(ctx context.Context, part Part, p jsonPart) ([]byte, error) {
	before, _ := parseJSON(d.JSON) // both texts are valid
	after, _ := parseJSON(p.shown)
	err := findRounding(before, after)
	body := p.raw[len(d.schema.header):]
	if message, isProtobuf := d.schema.codec.(protobufCodec); isProtobuf && !message.showsAll(body, d.JSON) {
		err = errors.New("the original has data that its schema does not describe, which the edit would drop")
	}
	if err != nil {
		return nil, fmt.Errorf("%[1]w; to write it anyway, remove %[2]sBase64 and add --%[2]s-schema", err, part)
	}
	return d.schema.Encode(ctx, p.shown)
}

// findRounding returns an error if a number has changed by no more than the rounding to a 64-bit float. jq 1.6 does that
// to 9007199254740993 even in a field that its program does not mention.
func findRounding(before, after any) error {
	switch before := before.(type) {
	case map[string]any:
		object, _ := after.(map[string]any)
		for _, name := range sortedNames(before) {
			if err := findRounding(before[name], object[name]); err != nil {
				return inField(name, err)
			}
		}
	case []any:
		items, _ := after.([]any)
		for i := range min(len(before), len(items)) {
			if err := findRounding(before[i], items[i]); err != nil {
				return inItem(i, err)
			}
		}
	case json.Number:
		number, isNumber := after.(json.Number)
		oldFloat, _ := before.Float64() // infinite if it is out of range
		newFloat, _ := number.Float64()
		// Some tools write the float 0.1 as 0.10000000000000001, which loses nothing.
		fitsFloat := canonicalNumber(before) == canonicalNumber(json.Number(fmt.Sprint(oldFloat)))
		if isNumber && !fitsFloat && oldFloat == newFloat && canonicalNumber(before) != canonicalNumber(number) {
			return fmt.Errorf("%s has become %s, probably because a tool such as jq 1.6 rounded it", before, number)
		}
	}
	return nil
}
