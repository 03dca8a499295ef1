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

// JSON decodes a key or value with its schema. header is the result of Part.SchemaHeader. The error is ErrNoSchema, or says why the
// schema did not decode the data.
func (d *Decoder) JSON(ctx context.Context, part Part, data, header []byte) (Decoded, error) {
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
	name := NameOfSchema(data, header)
	if d.Registry == nil || name.IsZero() {
		return Decoded{}, ErrNoSchema
	}
	var decoded Decoded
	inHeader, index := cutHeader(header)
	registered, err := d.Registry.schema(ctx, name, &d.lookups)
	// Binary data such as a 64-bit key can start like an ID. Whoever has named a registry expects IDs, but the built-in one is
	// asked in any case.
	mayBePlain := inHeader.IsZero() && (d.Registry.isBuiltIn || !HasSchemaHeader(data))
	switch {
	case errors.Is(err, ErrNoRegistry) || (mayBePlain && errors.Is(err, errNotRegistered)):
		return Decoded{}, ErrNoSchema
	case err == nil && inHeader.IsZero():
		decoded, err = registered.decodeWithHeader(data)
	case err == nil:
		decoded, err = registered.decodeBare(data, index)
	}
	if err != nil {
		return Decoded{}, fmt.Errorf("not decoded with schema %s: %w", name, err)
	}
	return decoded, nil
}

// Decode returns data as decoded by its schema, or else Plain(data) with the reason. header is as for JSON.
func (d *Decoder) Decode(ctx context.Context, data, header []byte) View {
	decoded, err := d.JSON(ctx, Value, data, header)
	if err != nil {
		v := Plain(data)
		if !errors.Is(err, ErrNoSchema) {
			v.Note = Printable(fmt.Sprintf("%.400s", err))
		}
		return v
	}
	return View{Format: decoded.Format, Text: Printable(string(decoded.JSON)), SchemaID: decoded.SchemaID}
}
