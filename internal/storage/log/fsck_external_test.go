package log_test

import (
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/log"
)

// init gives the tests of package log access to package fsck; see fsck_test.go.
func init() {
	log.ScanPartition = fsck.ScanPartition
	log.Verify = func(fsys vfs.FS, dir string) (problems []log.Problem, err error) {
		found, err := fsck.Verify(fsys, dir)
		for _, problem := range found {
			problems = append(problems, log.Problem(problem))
		}
		return problems, err
	}
	log.Salvage = func(fsys vfs.FS, dir string, execute bool, now time.Time) (losses []log.Loss, err error) {
		found, err := fsck.Salvage(fsys, dir, execute, now)
		for _, loss := range found {
			losses = append(losses, log.Loss(loss))
		}
		return losses, err
	}
}
