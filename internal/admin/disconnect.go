package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// DisconnectClients asks every unfenced broker to close the selected connections, and returns how many each has closed.
// It requires ALTER on the cluster. If some brokers fail, it returns the results of the others together with the error.
func DisconnectClients(ctx context.Context, client *kgo.Client, selected extension.Disconnect) (map[int32]int, error) {
	cluster, results, errs, err := callBrokers(ctx, client, call.Disconnect, selected)
	if err != nil {
		return nil, err
	}
	closed := map[int32]int{}
	var failures []error
	for i, b := range cluster.Brokers {
		if errs[i] != nil {
			failure := WrapError(fmt.Sprint("disconnect the clients of broker ", b.NodeID), errs[i])
			failures = append(failures, describeTimeout(failure))
			continue
		}
		closed[b.NodeID] = results[i].Connections
	}
	return closed, errors.Join(failures...)
}
