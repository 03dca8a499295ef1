package kafka

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"strings"
)

// UUID identifies a topic, log directory, process incarnation or ACL.
type UUID [16]byte

// Reserved UUIDs. The Dir values are placeholders in directory assignments (KIP-858).
var (
	// ZeroUUID means no ID.
	ZeroUUID = UUID{}
	// DirMigrating means that the replica is in an unknown directory of its broker.
	DirMigrating = UUID{}
	// DirUnassigned means that no directory has been assigned yet.
	DirUnassigned = UUID{15: 1}
	// DirLost means that the replica is in an unidentified offline directory.
	DirLost = UUID{15: 2}
)

// String returns the 22-character URL-safe base64 encoding.
func (u UUID) String() string { return base64.RawURLEncoding.EncodeToString(u[:]) }

// MarshalText implements encoding.TextMarshaler.
func (u UUID) MarshalText() ([]byte, error) { return []byte(u.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (u *UUID) UnmarshalText(text []byte) (err error) {
	*u, err = ParseUUID(string(text))
	return err
}

// Reserved reports whether u is in Kafka's reserved range: the high 64 bits are 0 and the low 64 bits, signed, are
// below 100.
func (u UUID) Reserved() bool {
	return bytes.Equal(u[:8], make([]byte, 8)) && (u[8] >= 0x80 || (bytes.Equal(u[8:15], make([]byte, 7)) && u[15] < 100))
}

// Compare orders ids by their bytes.
func (u UUID) Compare(o UUID) int { return bytes.Compare(u[:], o[:]) }

// UUIDError reports a string that is not a valid UUID.
type UUIDError struct{ Text string }

func (e *UUIDError) Error() string {
	return fmt.Sprintf("%q is not an id: expected 22 characters of URL-safe base64", e.Text)
}

// ParseUUID parses the base64 form. It returns *UUIDError for invalid text.
func ParseUUID(text string) (UUID, error) {
	var u UUID
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil || len(raw) != len(u) {
		return u, &UUIDError{text}
	}
	copy(u[:], raw)
	return u, nil
}

// NewUUID returns a random version 4 UUID. It is never reserved and its text has no dash, so it cannot be mistaken for
// a flag or a topic-partition. It panics if random fails.
func NewUUID(random io.Reader) UUID {
	for {
		var u UUID
		if _, err := io.ReadFull(random, u[:]); err != nil {
			panic("kafka: random source: " + err.Error())
		}
		u[6] = u[6]&0x0f | 0x40
		u[8] = u[8]&0x3f | 0x80
		if !u.Reserved() && !strings.Contains(u.String(), "-") {
			return u
		}
	}
}
