// Package document is the frame of Stele's JSON objects in the bucket, and of private files in the data directories:
//
//	{"version":1,"crc32c":3808858755,"body":123456789}
//
// The version is the extension.FormatLevel that a reader needs. At the first level, the checksum covers only the bytes of the body.
// Every later level must also include the version in its checksum, or Decode takes its documents for damaged ones.
package document

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/stelelog/stele/internal/protocol/extension"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrCorrupt matches the errors for a document that fails its checksum or is malformed.
var ErrCorrupt = errors.New("corrupt object")

type frame struct {
	Version extension.FormatLevel `json:"version"`
	CRC32C  uint32                `json:"crc32c"`
	Body    json.RawMessage       `json:"body"`
}

// Encode returns v as a document: JSON with a format version and a checksum. It panics if v has no JSON encoding.
func Encode(v any) []byte {
	body, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	sum := crc32.Checksum(body, castagnoli)
	return fmt.Appendf(nil, `{"version":%d,"crc32c":%d,"body":%s}`, extension.FirstFormatLevel, sum, body)
}

// Decode parses a document written by Encode into v. A damaged document yields ErrCorrupt. A document of a
// later release yields another error, which names its format level.
func Decode(data []byte, v any) error {
	var e frame
	if err := json.Unmarshal(data, &e); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if e.Version < extension.FirstFormatLevel {
		return fmt.Errorf("%w: it has no format version", ErrCorrupt)
	}
	sum := crc32.Checksum(e.Body, castagnoli)
	hasFirstChecksum := len(e.Body) > 0 && sum == e.CRC32C
	if hasFirstChecksum && e.Version != extension.FirstFormatLevel {
		// One flipped bit turns version 1 into 3, 5 or 9. If that passed for a later release, nobody would repair the document.
		return fmt.Errorf("%w: its format version %d is damaged", ErrCorrupt, e.Version)
	}
	if err := e.Version.Check(); err != nil {
		// This is not ErrCorrupt, or a leader would replace the intact manifest of a later release.
		return err
	}
	if sum != e.CRC32C {
		return fmt.Errorf("%w: checksum is %08x, want %08x", ErrCorrupt, sum, e.CRC32C)
	}
	if err := json.Unmarshal(e.Body, v); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return nil
}
