package payload

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// The formats of schemas.
const (
	formatAvro     = "Avro"
	formatProtobuf = "Protobuf"
	formatJSON     = "JSON"
)

// limits bound the work that a record or a schema can cause. Sizes are in bytes.
type limits struct {
	input, output int // of one conversion
	depth         int // of nested values
	// anyBytes limits the bytes that are parsed again for the google.protobuf.Any fields of one record.
	anyBytes int
	// protobufName limits identifiers, which the output repeats for each value.
	protobufName int
	// schemaBytes limits one response of the registry, and a schema together with its references.
	schemaBytes, references int
	// cachedSchemas and cachedBytes limit the cache; the bytes are those of the sources.
	cachedSchemas, cachedBytes int
	// lookups limits the schemas that one Decoder requests, because any record can start like a schema ID. 0 is no limit.
	lookups int32
	// timeout applies to the lookup of a schema, and to the encoding of one value.
	timeout time.Duration
	// oneAtATime, if set, is held during a conversion, so that concurrent requests do not multiply its memory. A leaf.
	oneAtATime *sync.Mutex
}

// brokerLimits protect a broker from the users of its console.
func brokerLimits() *limits {
	return &limits{
		input: MaxDecoded, output: 4 * MaxDecoded, depth: maxDepth, protobufName: 128,
		schemaBytes: 256 << 10, references: 32, cachedSchemas: 256, cachedBytes: 2 << 20,
		lookups: 16, timeout: 2 * time.Second, oneAtATime: new(sync.Mutex),
	}
}

// commandLimits are beyond any real record or schema, and only keep a command from running away.
func commandLimits() *limits {
	return &limits{
		input: 128 << 20, output: 128 << 20, depth: 1000, anyBytes: 256 << 20, protobufName: 4096,
		schemaBytes: 16 << 20, references: 1000, cachedSchemas: 10_000, cachedBytes: 64 << 20,
		timeout: 15 * time.Second,
	}
}

// check returns an error if a conversion has written too many bytes, or is nested too deeply.
func (l *limits) check(written, depth int) error {
	if written > l.output {
		return fmt.Errorf("the result has more than %d bytes", l.output)
	}
	if depth > l.depth {
		return fmt.Errorf("the value is nested more than %d levels deep", l.depth)
	}
	return nil
}

// convert runs a conversion within the limits on its input and output.
func (l *limits) convert(input []byte, conversion func([]byte) ([]byte, error)) ([]byte, error) {
	if len(input) > l.input {
		return nil, fmt.Errorf("it has more than %d bytes", l.input)
	}
	if l.oneAtATime != nil {
		l.oneAtATime.Lock()
		defer l.oneAtATime.Unlock()
	}
	output, err := recovering(func() ([]byte, error) { return conversion(input) })
	if err != nil {
		return nil, err
	}
	return output, l.check(len(output), 0)
}

// recovering turns a panic of a library into an error: it would otherwise stop the broker.
func recovering[T any](f func() (T, error)) (result T, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("internal error: %v", cause)
		}
	}()
	return f()
}

// codec converts between one type's data, without the registry's header, and compact JSON. It is safe for concurrent use.
type codec interface {
	toJSON(data []byte) ([]byte, error)
	fromJSON(ctx context.Context, text []byte) ([]byte, error)
}

// Schema encodes keys or values of one type. It is immutable, and safe for concurrent use.
type Schema struct {
	format string
	name   string // for errors: "schema 7", or the path of a file
	id     int    // in the registry, or 0
	header []byte // precedes the data; empty if id is 0
	codec  codec
	limits *limits
}

// headerSize is that of the zero byte and the schema ID. In Protobuf, the index of the message type follows.
const headerSize = 5

// HasSchemaHeader reports whether data starts like the registry's wire format: a zero byte and a positive schema ID.
// IDs above 2^24 are not accepted, and neither is 0, because small binary integers would match.
func HasSchemaHeader(data []byte) bool {
	return len(data) >= headerSize && data[0] == 0 && data[1] == 0 && schemaID(data) > 0
}

func schemaID(data []byte) int { return int(binary.BigEndian.Uint32(data[1:])) }

// LoadSchema compiles a local file, whose name must end in .avsc, .proto or .json. Data that it encodes has no schema
// ID. message names a Protobuf message type, and may be empty if the file has only one. Protobuf imports and JSON
// Schema references are searched in importPaths, and then in the file's directory.
func LoadSchema(ctx context.Context, path, message string, importPaths []string) (*Schema, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	root := source{filepath.Base(path), string(text)}
	dirs := append(slices.Clone(importPaths), filepath.Dir(path))
	open := func(name string) (string, error) {
		for _, dir := range dirs {
			if text, err := os.ReadFile(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
				return string(text), err
			}
		}
		return "", fmt.Errorf("%s is in none of the directories %q", name, dirs)
	}
	s := Schema{name: path, limits: commandLimits()}
	switch filepath.Ext(path) {
	case ".avsc":
		s.format = formatAvro
		s.codec, err = compileAvro([]source{root}, s.limits)
	case ".proto":
		s.format = formatProtobuf
		s.codec, err = compileProtobuf(ctx, root, open, s.limits)
	case ".json":
		s.format = formatJSON
		s.codec = newJSONCodec(root, open, s.limits)
	default:
		err = errors.New("the name must end in .avsc for Avro, .proto for Protobuf, or .json for JSON Schema")
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return s.forMessage(message)
}

// source is the text of a schema, with the name under which others refer to it.
type source struct{ name, text string }

// opener returns the text of a schema to which another refers.
type opener func(name string) (string, error)

// forMessage returns a copy of s that encodes the named Protobuf message type, or the schema's only type.
func (s Schema) forMessage(name string) (*Schema, error) {
	var index []byte
	if file, isProtobuf := s.codec.(protobufCodec); isProtobuf {
		message, err := file.named(name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.name, err)
		}
		s.codec, index = message, message.index()
	} else if name != "" {
		return nil, fmt.Errorf("%s is %s, and only Protobuf has message types", s.name, s.format)
	}
	if s.id != 0 {
		s.header = append(binary.BigEndian.AppendUint32([]byte{0}, uint32(s.id)), index...)
	}
	return &s, nil
}

// decodeWithHeader decodes data in the registry's wire format, as the message type that its header names.
func (s Schema) decodeWithHeader(data []byte) (decoded Decoded, err error) {
	body := data[headerSize:]
	if file, isProtobuf := s.codec.(protobufCodec); isProtobuf {
		s.codec, body, err = file.indexed(body)
		if err != nil {
			return Decoded{}, err
		}
	}
	s.id, s.header = schemaID(data), data[:len(data)-len(body)]
	return s.decode(data)
}

// decode is the reverse of Encode. The schema of a local file also decodes data that starts with any schema ID.
func (s *Schema) decode(data []byte) (Decoded, error) {
	body, matches := bytes.CutPrefix(data, s.header)
	if !matches {
		return Decoded{}, errors.New("the data was written with another schema")
	}
	text, err := s.limits.convert(body, s.codec.toJSON)
	// The header is tried second, because Avro data without a header can start with two zeros as well.
	if err != nil && s.id == 0 && HasSchemaHeader(data) && !slices.Contains(NumberTypes, s.format) {
		return s.decodeWithHeader(data)
	}
	if err != nil {
		return Decoded{}, err
	}
	return Decoded{JSON: text, Format: s.format, SchemaID: s.id, schema: s, body: body}, nil
}

// Encode converts one JSON value to the schema's format. The result is never nil, and starts with the schema's ID if
// the schema is from a registry. If the value does not fit, the error names the field.
func (s *Schema) Encode(ctx context.Context, text []byte) ([]byte, error) {
	body, err := s.limits.convert(text, func(text []byte) ([]byte, error) {
		text, err := compactJSON(text)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeoutCause(ctx, s.limits.timeout, errTooSlow)
		defer cancel()
		return s.codec.fromJSON(ctx, text)
	})
	if err != nil {
		return nil, fmt.Errorf("not encoded with %s: %w", s.name, err)
	}
	// A Protobuf message with default values has no bytes, and must not become a tombstone.
	data := make([]byte, 0, len(s.header)+len(body))
	data = append(data, s.header...)
	return append(data, body...), nil
}

var errTooSlow = errors.New("checking the value against this schema takes too long")
