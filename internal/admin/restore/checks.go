package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// describeCluster reads the state of the cluster, and checks the client's permission and the brokers' settings.
func (r *Restore) describeCluster(ctx context.Context) error {
	state, err := call.Restore.Send(ctx, r.client, extension.Restore{}) // changes nothing
	if errors.Is(err, kerr.ClusterAuthorizationFailed) {
		return admin.WrapError("restore", err, "a restore requires ALTER on the cluster; use a super user")
	}
	if err != nil {
		return admin.WrapError("restore", err)
	}
	r.unfinished, r.producerIDsIssued = state.Unfinished, state.ProducerIDsIssued
	r.existing, err = kadm.NewClient(r.client).ListTopicsWithInternal(ctx)
	if err != nil {
		return admin.WrapError("list topics", err)
	}
	r.status, err = backup.DescribeTier(ctx, r.client)
	if err = cmp.Or(err, errors.Join(r.status.Missing...)); err != nil {
		return err
	}
	if r.status.ClusterID != r.ClusterID {
		return fmt.Errorf("the cluster has the ID %s: format its nodes with cluster.id=%s", r.status.ClusterID, r.ClusterID)
	}
	if r.status.ApplicationsWait != "" && r.o.Copies() {
		return fmt.Errorf("%s; first run `stele backup restore --all` without --replace", r.status.ApplicationsWait)
	}
	return r.checkBrokers()
}

// checkBrokers checks that all brokers can use the store as the restore needs, and sets Incarnation.
func (r *Restore) checkBrokers() error {
	for _, b := range r.status.Brokers {
		r.Incarnation = max(r.Incarnation, b.Incarnation)
		switch {
		case !b.Enabled:
			return fmt.Errorf("broker %d needs remote.log.storage.system.enable=true", b.Broker)
		case r.o.Rehearse && !b.ReadOnly:
			return fmt.Errorf("broker %d could write to the store; a rehearsal needs "+
				"remote.log.storage.read.only=true on every broker", b.Broker)
		case b.ReadOnly && r.o.TakesOver():
			return fmt.Errorf("broker %d has remote.log.storage.read.only=true; pass --rehearse, or remove "+
				"the setting to take over from the old cluster", b.Broker)
		case b.Error != "" && r.status.ApplicationsWait == "": // the store refuses an empty cluster until it has taken over
			r.warn("broker %d: %s", b.Broker, b.Error)
		}
	}
	return nil
}

// checkLost rejects a restore with the original topic IDs, unless the cluster is new or that restore is unfinished.
func (r *Restore) checkLost(ctx context.Context) error {
	if r.o.Copies() {
		return nil
	}
	stored, err := r.bucket.Incarnation(ctx)
	if err != nil {
		return err
	}
	if r.Incarnation > stored {
		return fmt.Errorf("the cluster has store epoch %d, but the store only %d: check the store's URL", r.Incarnation, stored)
	}
	for _, topic := range r.unfinished {
		if topic.Source != topic.ID {
			continue // a copy
		}
		if r.o.TakesOver() && r.Incarnation < stored {
			return fmt.Errorf("another cluster has taken over the store in store epoch %d since this restore began; to "+
				"take it back, start again with empty disks", stored)
		}
		return nil
	}
	deleted, err := topics.RestorableUntil(ctx, admin.ViaBootstrap(r.client))
	if err != nil {
		return admin.WrapError("list the deleted topics", err)
	}
	topics := r.point.Metadata.Topics
	if r.status.ApplicationsWait == "" {
		// A running cluster may have replaced every topic of the point.
		topics = slices.Concat(topics, r.stored)
	}
	for _, d := range topics {
		_, wasDeletedHere := deleted[d.ID]
		if wasDeletedHere || kafka.UUID(r.existing[d.Name].ID) == d.ID {
			return ErrNotLost
		}
	}
	if r.producerIDsIssued && r.o.TakesOver() {
		r.warn("producers have already connected to this cluster, and their IDs may collide with restored ones; restart " +
			"them before they write to a restored topic")
	}
	return nil
}

// checkTopics lets the controller validate each topic, before Run changes anything.
func (r *Restore) checkTopics(ctx context.Context) error {
	for _, t := range r.Topics {
		if t.Exists {
			continue
		}
		if minISR, _ := strconv.Atoi(t.configs["min.insync.replicas"]); minISR > int(t.ReplicationFactor) {
			r.warn("topic %s has min.insync.replicas=%d but only %s", t.Topic, minISR,
				humanize.Plural(int(t.ReplicationFactor), "replica"))
		}
		check := *t
		check.Partitions = t.Partitions[:min(len(t.Partitions), partitionBatch)]
		if !r.o.Copies() {
			// The settings may be valid only with the cluster-wide defaults, which are not restored yet.
			check.configs = nil
		}
		if t.Tiered {
			check.configs = map[string]string{"remote.storage.enable": "true", "cleanup.policy": "delete"}
		}
		err := r.createTopic(ctx, &check, true)
		if errors.Is(err, kerr.InvalidReplicationFactor) {
			return fmt.Errorf("%w; start more brokers, or pass --replication-factor", err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

const firstReleaseWarning = "a node runs release 0.1.0, so a transaction that commits during the restore can survive in only some of " +
	"the topics, unless their producers are stopped"

// checkReleases sets hasFirstRelease. A node of that release would serve a copy that waits, and could not end the wait if it became
// the active controller.
func (r *Restore) checkReleases(ctx context.Context) error {
	if !r.o.Replace {
		return nil
	}
	registered, err := brokers.Loads(ctx, r.client)
	if err != nil {
		return err
	}
	brokers.AddReleases(ctx, r.client, registered)
	r.hasFirstRelease = slices.ContainsFunc(registered, func(b *brokers.BrokerLoad) bool { return b.Release == brokers.FirstRelease })
	if r.hasFirstRelease {
		r.warn(firstReleaseWarning)
	}
	return nil
}

// checkCoordinators rejects a cluster that has too few brokers for the topics that hold the offsets. The restore would
// otherwise fail only after it has locked out the old cluster, and the remedy needs a restart of the nodes.
func (r *Restore) checkCoordinators(ctx context.Context) error {
	var settings []string
	if !r.existing.Has(kafka.GroupTopic) && len(r.Groups) > 0 {
		settings = append(settings, config.OffsetsTopicReplicationFactor.Name())
	}
	isShareGroup := func(group string) bool { return r.offsets[group][0].isShare }
	if !r.existing.Has(kafka.ShareTopic) && slices.ContainsFunc(r.Groups, isShareGroup) {
		settings = append(settings, config.ShareCoordinatorStateTopicReplicationFactor.Name())
	}
	brokerList := r.status.Brokers
	if len(settings) == 0 || len(brokerList) == 0 {
		return nil
	}
	registered, err := brokers.Loads(ctx, r.client) // a stopped broker can be given replicas too
	if err != nil {
		return err
	}
	// A client that may not read the settings learns of the problem when the offsets are committed.
	resources, _ := kadm.NewClient(r.client).DescribeBrokerConfigs(ctx, brokerList[0].Broker)
	for _, resource := range resources {
		for _, c := range resource.Configs {
			replicas, _ := strconv.Atoi(c.MaybeValue())
			singleNodeDefault := len(registered) == 1 && c.Source == kmsg.ConfigSourceDefaultConfig // which stands for 1
			if slices.Contains(settings, c.Key) && replicas > len(registered) && !singleNodeDefault {
				return fmt.Errorf("the offsets cannot be restored, because the cluster has %s=%d but only %s; start more "+
					"brokers, or lower that setting on all nodes", c.Key, replicas, humanize.Plural(len(registered), "broker"))
			}
		}
	}
	return nil
}
