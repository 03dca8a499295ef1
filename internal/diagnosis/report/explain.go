package report

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
)

// Explain diagnoses one snapshot of a group, and lists the events that are no older than since. It fails if the group is
// unknown or its coordinator is unavailable.
func Explain(ctx context.Context, client *kgo.Client, group string, since time.Duration) (rules.Explanation, error) {
	s, err := snapshot.NewGroupCollector(client, group, since).Collect(ctx)
	if err != nil {
		return rules.Explanation{}, err
	}
	return s.Diagnose(), nil
}

// ClusterVerdict names what is wrong in an overview. It does not call a cluster healthy: only doctor checks enough.
func ClusterVerdict(view brokers.Cluster) string {
	switch found := rules.CheckOverview(view); {
	case len(found) > 0:
		return fmt.Sprintf("Cluster %s needs attention: %s.", view.ClusterID, strings.Join(rules.Summaries(found), ", "))
	case len(view.Missing) > 0:
		return fmt.Sprintf("Cluster %s could be described only in part.", view.ClusterID)
	}
	return fmt.Sprintf("Cluster %s has %s, and every replica is in sync.", view.ClusterID,
		humanize.Plural(len(view.Brokers), "active broker"))
}
