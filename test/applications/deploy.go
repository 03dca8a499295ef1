package applications

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// consumers are the applications that continue where an earlier process of theirs has ended.
var consumers = []string{"bank", "totals", "worker", "pipeline", "archive"}

// Redeploy replaces the process of each consuming application. The old processes are killed, like those of any service
// without a shutdown hook, so each group waits for a session timeout of 45 seconds. That pause is not judged.
func (s *Suite) Redeploy() {
	s.t.Helper()
	for _, name := range consumers {
		s.stopApplication(name)
		s.wentBack[name] = true // to its last commit
	}
	s.startStopped()
	s.AwaitProgress()
}

// RestartWithNewFiles kills all applications, and starts them with the client files as they are now. As in [Suite.Redeploy], that
// pause is not judged. Start the suite without the application deployment, which would never finish the item in which it is killed.
func (s *Suite) RestartWithNewFiles() {
	s.t.Helper()
	for name := range s.stop {
		s.stopApplication(name)
		s.wentBack[name] = true
	}
	s.writersKilled = time.Now()
	s.useClientFiles(s.clientFiles)
	s.startStopped()
	s.AwaitProgress()
	s.judged = time.Now()
}

// WhileScaledOut adds a second process to the applications whose groups can share their work, calls f, and kills those
// processes again. The bank is not among them, because it has one transactional ID.
func (s *Suite) WhileScaledOut(f func()) {
	s.t.Helper()
	dir := filepath.Join(s.dir, "second")
	s.must("creating the directory of the second processes", os.MkdirAll(dir, 0o755))
	ctx, cancel := context.WithCancel(s.t.Context())
	var supervisors sync.WaitGroup
	defer supervisors.Wait()
	defer cancel()
	for _, app := range s.apps {
		if slices.Contains(consumers, app.name) && app.name != "bank" {
			s.wentBack[app.name] = true
			supervisors.Go(func() { s.supervise(ctx, app, dir) })
		}
	}
	f()
}
