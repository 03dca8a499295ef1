package topics

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// RetentionWaits returns, by topic, the readers for which records are kept beyond retention.ms. It needs DESCRIBE on the cluster.
// Without that, and for the leaders that do not respond, the result lacks entries.
func RetentionWaits(ctx context.Context, client *kgo.Client) map[string][]extension.RetentionWait {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	// In a cluster without applications, this saves a wait for a leader that hangs.
	declared, err := call.Applications.Send(ctx, admin.ViaBootstrap(client), call.None{})
	if err != nil || len(declared.Applications) == 0 {
		return nil
	}
	statuses, _ := admin.AskBrokers(ctx, client, "ask", admin.RequestNodeStatus)
	var all []extension.RetentionWait
	for _, status := range statuses.Values {
		all = slices.Concat(all, status.RetentionWaits)
	}
	byTopic := map[string][]extension.RetentionWait{}
	for _, wait := range extension.MergeRetentionWaits(all) {
		byTopic[wait.Topic] = append(byTopic[wait.Topic], wait)
	}
	return byTopic
}
