package clients

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Disconnect asks every unfenced broker to close the selected connections, and returns how many each has closed.
// It requires ALTER on the cluster. If some brokers fail, it returns the results of the others together with the error.
func Disconnect(ctx context.Context, client *kgo.Client, selected extension.Disconnect) (map[int32]int, error) {
	results, err := admin.CallBrokers(ctx, client, "disconnect the clients of", call.Disconnect, selected)
	if err != nil {
		return nil, err
	}
	closed := map[int32]int{}
	for i, broker := range results.Brokers {
		closed[broker] = results.Values[i].Connections
	}
	return closed, errors.Join(results.Missing...)
}
