package topics

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// DiscardedRecords is the records that a cluster keeps for log.discarded.retention.ms.
type DiscardedRecords struct {
	// Items is sorted by topic, partition and time.
	Items []DiscardedItem `json:"discarded"`
	// More counts the items that brokers left out, beyond extension.MaxListed each.
	More int `json:"more"`
	// Missing lists why the result is incomplete.
	Missing []error `json:"-"`
}

// DiscardedItem is one set of discarded records, and the broker that has or reported it.
type DiscardedItem struct {
	Broker int32 `json:"broker"`
	extension.Discarded
}

// ListDiscarded asks every broker for the discarded records on its disks and in the remote store. It needs DESCRIBE on
// the cluster, and lists only the topics that the client may describe.
func ListDiscarded(ctx context.Context, client *kgo.Client) (DiscardedRecords, error) {
	list := DiscardedRecords{Items: []DiscardedItem{}}
	statuses, err := admin.AskBrokers(ctx, client, "list the discarded records of", admin.RequestNodeStatus)
	list.Missing = statuses.Missing
	if err = cmp.Or(err, statuses.AllFailed()); err != nil {
		return list, err
	}
	remote := map[string]bool{} // every broker reports a deleted topic's objects
	for i, status := range statuses.Values {
		list.More += status.MoreDiscarded
		for _, d := range status.Discarded {
			if !d.Remote || !remote[d.Location] {
				list.Items, remote[d.Location] = append(list.Items, DiscardedItem{statuses.Brokers[i], d}), d.Remote
			}
		}
	}
	if err := admin.CheckNoneFenced(ctx, client); err != nil {
		list.Missing = append(list.Missing, err)
	}
	slices.SortFunc(list.Items, func(a, b DiscardedItem) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition),
			cmp.Compare(a.Time, b.Time))
	})
	return list, nil
}

// PurgeDiscarded lets the brokers delete the records that were discarded before a time in Unix ms. They do so in the
// background. It needs ALTER_CONFIGS on the cluster.
func PurgeDiscarded(ctx context.Context, client *kgo.Client, before int64) error {
	return ChangeState(ctx, client, "purge the discarded records", extension.StateChange{PurgeBefore: &before})
}

// SetAcknowledgements replaces the acknowledged findings. It needs ALTER_CONFIGS on the cluster.
func SetAcknowledgements(ctx context.Context, client *kgo.Client, entries []string) error {
	if entries == nil {
		entries = []string{} // nil would keep the current ones
	}
	return ChangeState(ctx, client, "acknowledge the findings", extension.StateChange{Acknowledged: entries})
}

// ResumeRetention ends the pause of retention and compaction that follows a restore or a quorum recovery. It needs
// ALTER_CONFIGS on the cluster.
func ResumeRetention(ctx context.Context, client *kgo.Client) error {
	return ChangeState(ctx, client, "resume retention", extension.StateChange{RetentionPausedUntil: new(int64(0))})
}

// AdmitApplications lets the brokers of a cluster that waits for a restore serve applications. It needs ALTER_CONFIGS on the
// cluster.
func AdmitApplications(ctx context.Context, client *kgo.Client) error {
	return ChangeState(ctx, client, "admit applications", extension.StateChange{AdmitApplications: true})
}

// ChangeState changes the state of the cluster. what names the change in an error. It needs ALTER_CONFIGS on the cluster.
func ChangeState(ctx context.Context, client *kgo.Client, what string, change extension.StateChange) error {
	err := admin.Retry(ctx, client, func() error {
		_, err := call.ChangeState.Send(ctx, client, change)
		return err
	})
	return admin.WrapError(what, err)
}
