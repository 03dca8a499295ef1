package node

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	adminbackup "github.com/stelelog/stele/internal/admin/backup"
)

// The coordinator keeps a group's ID once, but the log repeats it for every offset. A copy of all offsets in memory would
// have 58 MB of IDs, and six times as much as JSON.
func TestBackupOfGroupsWithLongIDsNeedsLittleMemory(t *testing.T) {
	t.Parallel()
	const groups, partitions = 64, 28
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	n := start(t, "remote.log.storage.system.enable=true", "remote.log.storage.url=file://"+t.TempDir(),
		"remote.log.backup.interval.ms=1000", "offsets.topic.num.partitions=1")
	client, err := kgo.NewClient(kgo.SeedBrokers(n.Addr))
	must(err)
	defer client.Close()
	adm := kadm.NewClient(client)
	_, err = adm.CreateTopic(t.Context(), partitions, 1, nil, "orders")
	must(err)
	var offsets kadm.Offsets
	for partition := range int32(partitions) {
		offsets.AddOffset("orders", partition, 0, -1)
	}

	before := n.status(t, "VmHWM")
	for i := range groups {
		must(adm.CommitAllOffsets(t.Context(), fmt.Sprint(i, strings.Repeat("<", 32_000)), offsets))
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	_, err = adminbackup.CreateRestorePoint(ctx, client, "after-the-commits", nil)
	must(err)
	if grown := n.status(t, "VmHWM") - before; grown > 128<<20 {
		t.Errorf("the node grew by %d MiB, want at most 128", grown>>20)
	}
}
