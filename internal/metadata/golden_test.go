package metadata

import (
	"flag"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/protocol/schema"
	"github.com/stelelog/stele/test/harness/frozen"
)

var update = flag.Bool("update", false, "rewrite testdata/golden.txt")

func TestPrivateRecordsMatchTheirGoldenBytes(t *testing.T) {
	var golden strings.Builder
	for _, private := range privateTypes {
		value := frozen.Populate(reflect.New(private.goType).Interface())
		fmt.Fprintf(&golden, "private record %d: %x\n", private.id, schema.Append(nil, value, tagVersion))
	}
	frozen.Expect(t, golden.String(), *update)
}
