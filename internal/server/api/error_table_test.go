package api

import (
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// Every exported error of the lower packages is in the error table. A missing one would become UNKNOWN_SERVER_ERROR.
func TestEveryNamedErrorHasACode(t *testing.T) {
	t.Parallel()
	table, err := os.ReadFile("errors.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{
		"control/controller", "control/quorum", "coordinator/group", "coordinator/txn", "replication/partitionstate",
	} {
		text, err := os.ReadFile("../../" + dir + "/errors.go")
		if err != nil {
			t.Fatal(err)
		}
		names := regexp.MustCompile(`(?m)^\t(Err[A-Za-z]+)\s+=`).FindAllStringSubmatch(string(text), -1)
		if len(names) < 5 {
			t.Errorf("%s: %d errors found", dir, len(names))
		}
		for _, name := range names {
			if qualified := path.Base(dir) + "." + name[1]; !strings.Contains(string(table), qualified) &&
				!inside[qualified] {
				t.Errorf("%s has no code", qualified)
			}
		}
	}
}

// inside lists errors that never reach a client, or are aliases of other errors.
var inside = map[string]bool{
	"partitionstate.ErrCorrupt": true, "partitionstate.ErrLeaderFailed": true, "quorum.ErrNotController": true,
}
