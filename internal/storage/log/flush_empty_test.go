package log

import (
	"os"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

// A process can be killed between truncating a segment and syncing it. The quorum flushes its log at start-up, and
// from then on votes as a node that does not have the truncated entries.
func TestAFlushMakesAnInheritedTruncationToAnEmptySegmentDurable(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(batchA)
	succeed(t, x.log.Flush())
	f := must(x.fs.OpenFile(x.dir+"/"+segment.LogName(0), os.O_RDWR, 0))
	succeed(t, f.Truncate(0))

	x.open(recoverFrom(0)) // the kill leaves the truncation visible, but not durable
	expect(t, "the log end offset after the kill", x.leo(), 0)
	succeed(t, x.log.Flush())
	expect(t, "the log end offset after a power loss", x.crash(vfs.LoseUnsynced, 0).open(recoverFrom(0)).leo(), 0)
}
