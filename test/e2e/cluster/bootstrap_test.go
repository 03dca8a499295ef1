package cluster

import (
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// Not parallel: until it calls exec, a forked process keeps open the listeners of the nodes that other tests restart.
func TestSoleVoterStartsWithAWrongBootstrapAddress(t *testing.T) {
	dir := t.TempDir()
	for _, bootstrap := range []string{"", "127.0.0.1:1"} { // the first start formats the directory
		var node harness.Node
		err := node.Start(dir, "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=",
			"controller.quorum.bootstrap.servers="+bootstrap)
		if err == nil {
			_, err = node.WaitReady(time.Minute)
		}
		node.Kill()
		if err != nil {
			t.Fatal(err)
		}
	}
}
