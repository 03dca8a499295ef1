package topics

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// SalvageTimeout is how long a client waits for Salvage, which reads the whole log. The broker continues after that.
const SalvageTimeout = 15 * time.Minute

// Salvage has the broker with a partition's only replica give up its damaged records; see extension.Salvage. After an
// error, it returns the offsets that are known to have been given up.
func Salvage(ctx context.Context, client *kgo.Client, asked extension.Salvage) ([]extension.LostOffsets, error) {
	broker, err := brokerToSalvage(ctx, client, asked)
	if err != nil {
		return nil, err
	}
	result, err := call.Salvage.Send(ctx, client.Broker(int(broker)), asked)
	if err != nil {
		return nil, err
	}
	if result.Error != "" {
		return result.Lost, errors.New(result.Error)
	}
	return result.Lost, nil
}

// brokerToSalvage returns the partition's leader, or else a replica that is offline, or else any replica.
func brokerToSalvage(ctx context.Context, client *kgo.Client, asked extension.Salvage) (int32, error) {
	ctx, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
	defer cancel()
	cluster, err := kadm.NewClient(client).Metadata(ctx, asked.Topic)
	if err != nil {
		return -1, err
	}
	topic := cluster.Topics[asked.Topic]
	p := topic.Partitions[asked.Partition]
	switch {
	case topic.Err != nil:
		return -1, topic.Err
	case len(p.Replicas) == 0:
		return -1, errors.New("the topic has no such partition")
	case p.Leader >= 0:
		return p.Leader, nil
	case len(p.OfflineReplicas) > 0:
		return p.OfflineReplicas[0], nil
	}
	return p.Replicas[0], nil
}
