package log

import (
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

func TestRecoveryIsExpectedToReadFromTheSegmentWithTheRecoveryPoint(t *testing.T) {
	x := newTester(t, segmentsOf(2)).open()
	x.replicate(recordsBetween(0, 5))
	for point, want := range map[int64]int64{0: 500, 1: 500, 2: 300, 3: 300, 5: 100} {
		expect(t, fmt.Sprint("the number of bytes from offset ", point), bytesFrom(x.fs, x.dir, point), want)
	}
}

func TestOnlyCurrentLogsCountAsBytesToRecoverAndOnlyAfterACrash(t *testing.T) {
	b := newBroker(t, "/d")
	names := []string{"t-0", "t-1." + fmt.Sprintf("%032x", 1) + "-delete", "unknown"}
	for _, name := range names {
		succeed(t, b.fs.MkdirAll("/d/"+name, 0o755))
		succeed(t, vfs.ReplaceFile(b.fs, "/d/"+name+"/"+segment.LogName(0), recordsAt(0)))
	}
	for wasClean, want := range map[bool]int64{true: 0, false: 100} {
		d := &Dirs{o: b.options()}
		ld := &logDir{path: "/d"}
		ld.clean = wasClean
		d.expect(ld, names)
		progress := d.LoadProgress()
		expect(t, "the number of logs", progress.Logs, 3)
		expect(t, fmt.Sprint("the number of bytes if the shutdown was clean: ", wasClean), progress.Bytes, want)
	}
}
