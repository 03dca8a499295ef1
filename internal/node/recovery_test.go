package node

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/test/harness"
)

// During log recovery, /readyz fails and reports the progress in bytes and logs, even while the disk is stalled.
// Afterwards it succeeds.
func TestReadyzReportsRecoveryProgress(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n, err := startFor(t.Context(), dir, "offsets.topic.num.partitions=1")
	if err != nil {
		t.Fatal(err)
	}
	for _, topic := range []string{"a", "b", "c"} {
		client := harness.Client(t, n)
		createTopic(t, client, topic)
		produceTo(t, client, topic, 200)
	}
	n.Stop()
	// Simulate a crash: no clean shutdown marker and no recovery points.
	for _, name := range []string{log.CleanShutdownName, log.RecoveryPointCheckpoint} {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
	}

	disk := vfs.NewFault(vfs.OS())
	release, stuck := make(chan struct{}), make(chan struct{})
	var done atomic.Bool
	var once, opened sync.Once
	disk.Watch(func(o vfs.Operation) *vfs.Failure {
		if o.Kind == vfs.OpRead && strings.Contains(o.Name, string(filepath.Separator)+"c-0") &&
			strings.HasSuffix(o.Name, ".log") && !done.Load() {
			once.Do(func() { close(stuck) })
			<-release
		}
		return nil
	})
	unblock := func() { opened.Do(func() { done.Store(true); close(release) }) }
	c, _, err := config.Parse(config.Sources{
		DataDir: dir, Set: []string{
			"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=127.0.0.1:0",
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	var logged harness.LockedBuffer
	again := newNode(c, slog.New(slog.NewTextHandler(&logged, nil)), Options{FS: disk})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := again.start(ctx); err != nil {
		again.Kill()
		t.Fatal(err)
	}
	defer again.Stop()
	defer unblock()
	request := func() (int, string) {
		client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		response, err := client.Get("http://" + again.HTTPAddr().String() + "/readyz")
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return response.StatusCode, string(body)
	}
	select {
	case <-stuck:
	case <-ctx.Done():
		t.Fatal("the log of c-0 is not read")
	}
	for {
		code, body := request()
		if code == http.StatusOK {
			t.Fatalf("ready in the middle of a recovery: %s", body)
		}
		// Wait until all logs but the stalled one are loaded.
		if strings.Contains(body, "recovering logs: ") && strings.Contains(body, "2 of 3 logs loaded") &&
			!strings.Contains(body, "100%") && strings.Contains(body, "left") {
			break
		}
		select {
		case <-ctx.Done():
			t.Fatalf("/readyz returned %d: %s", code, body)
		case <-time.After(5 * time.Millisecond):
		}
	}
	unblock()
	if err := again.Ready(ctx); err != nil {
		t.Fatal(err)
	}
	if code, body := request(); code != http.StatusOK {
		t.Errorf("when all is recovered: %d %s", code, body)
	}
	if !strings.Contains(logged.String(), `msg="logs loaded"`) ||
		!strings.Contains(logged.String(), "cleanStop=false") {
		t.Errorf("the log does not report it:\n%s", logged.String())
	}
	client := harness.Client(t, again)
	client.AddConsumeTopics("c")
	records := 0
	for records < 200 && ctx.Err() == nil {
		records += client.PollFetches(ctx).NumRecords()
	}
	if records != 200 {
		t.Errorf("consumed %d records after recovery, want 200", records)
	}
}
