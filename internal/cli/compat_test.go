package cli

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/cli/command"
)

func TestConsoleScriptsWriteAndReadRecordsWithKeys(t *testing.T) {
	t.Parallel()
	ok(t, "k:v\n", "compat", "kafka-console-producer.sh", "--topic", "console-scripts",
		"--property", "parse.key=true", "--property", "key.separator=:")
	got := ok(t, "", "compat", "kafka-console-consumer", "--topic", "console-scripts", "--from-beginning",
		"--max-messages", "1", "--property", "print.key=true")
	if got != "k\tv\n" {
		t.Errorf("the consumer printed %q, want the key and the value with a tab between them", got)
	}
}

func TestScriptsOfHealthChecksFailOnlyIfTheClusterIsNotReady(t *testing.T) {
	t.Parallel()
	address := sharedNode(t)
	host, port, _ := net.SplitHostPort(address)
	for script, want := range map[string]int{
		"nc -zv -w 5 " + host + " " + port:                       command.ExitDone,
		"nc -z " + host + " 1":                                   command.ExitFailed,
		"cub kafka-ready -b " + address + " 1 60":                command.ExitDone,
		"cub kafka-ready 2 1 -b " + address:                      command.ExitFailed,
		"cub zk-ready zookeeper:2181 30":                         command.ExitUsage,
		"kafka-cluster cluster-id --bootstrap-server " + address: command.ExitDone,
	} {
		if r := offline(strings.Fields("compat " + script)...); r.status != want {
			t.Errorf("%s: got %+v, want the exit status %d", script, r, want)
		}
	}
}

func TestAVolumeWithAStrayFileIsFormattedAndKeepsTheFile(t *testing.T) {
	t.Parallel()
	stray := filepath.Join(t.TempDir(), "cluster-id")
	if err := os.WriteFile(stray, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	n, err := startFor(t.Context(), filepath.Dir(stray))
	if err != nil {
		t.Fatalf("got %v, want the node to start", err)
	}
	n.Stop()
	if _, err := os.Stat(stray); err != nil {
		t.Errorf("got %v, want the file to remain", err)
	}
}
