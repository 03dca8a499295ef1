package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

func TestTheWatcherLeavesOutTheLongestGroupIDsAndReportsThat(t *testing.T) {
	// A sixteenth of the limit is 500 kB, which holds "billing" and 16 of the 30 long IDs.
	c := newCluster(t, 1, "doctor.interval.ms=500", "group.coordinator.max.bytes=8000000")
	c.sh("stele topic create orders")
	groups := []string{"billing"}
	for i := range 30 {
		groups = append(groups, fmt.Sprint(i, strings.Repeat("a", 30_000)))
	}
	var offsets kadm.Offsets
	offsets.AddOffset("orders", 0, 0, -1)
	committer := kadm.NewClient(c.connect())
	for _, group := range groups {
		c.eventually(func() error { return committer.CommitAllOffsets(t.Context(), group, offsets) })
	}

	expectGroups := func(clientID string, want int) {
		client := c.connect(kgo.ClientID(clientID))
		c.eventually(func() error {
			collected, err := snapshot.Collect(t.Context(), client, rules.Options{})
			if err != nil {
				return err
			}
			var names []string
			for _, g := range collected.Groups {
				names = append(names, g.Group)
			}
			return harness.Expect(len(names) == want && slices.Contains(names, "billing"),
				"the client %s has checked %d groups, want %d including billing", clientID, len(names), want)
		})
	}
	expectGroups("operator", 31)
	expectGroups(extension.WatcherClientID, 17)
	c.prints("stele doctor || true", "watch-incomplete", "raise group.coordinator.max.bytes")

	c.sh("stele config set --all-brokers group.coordinator.max.bytes=16000000")
	expectGroups(extension.WatcherClientID, 31)
}
