package cli

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/cli/provision"
	"github.com/stelelog/stele/test/harness"
)

// pausingDisk can delay a write to the metadata log, and so keep a change from being committed.
type pausingDisk struct {
	vfs.FS
	beforeWrite *atomic.Pointer[func(data []byte)]
}

func newPausingDisk() pausingDisk {
	return pausingDisk{FS: steadyDisk{vfs.OS()}, beforeWrite: new(atomic.Pointer[func([]byte)])}
}

func (d pausingDisk) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	file, err := d.FS.OpenFile(name, flag, perm)
	if err != nil || !strings.Contains(name, "__cluster_metadata") {
		return file, err
	}
	return pausingFile{File: file, disk: d}, nil
}

type pausingFile struct {
	vfs.File
	disk pausingDisk
}

func (f pausingFile) WriteAt(data []byte, offset int64) (int, error) {
	if beforeWrite := f.disk.beforeWrite.Load(); beforeWrite != nil {
		(*beforeWrite)(data)
	}
	return f.File.WriteAt(data, offset)
}

// interruptAtWrite runs a command, and interrupts the command when the site's controller is about to write a record that contains text.
// The write goes on after the command has ended. The result is the command's error output.
func (s *site) interruptAtWrite(text string, arguments ...string) string {
	s.t.Helper()
	ctx, interrupt := context.WithCancel(s.t.Context())
	defer interrupt()
	var command sync.WaitGroup
	command.Add(1)
	s.disk.beforeWrite.Store(new(func(data []byte) {
		if bytes.Contains(data, []byte(text)) {
			interrupt()
			command.Wait()
		}
	}))
	var output strings.Builder
	status := execute(ctx, arguments, nil, io.Discard, &output)
	command.Done()
	s.disk.beforeWrite.Store(nil)
	if status == 0 || ctx.Err() == nil {
		s.t.Fatalf("%v has ended with status %d and %q, want it interrupted", arguments, status, output.String())
	}
	return output.String()
}

func (s *site) adminFile() string { return filepath.Join(s.dir, provision.AdminFile) }

func TestALinkThatIsCreatedAfterAnInterruptionCanLogIn(t *testing.T) {
	p := startPair(t)
	output := p.west.interruptAtWrite("slow-link", "mirror", "create", "slow-link", "--standby", "--command-config", p.west.adminFile())
	harness.Contains(t, output, "the link may still be created", "run the command again")
	p.produce(p.handOut("shop"), "after the interruption")
	p.west.awaitText("consume orders --from earliest --stop-at-end", "after the interruption")
	p.west.expect(0, "mirror create slow-link --standby")
}

func TestACommandThatFailsBeforeItReplacesAPasswordWarnsOfNoLockOut(t *testing.T) {
	p := startPair(t)
	passwordFile := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(passwordFile, []byte("the password of a link that is down\n"), 0o600))
	p.east.expect(0, "user create "+kafka.LinkUser+" --password-file "+passwordFile)
	// The user's ACLs are written before the password.
	output := p.east.interruptAtWrite("User:"+kafka.LinkUser, "mirror", "create", "east", "--standby", "--command-config", p.west.adminFile())
	if strings.Contains(output, "may have been replaced") {
		t.Errorf("the command says %q, want no warning about the password", output)
	}
}

func TestARotationThatIsInterruptedWhileItStoresThePasswordLeavesAWayToCopy(t *testing.T) {
	p := startPair(t)
	p.link()
	p.east.rotate("--new-ca")
	p.east.expect(0, p.apply())
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	p.east.disk.beforeWrite.Store(new(func(data []byte) {
		if bytes.Contains(data, []byte(kafka.LinkUser)) {
			interrupt()
		}
	}))
	var output strings.Builder
	status := execute(ctx, []string{"init", "rotate", "--yes", "--use-new-ca", "--dir", p.east.dir}, nil, io.Discard, &output)
	if status == 0 || ctx.Err() == nil {
		t.Fatalf("the rotation has ended with status %d and %q, want it interrupted", status, output.String())
	}
	// The repair fails if the primary needs long for the commit. The operator then follows the advice.
	if strings.Contains(output.String(), "stele mirror update NAME --source-command-config "+p.east.adminFile()) {
		p.west.expect(0, "mirror update east --source-command-config "+p.east.adminFile())
	}
	p.east.start() // ends the link's connections, so that the link must log in again
	p.produce(p.handOut("shop"), "after the interruption")
	p.west.awaitText("consume orders --from earliest --stop-at-end", "after the interruption")
}

func TestARotationThatIsInterruptedAfterItHasStoredThePasswordRepairsTheLink(t *testing.T) {
	p := startPair(t)
	source := harness.NewMovingAddress(t, p.east.address)
	p.west.expect(0, "mirror create east --standby --source "+source.Addr)
	p.east.rotate("--new-ca")
	p.east.expect(0, p.apply())
	p.west.awaitText("mirror status east", "has caught up")
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	// The standby's first connection with the new password fails, and interrupts the command.
	wrongServer := httptest.NewUnstartedServer(nil)
	wrongServer.Config.ConnState = func(net.Conn, http.ConnState) {
		source.MoveTo(p.east.address)
		interrupt()
	}
	wrongServer.Start()
	defer wrongServer.Close()
	p.east.disk.beforeWrite.Store(new(func(data []byte) {
		if bytes.Contains(data, []byte(kafka.LinkUser)) && ctx.Err() == nil {
			source.MoveTo(wrongServer.Listener.Addr().String())
		}
	}))
	var output strings.Builder
	status := execute(ctx, []string{"init", "rotate", "--yes", "--use-new-ca", "--dir", p.east.dir}, nil, io.Discard, &output)
	if status == 0 || ctx.Err() == nil || strings.Contains(output.String(), "stele mirror update") {
		t.Fatalf("the rotation has ended with status %d and %q, want it interrupted without advice on the link", status, output.String())
	}
	p.east.start() // ends the link's connections, so that the link must log in again
	p.produce(p.handOut("shop"), "after the interruption")
	p.west.awaitText("consume orders --from earliest --stop-at-end", "after the interruption")
}
