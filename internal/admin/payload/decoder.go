package payload

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
)

// Part is the key or the value of a record.
type Part string

// The parts of a record that can have a schema.
const (
	Key   Part = "key"
	Value Part = "value"
)

// ErrNoSchema means that no schema applies to the data, which is then null, plain text, JSON or bytes.
var ErrNoSchema = errors.New("the data has no schema")

// Decoder decodes the records of one command, or of one page of the console. It is safe for concurrent use. A nil
// Decoder knows no schemas.
type Decoder struct {
	// Registry has the schemas of data that starts with a schema ID. It may be nil.
	Registry *Registry
	// Schemas are those that the user has chosen for all keys or all values. They take precedence over Registry.
	Schemas map[Part]*Schema

	lookups atomic.Int32
}

// Decoded is a key or value that has been decoded with a schema.
type Decoded struct {
	// JSON is one compact JSON value.
	JSON []byte
	// Format is Avro, Protobuf or JSON.
	Format string
	// SchemaID is the ID with which the data starts, or 0.
	SchemaID int

	schema *Schema // encodes data of the same type, with the same header
	body   []byte  // the data after that header
}

// AsRead returns the JSON form of what an application reads. It differs from d.JSON in Protobuf's absent fields that have a default.
func (d Decoded) AsRead() ([]byte, error) {
	message, isProtobuf := d.schema.codec.(protobufCodec)
	if !isProtobuf || message.hasOnlyProto3 {
		return d.JSON, nil
	}
	return d.schema.limits.convert(d.body, func(data []byte) ([]byte, error) { return message.format(data, true) })
}

// JSON decodes a key or value with its schema. The error is ErrNoSchema, or says why the schema did not decode the data.
func (d *Decoder) JSON(ctx context.Context, part Part, data []byte) (Decoded, error) {
	if d == nil || data == nil {
		return Decoded{}, ErrNoSchema
	}
	if chosen := d.Schemas[part]; chosen != nil {
		decoded, err := chosen.decode(data)
		if err != nil {
			return Decoded{}, fmt.Errorf("not decoded with %s: %w", chosen.name, err)
		}
		return decoded, nil
	}
	if d.Registry == nil || !HasSchemaHeader(data) {
		return Decoded{}, ErrNoSchema
	}
	var decoded Decoded
	registered, err := d.Registry.schema(ctx, schemaID(data), &d.lookups)
	if err == nil {
		decoded, err = registered.decodeWithHeader(data)
	}
	if err != nil {
		return Decoded{}, fmt.Errorf("not decoded with schema %d: %w", schemaID(data), err)
	}
	return decoded, nil
}

// Decode returns data as decoded by its schema, or else Plain(data) with the reason.
func (d *Decoder) Decode(ctx context.Context, data []byte) View {
	decoded, err := d.JSON(ctx, Value, data)
	if err != nil {
		v := Plain(data)
		if !errors.Is(err, ErrNoSchema) {
			v.Note = Printable(fmt.Sprintf("%.400s", err))
		}
		return v
	}
	return View{Format: decoded.Format, Text: Printable(string(decoded.JSON)), SchemaID: decoded.SchemaID}
}
