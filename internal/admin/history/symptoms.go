package history

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// ListSymptoms returns what fails or delays the clients of all brokers. It leaves out brokers that do not respond, do not
// record symptoms, or deny the caller DESCRIBE on the cluster.
func ListSymptoms(ctx context.Context, client *kgo.Client) (all []activity.Symptom) {
	statuses, _ := admin.AskBrokers(ctx, client, "list the symptoms on", admin.RequestNodeStatus)
	for _, status := range statuses.Values {
		if status.Clients != nil {
			all = append(all, status.Clients.Symptoms...)
		}
	}
	return all
}
