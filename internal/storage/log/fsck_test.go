package log

import (
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

// Some tests check the files of a log with package fsck. They cannot import it, because it imports this package. The
// external test package can, and sets these functions; see fsck_external_test.go.
var (
	Verify        func(fsys vfs.FS, dir string) ([]Problem, error)
	Salvage       func(fsys vfs.FS, dir string, execute bool, now time.Time) ([]Loss, error)
	ScanPartition func(fsys vfs.FS, dir string, fn func(record.Batch) error) (*CorruptError, error)
)

// Problem has the fields of fsck.Problem.
type Problem struct {
	File   string
	Offset int64
	Text   string
}

// Loss has the fields of fsck.Loss.
type Loss struct {
	Segment  string
	From, To int64
	Bytes    int64
	Notes    []string
	Original string
}
