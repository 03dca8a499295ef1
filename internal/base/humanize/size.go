package humanize

import (
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

// sizeUnits has the largest unit first.
var sizeUnits = []struct {
	bytes  int64
	prefix string
}{
	{1 << 40, "Ti"}, {1e12, "T"}, {1 << 30, "Gi"}, {1e9, "G"}, {1 << 20, "Mi"}, {1e6, "M"}, {1 << 10, "Ki"}, {1e3, "k"}, {1, ""},
}

// sizeSyntax rejects a b in lower case, which can mean bits.
var sizeSyntax = regexp.MustCompile(`^(\d+(?:\.\d+)?) ?([kKMGT]i?)?B?$`)

// ParseBytes reads a size such as 500, 10GB or 1.5GiB. A kB has 1,000 bytes, and a KiB 1,024. A fraction of a byte is dropped.
func ParseBytes(text string) (int64, error) {
	parts := sizeSyntax.FindStringSubmatch(text)
	if parts == nil {
		return 0, fmt.Errorf("%q is not a size such as 10GB or 512MiB", text)
	}
	// A float64 would turn 4.1GB into 4,099,999,999 bytes.
	size, _ := new(big.Rat).SetString(parts[1])
	for _, unit := range sizeUnits {
		if strings.EqualFold(unit.prefix, parts[2]) {
			size.Mul(size, big.NewRat(unit.bytes, 1))
		}
	}
	bytes := new(big.Int).Quo(size.Num(), size.Denom())
	if !bytes.IsInt64() {
		return 0, fmt.Errorf("the size %s is too large", text)
	}
	return bytes.Int64(), nil
}

// ExactBytes formats a positive size in its largest whole unit, such as 10GB or 512MiB, or else as a bare number. It is the
// inverse of ParseBytes.
func ExactBytes(n int64) string {
	for _, unit := range sizeUnits {
		if n%unit.bytes == 0 && unit.bytes > 1 {
			return fmt.Sprint(n/unit.bytes, unit.prefix, "B")
		}
	}
	return strconv.FormatInt(n, 10)
}
