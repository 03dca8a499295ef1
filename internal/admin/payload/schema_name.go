package payload

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/protocol/record"
)

// A record names its schema at the start of its data: a zero byte and the ID. Newer serializers can instead leave the data bare, and
// put the same bytes, or the byte 1 and a GUID, into a header. In Protobuf, the index of the message type follows in either place.

// SchemaName identifies a registered schema by its ID or by its GUID. The zero value names no schema.
type SchemaName struct {
	ID   int
	GUID [16]byte
}

// IsZero reports whether n names no schema.
func (n SchemaName) IsZero() bool { return n == SchemaName{} }

func (n SchemaName) String() string {
	if n.ID != 0 {
		return fmt.Sprint(n.ID)
	}
	return FormatGUID(n.GUID)
}

// FormatGUID returns a GUID as the registry's API has it.
func FormatGUID(g [16]byte) string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", g[:4], g[4:6], g[6:8], g[8:10], g[10:])
}

// headerSize is that of the zero byte and the schema ID.
const headerSize = 5

// cutID returns the ID with which data starts, or 0, and the bytes after it.
func cutID(data []byte) (id int, rest []byte) {
	if len(data) < headerSize || data[0] != 0 {
		return 0, data
	}
	return int(max(0, int32(binary.BigEndian.Uint32(data[1:])))), data[headerSize:]
}

// cutHeader is like cutID for the value of a record's header.
func cutHeader(header []byte) (name SchemaName, rest []byte) {
	if len(header) > len(name.GUID) && header[0] == 1 {
		return SchemaName{GUID: [16]byte(header[1:])}, header[1+len(name.GUID):]
	}
	name.ID, rest = cutID(header)
	return name, rest
}

// NameOfSchema returns the schema that a key or value names. header is the result of Part.SchemaHeader.
func NameOfSchema(data, header []byte) SchemaName {
	if name, _ := cutHeader(header); !name.IsZero() {
		return name
	}
	id, _ := cutID(data)
	return SchemaName{ID: id}
}

// HasSchemaHeader reports whether data very likely starts with a schema ID. A registry has IDs from 2^24 on only after a restore or an
// import, whereas one in 512 random keys starts like such an ID. So the data counts as plain unless a registry has that ID.
func HasSchemaHeader(data []byte) bool {
	id, _ := cutID(data)
	return id > 0 && id < 1<<24
}

func (p Part) headerName() string {
	if p == Key {
		return "__key_schema_id"
	}
	return "__value_schema_id"
}

// SchemaHeader returns the value of the last header that names the part's schema, or nil.
func (p Part) SchemaHeader(headers []record.Header) (value []byte) {
	for _, h := range headers {
		if string(h.Key) == p.headerName() {
			value = h.Value
		}
	}
	return value
}

// SchemaHeaderOf is SchemaHeader for a client's record.
func (p Part) SchemaHeaderOf(r *kgo.Record) (value []byte) {
	for _, h := range r.Headers {
		if h.Key == p.headerName() {
			value = h.Value
		}
	}
	return value
}
