package node

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/test/harness"
)

func TestInitialControllersFormAQuorumAndAnEmptiedOneGetsANewID(t *testing.T) {
	t.Parallel()
	ids := []string{"JEXY6aqzQY-32P5TStzaFg", "MvDxzVmcRsaTz33bUuRU6A", "07R5amHmR32VDA6jHkGbTA"}
	var addrs, dirs, list []string
	for i, id := range ids {
		addrs, dirs = append(addrs, harness.FreeAddr(t)), append(dirs, t.TempDir())
		list = append(list, fmt.Sprintf("%d@%s:%s", i, addrs[i], id))
	}
	nodes := make([]*Node, len(ids))
	start := func(i int) {
		c := memberConfig(t, i, "process.roles=controller", "listeners=CONTROLLER://"+addrs[i], "log.dirs="+dirs[i],
			"controller.quorum.bootstrap.servers="+strings.Join(addrs, ","))
		n, err := Start(t.Context(), c, slog.New(slog.DiscardHandler),
			Options{Format: datadir.FormatOptions{InitialControllers: strings.Join(list, ",")}})
		if err != nil {
			t.Error(err)
			return
		}
		t.Cleanup(n.Kill)
		nodes[i] = n
		if err := n.Ready(t.Context()); err != nil {
			t.Error(err)
		}
	}
	var all sync.WaitGroup
	for i := range ids {
		all.Go(func() { start(i) })
	}
	if all.Wait(); t.Failed() {
		return
	}
	if got := nodes[0].Identity().DirectoryID.String(); got != ids[0] {
		t.Errorf("expected the listed directory ID, got %s", got)
	}
	nodes[0].Kill()
	visible, _ := filepath.Glob(dirs[0] + "/[^.]*") // as with rm -rf DIR/*
	for _, name := range visible {
		os.RemoveAll(name)
	}
	for _, hidden := range []string{".stele-reserve", ".stele-discarded"} {
		if err := os.Mkdir(filepath.Join(dirs[0], hidden), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if start(0); nodes[0].Identity().DirectoryID.String() == ids[0] {
		t.Error("expected a new directory ID for the emptied voter")
	}
}
