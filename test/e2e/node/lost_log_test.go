package node

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// Recovery neither scans nor truncates below the recovery point, so a corrupt batch there is found on read. The read
// returns KAFKA_STORAGE_ERROR, the damage is logged, and the partition stays online. This holds after both clean and
// unclean shutdowns.
func TestABadBatchBelowTheRecoveryPointFailsOnlyItsReads(t *testing.T) {
	t.Parallel()
	for _, unclean := range []bool{false, true} {
		n := start(t)
		c := n.dial(t)
		tp, other := c.topic(1, "segment.bytes=1048576"), c.topic(1)
		for range 4 {
			c.mustProduce(tp, 0, sized(400_000, stamp))
		}
		c.mustProduce(other, 0, plain(3, stamp))
		n.Shutdown(t)
		path := n.path(tp.name, "00000000000000000000.log")
		data := n.read(t, path)
		before := len(data)
		second := 12 + int(uint32(data[8])<<24|uint32(data[9])<<16|uint32(data[10])<<8|uint32(data[11]))
		copy(data[second+8:], []byte{0x7f, 0xff, 0xff, 0xff})
		if err := os.WriteFile(path, data, 0o644); err != nil {
			t.Fatal(err)
		}
		if unclean {
			if err := os.Remove(n.Dir + "/.kafka_cleanshutdown"); err != nil {
				t.Fatal(err)
			}
		}
		n.Run(t)
		c = n.dial(t)
		c.led(tp, 1)
		c.led(other, 1)
		if end := c.end(tp); end != 4 {
			t.Errorf("unclean %v: the log ends at %d, want 4: nothing below the recovery point is cut", unclean, end)
		}
		// The error becomes CORRUPT_MESSAGE once the repair has given up, a few seconds after the damage was noticed.
		if p := c.fetch(11, at(tp, 1)); (p.ErrorCode != 56 && p.ErrorCode != 2) || len(p.RecordBatches) != 0 {
			t.Errorf("unclean %v: reading the damage: error %d, %d bytes", unclean, p.ErrorCode, len(p.RecordBatches))
		}
		harness.Eventually(t, testTimeout, 20*time.Millisecond, func() error {
			for line := range strings.Lines(n.Log()) {
				if strings.Contains(line, "segment-damaged") && strings.Contains(line, fmt.Sprintf("%q", tp.name)) &&
					strings.Contains(line, "00000000000000000000.log") {
					return nil
				}
			}
			return fmt.Errorf("unclean %v: no event names the partition and the file:\n%s", unclean, n.Log())
		})
		for _, offset := range []int64{0, 2} {
			if p := c.fetch(11, at(tp, offset)); p.ErrorCode != 0 || len(p.RecordBatches) == 0 {
				t.Errorf("unclean %v: reading intact offset %d: error %d", unclean, offset, p.ErrorCode)
			}
		}
		if base := c.mustProduce(tp, 0, exampleA()); base != 4 {
			t.Errorf("unclean %v: the damaged partition stores at %d", unclean, base)
		}
		if base := c.mustProduce(other, 0, exampleA()); base != 3 {
			t.Errorf("unclean %v: the other partition stores at %d", unclean, base)
		}
		if got := len(n.read(t, path)); got != before {
			t.Errorf("unclean %v: the damaged file has %d bytes, had %d", unclean, got, before)
		}
		dirs := do[*kmsg.DescribeLogDirsResponse](c, 4, kmsg.NewPtrDescribeLogDirsRequest())
		if len(dirs.Dirs) != 1 || dirs.Dirs[0].ErrorCode != 0 {
			t.Errorf("unclean %v: the directory is not online: %+v", unclean, dirs.Dirs)
		}
		n.Shutdown(t)
	}
}
