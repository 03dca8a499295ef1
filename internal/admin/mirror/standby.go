package mirror

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// StandbyLink returns the link that keeps this cluster's users equal to those of a primary now, or "".
func (m Mirrors) StandbyLink() string {
	for _, link := range m.Links {
		if link.Standby && link.State == extension.MirrorFollowing {
			return link.Name
		}
	}
	return ""
}

// UnusedNamesakes returns this cluster's topics that have the name of a topic at the source of a new link, and have never had a record.
// `stele apply` creates such topics in a standby that has no link yet, and a link leaves an existing topic alone.
func UnusedNamesakes(ctx context.Context, client *kgo.Client, spec MirrorSpec) (unused []string, _ error) {
	source, err := probeSource(ctx, admin.ViaBootstrap(client), extension.MirrorProbe{Link: spec.Name, Definition: spec.definition("")})
	if err != nil {
		return nil, err
	}
	mirrors, err := Describe(ctx, client, extension.MirrorQuery{})
	if err != nil {
		return nil, err
	}
	listed, err := admin.RequestMetadata(ctx, client)
	if err != nil {
		return nil, admin.WrapError("list the topics", err)
	}
	for _, t := range listed.Topics {
		name := admin.StringOrEmpty(t.Topic)
		isNamesake := func(other extension.SourceTopic) bool { return other.Topic == name && other.ID != t.TopicID }
		isMirror := func(m MirroredTopic) bool { return m.ID == t.TopicID }
		if !slices.ContainsFunc(source.Topics, isNamesake) || slices.ContainsFunc(mirrors.Topics, isMirror) {
			continue
		}
		topic := MirroredTopic{MirrorTopic: extension.MirrorTopic{Topic: name, Partitions: int32(len(t.Partitions))}}
		ends := offsetsAt(ctx, client, eachPartition([]MirroredTopic{topic}, admin.AtHighWatermark))
		isUnused := len(ends) == len(t.Partitions)
		for _, end := range ends {
			isUnused = isUnused && end == 0
		}
		if isUnused {
			unused = append(unused, name)
		}
	}
	return unused, nil
}
