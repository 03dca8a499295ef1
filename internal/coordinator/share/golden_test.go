package share

import (
	"flag"
	"fmt"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/protocol/schema"
	"github.com/stelelog/stele/test/harness/frozen"
)

var update = flag.Bool("update", false, "rewrite testdata/golden.txt")

func TestTaggedFieldsMatchTheirGoldenBytes(t *testing.T) {
	var golden strings.Builder
	for _, value := range []any{new(Copy), new(stateOrigin), new(epochList)} {
		fmt.Fprintf(&golden, "%T: %x\n", value, schema.Append(nil, frozen.Populate(value), 0))
	}
	frozen.Expect(t, golden.String(), *update)
}
