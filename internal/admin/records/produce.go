package records

import (
	"context"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
)

// DiagnoseProduceStall returns why writes to a topic are blocked, or "" if it finds no cause.
func DiagnoseProduceStall(ctx context.Context, client *kgo.Client, topic string) string {
	ctx, cancel := context.WithTimeout(ctx, 2*admin.QueryTimeout)
	defer cancel()
	metadata, err := kadm.NewClient(client).Metadata(ctx, topic)
	if err != nil {
		return fmt.Sprintf("no response from the cluster (%v)", err)
	}
	var leaderless []string
	for _, p := range metadata.Topics[topic].Partitions.Sorted() {
		if p.Leader < 0 {
			leaderless = append(leaderless, fmt.Sprint(p.Partition))
		}
	}
	if len(leaderless) > 0 {
		return fmt.Sprintf(
			"partition %s of %s has no leader; see `stele topic describe %s` and `stele cluster log-dirs`",
			strings.Join(leaderless, ", "), topic, topic)
	}
	if why := mirror.DiagnoseHandover(ctx, client, topic); why != "" {
		return why
	}
	var brokerList []admin.Broker
	for _, b := range metadata.Brokers {
		brokerList = append(brokerList, admin.Broker{Broker: b.NodeID})
	}
	dirs, errs := brokers.VolumesOfEach(ctx, client, brokerList)
	if len(errs) > 0 {
		return ""
	}
	for _, d := range dirs {
		if d.DiskSpace != nil && d.DiskSpace.Level == "reserve" {
			return fmt.Sprintf("log directory %s of broker %d is full (%s free); writes resume when space is freed",
				d.Dir, d.Broker, humanize.Bytes(d.Usable))
		}
	}
	return ""
}
