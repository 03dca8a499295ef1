//go:build interop

package interop

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

func TestDirectoriesThatKafkaFormattedWithInitialControllersFormAQuorum(t *testing.T) {
	t.Parallel()
	ids := []string{"JEXY6aqzQY-32P5TStzaFg", "MvDxzVmcRsaTz33bUuRU6A", "07R5amHmR32VDA6jHkGbTA"}
	var controllers, voters []string
	for i, id := range ids {
		controllers = append(controllers, harness.FreeAddr(t))
		voters = append(voters, fmt.Sprintf("%d@%s:%s", i, controllers[i], id))
	}
	nodes := make([]harness.Node, len(ids))
	for i := range nodes {
		data, file := t.TempDir(), filepath.Join(t.TempDir(), "server.properties")
		settings := []string{
			fmt.Sprint("node.id=", i), "log.dirs=" + data, "process.roles=broker,controller",
			"listeners=PLAINTEXT://" + harness.FreeAddr(t) + ",CONTROLLER://" + controllers[i],
			"controller.listener.names=CONTROLLER", "controller.quorum.bootstrap.servers=" + strings.Join(controllers, ","),
		}
		if err := os.WriteFile(file, []byte(strings.Join(settings, "\n")), 0o644); err != nil {
			t.Fatal(err)
		}
		if _, err := reference.Run(t.Context(), "tool", "StorageTool", "format", "--config", file, "--cluster-id",
			"4L6g3nShT-eMCtK--X86sw", "--initial-controllers", strings.Join(voters, ",")); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nodes[i].Kill)
		if err := nodes[i].Start(data, append(settings, "http.listen=")...); err != nil {
			t.Fatal(err)
		}
	}
	for i := range nodes {
		addr, err := nodes[i].WaitReady(2 * time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(harness.MustBinary(t), "quorum", "list", "-b", addr).CombinedOutput()
		for _, id := range ids {
			if !strings.Contains(string(out), id) {
				t.Errorf("expected node %d to list a voter with the directory ID %s, got %v:\n%s", i, id, err, out)
			}
		}
	}
}
