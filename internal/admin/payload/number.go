package payload

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strconv"
)

// NumberTypes has the names that NumberSchema accepts.
var NumberTypes = []string{"short", "int", "long", "float", "double"}

// NumberSchema returns the schema of what the serializers of Kafka's Java client write for one of the NumberTypes, such as
// LongSerializer for "long": a big-endian number of a fixed size. It returns nil for another name.
func NumberSchema(typ string) *Schema {
	number := map[string]codec{
		"short": numberCodec[int16]{}, "int": numberCodec[int32]{}, "long": numberCodec[int64]{},
		"float": numberCodec[float32]{}, "double": numberCodec[float64]{},
	}[typ]
	if number == nil {
		return nil
	}
	return &Schema{format: typ, name: "the type " + typ, codec: number, limits: commandLimits()}
}

type numberCodec[T int16 | int32 | int64 | float32 | float64] struct{}

func (numberCodec[T]) toJSON(data []byte) ([]byte, error) {
	var number T
	if size := binary.Size(number); len(data) != size {
		return nil, fmt.Errorf("expected %d bytes, got %d", size, len(data))
	}
	_, _ = binary.Decode(data, binary.BigEndian, &number) // the size is right
	return json.Marshal(number)
}

func (numberCodec[T]) fromJSON(_ context.Context, text []byte) ([]byte, error) {
	var number T
	if err := json.Unmarshal(text, &number); err != nil || string(text) == "null" {
		return nil, fmt.Errorf("%.50s is not a number of that type", text)
	}
	return binary.Append(nil, binary.BigEndian, number)
}

// IsBinaryInteger reports whether data is not text, but the big-endian short, int or long that text stands for.
func IsBinaryInteger(data []byte, text string) bool {
	hasSize := len(data) == 2 || len(data) == 4 || len(data) == 8
	if !hasSize || IsText(data) {
		return false
	}
	number, err := strconv.ParseInt(text, 10, 8*len(data))
	return err == nil && string(binary.BigEndian.AppendUint64(nil, uint64(number))[8-len(data):]) == string(data)
}
