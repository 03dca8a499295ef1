package record

import "fmt"

// Codec is a compression codec, numbered as in the batch attributes.
type Codec int8

const (
	None   Codec = 0
	Gzip   Codec = 1
	Snappy Codec = 2
	LZ4    Codec = 3
	Zstd   Codec = 4
)

// Known reports whether c is a valid codec.
func (c Codec) Known() bool { return c >= None && c <= Zstd }

var codecNames = [...]string{None: "uncompressed", Gzip: "gzip", Snappy: "snappy", LZ4: "lz4", Zstd: "zstd"}

// String returns the codec's compression.type name.
func (c Codec) String() string {
	if !c.Known() {
		return fmt.Sprintf("codec(%d)", int8(c))
	}
	return codecNames[c]
}

// ParseCodec parses a compression.type name, or the producer setting "none". It returns false for "producer".
func ParseCodec(name string) (Codec, bool) {
	if name == "none" {
		return None, true
	}
	for c, n := range codecNames {
		if n == name {
			return Codec(c), true
		}
	}
	return None, false
}

// minZstdProduceVersion is the first version of Produce in which clients may send zstd.
const minZstdProduceVersion = 7

// CheckProduceVersion returns an *UnsupportedCodecError if this Produce version does not allow b's codec (KIP-110). b
// may be an unvalidated result of SplitProduce.
func CheckProduceVersion(b Batch, version int16) error {
	if b.Codec() == Zstd && version < minZstdProduceVersion {
		return &UnsupportedCodecError{Codec: Zstd, Version: version}
	}
	return nil
}
