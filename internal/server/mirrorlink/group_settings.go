package mirrorlink

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// deniedPause is how long a link does not repeat a request for group settings that the source has denied. The
	// source logs every denial, and most groups have no settings.
	deniedPause = 20 * time.Second
	// maxConfiguredGroups bounds the groups without offsets whose settings a link reads.
	maxConfiguredGroups = 10_000
	// groupsPerReport keeps a report of group settings below the controller's limit on records.
	groupsPerReport = 100
)

// denials has what the source has denied a link since a point in time.
type denials struct {
	since time.Time
	// listing is set if the source has denied the list of the groups that have settings.
	listing bool
	groups  map[string]bool
}

func groupResource(id string) metadata.ConfigResource {
	return metadata.ConfigResource{Type: metadata.ResourceGroup, Name: id}
}

// syncGroupSettings copies the settings of groups, such as share.auto.offset.reset. A group's settings follow the
// source as a whole, until someone changes one of them here.
func (r *round) syncGroupSettings(ctx context.Context) {
	owner := metadata.MirrorOwner(r.definition.Name)
	settings := r.readGroupSettings(ctx, r.copiedGroups())
	changes := map[string]map[string]string{}
	for _, id := range slices.Sorted(maps.Keys(settings)) {
		wanted, stored := settings[id], r.image.Config(groupResource(id))
		isCopy := len(stored) == 0 || r.image.ConfigOwner(groupResource(id)) == owner
		switch isEqual := maps.Equal(wanted, stored); {
		case isCopy && isEqual:
		case !isCopy && !isEqual:
			r.omitted.add("group", id, "settings that were changed in this cluster differ from the source's, and stay")
		case len(changes) < groupsPerReport:
			// The link also takes over settings that equal the source's, as those of an old source do after a reversal.
			changes[id] = wanted
		}
	}
	if len(changes) > 0 {
		r.report(ctx, "group-settings", extension.MirrorReport{GroupSettings: changes})
	}
}

// readGroupSettings returns, by group, the settings that the group should have here. It omits the groups whose settings
// the source has not returned.
func (r *round) readGroupSettings(ctx context.Context, groups *groupsSummary) map[string]map[string]string {
	// Groups have had settings since KIP-848.
	if r.highestVersion(ctx, kmsg.ConsumerGroupHeartbeat) < 0 {
		return nil
	}
	if time.Since(r.denied.since) > deniedPause {
		r.denied = denials{since: time.Now(), groups: map[string]bool{}}
	}
	isShare := map[string]bool{}
	for _, id := range r.groupsWithOnlySettings(ctx, groups) {
		isShare[id] = false
	}
	for _, key := range groups.atSource {
		isShare[key.id] = key.share
	}
	ids := slices.Sorted(maps.Keys(isShare))
	allowed := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return r.denied.groups[id] })
	defaults := valuesOf(r.layers().DescribeGroup(nil))
	settings := map[string]map[string]string{}
	err := r.describeConfigs(ctx, kmsg.ConfigResourceTypeGroupConfig, allowed, func(described describedConfigs) {
		switch id := described.ResourceName; described.ErrorCode {
		case 0:
			settings[id] = r.groupOverrides(id, described.Configs, defaults)
		case kerr.InvalidRequest.Code: // Kafka 3.7 to 3.9 have the protocol of KIP-848, but not its settings
		case kerr.GroupAuthorizationFailed.Code:
			r.denied.groups[id] = true
		default:
			r.problem("group-settings", id, "the source does not return the group's settings: "+codeName(described.ErrorCode))
		}
	})
	if err != nil {
		r.problem("group-settings", "", err.Error())
	}
	const denied = "the source denies the link DESCRIBE_CONFIGS on the group, so its settings are unknown; grant it there"
	for _, id := range ids {
		// The settings of a share group decide which records it gets. Those of other groups are only timeouts.
		if r.denied.groups[id] && isShare[id] {
			r.problem("group-settings", id, denied)
		} else if r.denied.groups[id] {
			r.omitted.add("group", id, denied)
		}
	}
	return settings
}

// highestVersion returns the highest version of an API that the source's current broker has, or -1.
func (r *round) highestVersion(ctx context.Context, api kmsg.Key) int16 {
	conn, err := r.source.connect(ctx, r.source.current)
	if err != nil {
		r.problem("group-settings", "", err.Error())
		return -1
	}
	_, highest, supported := conn.PeerVersions(api.Int16())
	if !supported {
		return -1
	}
	return highest
}

// groupsWithOnlySettings returns the selected groups that have no offset in the link's topics here, but settings at the
// source or copied settings here. A share group that has never run may depend on share.auto.offset.reset=earliest.
func (r *round) groupsWithOnlySettings(ctx context.Context, groups *groupsSummary) (ids []string) {
	// With only --topics, nothing shows that such a group has to do with the link.
	selectsByName := r.definition.Topics == "" || r.definition.Groups != ""
	if r.state != extension.MirrorFollowing || groups.here == nil {
		return nil
	}
	if selectsByName {
		ids = r.listConfiguredGroups(ctx)
	}
	owner := metadata.MirrorOwner(r.definition.Name)
	// A former source has the original settings. If the current source has deleted their copies, it no longer lists the
	// group, and the settings would return unnoticed with the next promotion.
	hasOriginals := selectsByName && len(r.reversedTopics()) > 0
	for resource := range r.image.ConfigResources().All() {
		if resource.Type == metadata.ResourceGroup && (hasOriginals || r.image.ConfigOwner(resource) == owner) {
			ids = append(ids, resource.Name)
		}
	}
	return slices.DeleteFunc(ids, func(id string) bool { return groups.here[id] || !r.selection.groups.MatchString(id) })
}

// listConfiguredGroups returns the groups that have settings at the source, if it can list them (KIP-1142).
func (r *round) listConfiguredGroups(ctx context.Context) (ids []string) {
	if !r.denied.listing && r.highestVersion(ctx, kmsg.ListConfigResources) >= 1 {
		req := kmsg.NewPtrListConfigResourcesRequest()
		req.ResourceTypes = []int8{metadata.ResourceGroup}
		resp, err := request[*kmsg.ListConfigResourcesResponse](ctx, r.source, r.source.current, req)
		if err != nil {
			r.problem("group-settings", "", err.Error())
			return nil
		}
		r.denied.listing = resp.ErrorCode != 0
		for _, resource := range resp.ConfigResources {
			ids = append(ids, resource.Name)
		}
	}
	const subject = "settings of groups that have no offsets yet"
	if r.denied.listing {
		r.omitted.add(subject, "", "the link can list them only with DESCRIBE_CONFIGS on the source's cluster")
	}
	if len(ids) > maxConfiguredGroups {
		r.omitted.add(subject, "", "the source has more than %d groups with settings", maxConfiguredGroups)
		return nil
	}
	return ids
}

// groupOverrides selects the settings of a source's group that it can have here. defaults are this cluster's.
func (r *round) groupOverrides(id string, entries []configEntry, defaults map[string]string) map[string]string {
	overrides := map[string]string{}
	for _, entry := range entries {
		def, known := config.GroupDef(entry.Name)
		if !known || entry.Value == nil || entry.Source != kmsg.ConfigSourceGroupConfig {
			r.noteUncopied("group", id, entry, defaults)
			continue
		}
		err := checkValue(def, *entry.Value)
		if entry.Name == config.PerGroupErrorsDeadletterqueueTopicName.Name() && r.isOtherLocalTopic(*entry.Value) {
			// The source could otherwise make this cluster write to any of its dead letter topics.
			err = fmt.Errorf("topic %s of this cluster is not mirrored by the link", *entry.Value)
		}
		if err != nil {
			r.omitted.add("group", id, "the source's %s is not copied: %.200v", entry.Name, err)
			continue
		}
		overrides[entry.Name] = *entry.Value
	}
	return overrides
}

func (r *round) isOtherLocalTopic(name string) bool {
	topic, exists := r.image.Topic(name)
	return exists && !r.definition.Owns(r.image.MirroredTopic(topic.ID))
}
