package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node/datadir"
)

const bothListeners = "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"

var brokerOnly = []string{"process.roles=broker", "listeners=PLAINTEXT://127.0.0.1:0"}

func memberConfig(t *testing.T, id int, settings ...string) *config.Broker {
	t.Helper()
	c, _, err := config.Parse(config.Sources{DataDir: t.TempDir(), Set: append([]string{
		fmt.Sprint("node.id=", id), "cluster.id=mine", "http.listen=", "log.dir.reserve.bytes=0",
		"ledger.topic.enable=false",
	}, settings...)})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// startMember starts a node of the cluster "mine", and waits until it is ready.
func startMember(t *testing.T, opts Options, id int, settings ...string) *Node {
	t.Helper()
	n, err := Start(t.Context(), memberConfig(t, id, settings...), slog.New(slog.DiscardHandler), opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	if err := n.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	return n
}

func following(voter *Node) string {
	return "controller.quorum.bootstrap.servers=" + voter.Addr("CONTROLLER").String()
}

func TestBackupMetadata(t *testing.T) {
	t.Chdir(t.TempDir())
	voter := startMember(t, Options{}, 1, bothListeners)
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	first, err := datadir.BackupMetadata(vfs.OS(), voter.config, "", now)
	if err != nil || first.File != "metadata-backup-1-20260102T030405Z.tar" || first.EndOffset <= 0 {
		t.Fatalf("%+v, %v", first, err)
	}
	if _, err := datadir.BackupMetadata(vfs.OS(), voter.config, "", now.Add(time.Second)); err != nil {
		t.Errorf("a later backup: %v", err)
	}
	if _, err := datadir.BackupMetadata(vfs.OS(), voter.config, first.File, now); err == nil {
		t.Error("the first backup was overwritten")
	}
	withoutVote := startMember(t, Options{}, 2, bothListeners, following(voter))
	if _, err := datadir.BackupMetadata(vfs.OS(), withoutVote.config, "", now); err == nil ||
		!strings.Contains(err.Error(), "the metadata log is empty") {
		t.Errorf("the backup of an empty log: %v", err)
	}
	if files, _ := filepath.Glob("*"); len(files) != 2 {
		t.Errorf("the files are %q", files)
	}
}

// stalledConn discards writes once stalled is set.
type stalledConn struct {
	net.Conn
	stalled *atomic.Bool
}

func (c stalledConn) Write(p []byte) (int, error) {
	if c.stalled.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// No other controller could tell a broker that is between two fetches that the voter's broker has shut down.
func TestTheOnlyVoterWaitsUntilTheBrokersKnowOfItsShutdown(t *testing.T) {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	voter, err := Start(t.Context(), memberConfig(t, 1, bothListeners, "broker.session.timeout.ms=600000"),
		slog.New(slog.NewTextHandler(log, nil)), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer voter.Kill()
	if err := voter.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	var stalled atomic.Bool
	startMember(t, Options{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return stalledConn{conn, &stalled}, nil
	}}, 2, append([]string{following(voter)}, brokerOnly...)...)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := voter.controller.host.WaitObserved(ctx, []int32{2}); err != nil {
		t.Fatal(err)
	}
	stalled.Store(true)
	voter.Stop()
	if text, _ := os.ReadFile(log.Name()); !strings.Contains(string(text), "nodes 2 have not fetched the metadata") {
		t.Errorf("the voter did not wait for the stalled broker:\n%s", text)
	}
}
