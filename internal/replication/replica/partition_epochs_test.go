package replica

import (
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// The share coordinator detects a truncation only if the history that it has stored ends with its leader's epoch.
func TestLeaderEpochsOfALeaderEndWithItsEpochEvenWithoutRecords(t *testing.T) {
	for name, event := range map[string]func(*node, *vfs.Fault){
		"election":            func(*node, *vfs.Fault) {},
		"restart":             func(n *node, _ *vfs.Fault) { n.restart() },
		"all records deleted": func(n *node, _ *vfs.Fault) { n.must(n.deleteTo(3).Err) },
		"retention":           func(n *node, _ *vfs.Fault) { n.m.retain() },
		"directory move":      func(n *node, _ *vfs.Fault) { n.move("/b") },
		"failed append": func(n *node, fault *vfs.Fault) {
			fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log"})
			n.produce("t", recent(1))
		},
		"failed checkpoint": func(n *node, fault *vfs.Fault) {
			fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: leaderepoch.CheckpointName})
			n.produce("t", recent(1))
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, fault := newNodeWithFaults(t, []string{"/b"})
			n.withExpiredRecords()
			n.elect("t", 1)
			event(n, fault)
			synctest.Wait()
			got, want := n.partition("t").LeaderEpochs(), leaderepoch.Entry{Epoch: 1, StartOffset: 3}
			if len(got) == 0 || got[len(got)-1] != want {
				t.Errorf("%s: the leader epochs are %v, want them to end with %v", name, got, want)
			}
		})
	}
}
