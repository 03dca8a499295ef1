package node

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// startGroups creates the group coordinator.
func (b *brokerPart) startGroups() {
	b.groups = coordinator.New(coordinator.Options{
		Broker: coordinatorBroker{b},
		Config: group.Config{
			MinSessionTimeout:      zeroAsDisabled(b.config.Duration(config.GroupMinSessionTimeoutMs)),
			MaxSessionTimeout:      b.config.Duration(config.GroupMaxSessionTimeoutMs),
			InitialRebalanceDelay:  zeroAsDisabled(b.config.Duration(config.GroupInitialRebalanceDelayMs)),
			MaxSizes:               func() group.MaxSizes { return *b.state.groupSizes.Load() },
			OffsetsRetention:       b.config.Duration(config.OffsetsRetentionMinutes),
			RetentionCheckInterval: b.config.Duration(config.OffsetsRetentionCheckIntervalMs), NewUUID: newMemberUUID,
			Clocks:            &b.clocks,
			Memory:            &b.state.groups,
			Reserve:           &b.state.existingGroups,
			ConsumerAssignors: b.config.ConsumerAssignors(),
			NoUpgrade:         !mayMigrate(b.config, "upgrade"), NoDowngrade: !mayMigrate(b.config, "downgrade"),
			RegexRefreshInterval: b.config.Duration(config.GroupConsumerRegexRefreshIntervalMs),
			ConsumerSettings:     groupSettings(b.config, b.id, config.ConsumerMembers),
			ShareSettings:        groupSettings(b.config, b.id, config.ShareMembers),
			StreamsSettings:      streamsSettings(b.config, b.id),
		},
		Now: b.coordinatorTime, CommitTimeout: b.config.Duration(config.OffsetsCommitTimeoutMs),
		Logger: b.logger, Ledger: b.ledger,
	})
	b.onStop(b.groups.Close)
}

// followReaders keeps the positions for which retention waits up to date, until ctx ends.
func (b *brokerPart) followReaders(ctx context.Context) {
	interbroker.FollowReaders(ctx, b.lifecycle, b.config.InterBrokerListener(),
		b.config.Duration(config.LogRetentionCheckIntervalMs), b.replicas.SetReaders)
}

// mayMigrate reports whether group.consumer.migration.policy allows online migration in a direction, "upgrade" or
// "downgrade" (KIP-848).
func mayMigrate(c *config.Broker, direction string) bool {
	policy := strings.ToLower(c.String(config.GroupConsumerMigrationPolicy))
	return policy == "bidirectional" || policy == direction
}

// groupValues resolves the config of a group, falling back to the broker's.
func groupValues(image *metadata.Image, static *config.Broker, nodeID int32, id string) config.GroupValues {
	own := image.Config(metadata.ConfigResource{Type: metadata.ResourceGroup, Name: id})
	return lifecycle.Layers(image, static, nodeID).Group(own)
}

// groupSettings returns a function that resolves the settings of a consumer or share group.
func groupSettings(
	static *config.Broker, nodeID int32, keys config.MemberKeys,
) func(*metadata.Image, string) group.ConsumerSettings {
	// Every heartbeat needs the settings, and most groups have none of their own.
	type defaults struct {
		image    *metadata.Image
		settings group.ConsumerSettings
	}
	var cached atomic.Pointer[defaults]
	return func(image *metadata.Image, id string) group.ConsumerSettings {
		plain := len(image.Config(metadata.ConfigResource{Type: metadata.ResourceGroup, Name: id})) == 0
		if d := cached.Load(); plain && d != nil && d.image == image {
			return d.settings
		}
		settings := group.NewConsumerSettings(groupValues(image, static, nodeID, id), keys)
		if plain {
			cached.Store(&defaults{image, settings})
		}
		return settings
	}
}

func streamsSettings(static *config.Broker, nodeID int32) func(*metadata.Image, string) group.StreamsSettings {
	return func(image *metadata.Image, id string) group.StreamsSettings {
		values := groupValues(image, static, nodeID, id)
		return group.StreamsSettings{
			ConsumerSettings: group.NewConsumerSettings(values, config.StreamsMembers),
			InitialDelay:     values.Duration(config.PerGroupStreamsInitialRebalanceDelayMs),
			Standbys:         values.Int(config.PerGroupStreamsNumStandbyReplicas),
			RackTags:         values.List(config.PerGroupStreamsRackAwareAssignmentTags),
		}
	}
}

// newMemberUUID returns the random suffix of a member ID, a version 4 UUID.
func newMemberUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
