package group

import (
	"cmp"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// MaxSizes holds the limits that can change while a coordinator runs. Zero selects Kafka's default.
type MaxSizes struct {
	// Classic, Consumer, Share and Streams are the largest number of members for each type of group.
	Classic, Consumer, Share, Streams int
	// OffsetMetadata is the longest metadata of a committed offset, counted in UTF-16 units as Kafka does. A negative
	// value allows none.
	OffsetMetadata int
}

// NewMaxSizes returns the limits that a broker's settings give.
func NewMaxSizes(settings config.BrokerValues) MaxSizes {
	return MaxSizes{
		Classic:  settings.Int(config.GroupMaxSize),
		Consumer: settings.Int(config.GroupConsumerMaxSize),
		Share:    settings.Int(config.GroupShareMaxSize),
		Streams:  settings.Int(config.GroupStreamsMaxSize),
		// The setting allows no metadata with 0, which would select the default here.
		OffsetMetadata: cmp.Or(settings.Int(config.OffsetMetadataMaxBytes), -1),
	}
}

var defaultMaxSizes = NewMaxSizes(config.Defaults().Values())

// maxSizes returns the limits that apply now.
func (c *Config) maxSizes() MaxSizes {
	if c.MaxSizes == nil {
		return defaultMaxSizes
	}
	sizes := c.MaxSizes()
	return MaxSizes{
		Classic:        cmp.Or(sizes.Classic, defaultMaxSizes.Classic),
		Consumer:       cmp.Or(sizes.Consumer, defaultMaxSizes.Consumer),
		Share:          cmp.Or(sizes.Share, defaultMaxSizes.Share),
		Streams:        cmp.Or(sizes.Streams, defaultMaxSizes.Streams),
		OffsetMetadata: cmp.Or(sizes.OffsetMetadata, defaultMaxSizes.OffsetMetadata),
	}
}

// Usage is how much of the limits on groups is in use.
type Usage struct {
	// Memory and Reserve are those of the Config.
	Memory, Reserve extension.LimitUsage
	// The others are the members of the largest group of each type.
	Classic, Consumer, Share, Streams extension.LimitUsage
}

// NewUsage returns the usage of a coordinator with this configuration, before any shard is added.
func NewUsage(c Config) Usage {
	sizes := c.maxSizes()
	members := func(setting string, limit int) extension.LimitUsage {
		return extension.LimitUsage{Name: setting, Unit: "member", WhenFull: extension.Rejects, Limit: int64(limit)}
	}
	return Usage{
		Memory:   c.Memory.Usage("group.coordinator.max.bytes"),
		Reserve:  c.Reserve.Usage("existing-group-memory"),
		Classic:  members("group.max.size", sizes.Classic),
		Consumer: members("group.consumer.max.size", sizes.Consumer),
		Share:    members("group.share.max.size", sizes.Share),
		Streams:  members("group.streams.max.size", sizes.Streams),
	}
}

// AddUsage returns u with the groups of this shard taken into account.
func (s *Shard) AddUsage(u Usage) Usage {
	note := func(size *extension.LimitUsage, id string, members int) {
		size.NoteUser(extension.GroupUser, id, int64(members))
	}
	for id, g := range s.soft.groups {
		note(&u.Classic, id, len(g.members))
	}
	for id, g := range s.replicated.consumers {
		note(&u.Consumer, id, len(g.members.Newest()))
	}
	for id, g := range s.replicated.shares {
		note(&u.Share, id, len(g.members.Newest()))
	}
	for id, g := range s.replicated.streams {
		note(&u.Streams, id, len(g.members.Newest()))
	}
	return u
}

// Limits returns the usage as a list.
func (u Usage) Limits() []extension.LimitUsage {
	return []extension.LimitUsage{
		u.Memory, u.Classic.OfLargestUser(), u.Consumer.OfLargestUser(), u.Share.OfLargestUser(),
		u.Streams.OfLargestUser(), u.Reserve,
	}
}
