package mirrorlink

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

const (
	// settingsPerRequest is how many topics or groups one DescribeConfigs request names.
	settingsPerRequest = 500
	// maxValueBytes bounds a setting that is copied. The longest that makes sense is the name of a topic.
	maxValueBytes = 255
)

type (
	describedConfigs = kmsg.DescribeConfigsResponseResource
	configEntry      = kmsg.DescribeConfigsResponseResourceConfig
)

// recordSettings decide which records a topic accepts and keeps. They are copied even if the source's topic only
// inherits them from its brokers: a source with unlimited log.retention.ms must not get a mirror that keeps a week.
var recordSettings = []string{
	"cleanup.policy", "retention.ms", "retention.bytes", "delete.retention.ms", "min.compaction.lag.ms",
	"max.compaction.lag.ms", "max.message.bytes", "message.timestamp.type", "message.timestamp.before.max.ms",
	"message.timestamp.after.max.ms", "compression.type",
}

func (r *round) layers() config.Layers {
	return lifecycle.Layers(r.image, r.runner.opts.Config, r.runner.opts.Broker.NodeID())
}

func valuesOf(entries []config.Entry) map[string]string {
	values := map[string]string{}
	for _, entry := range entries {
		if entry.Value != nil {
			values[entry.Name] = *entry.Value
		}
	}
	return values
}

// describeConfigs calls visit once for each of the source's topics or groups in names, unless it returns an error.
func (r *round) describeConfigs(
	ctx context.Context, kind kmsg.ConfigResourceType, names []string, visit func(describedConfigs),
) error {
	for some := range slices.Chunk(names, settingsPerRequest) {
		req := kmsg.NewPtrDescribeConfigsRequest()
		awaited := map[string]bool{}
		for _, name := range some {
			awaited[name] = true
			req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{ResourceType: kind, ResourceName: name})
		}
		resp, err := request[*kmsg.DescribeConfigsResponse](ctx, r.source, r.source.current, req)
		if err != nil {
			return err
		}
		for _, resource := range resp.Resources {
			if awaited[resource.ResourceName] {
				delete(awaited, resource.ResourceName)
				visit(resource)
			}
		}
		if len(awaited) > 0 {
			return fmt.Errorf("the source at %s has sent an incomplete DescribeConfigs response", r.source.current)
		}
	}
	return nil
}

// describeTopics calls visit with the settings of each topic that the source returns, and notes problems for the others.
func (r *round) describeTopics(ctx context.Context, topics []*sourceTopic, visit func(string, []configEntry)) {
	var names []string
	for _, t := range topics {
		names = append(names, t.name)
	}
	slices.Sort(names)
	err := r.describeConfigs(ctx, kmsg.ConfigResourceTypeTopic, names, func(described describedConfigs) {
		switch name := described.ResourceName; described.ErrorCode {
		case 0:
			visit(name, described.Configs)
		case kerr.UnknownTopicOrPartition.Code: // just deleted, which the next round finds
		case kerr.TopicAuthorizationFailed.Code:
			r.problem("settings", name, "the source denies the link DESCRIBE_CONFIGS on this topic; grant it there")
		default:
			r.problem("settings", name, "the source does not return the topic's settings: "+codeName(described.ErrorCode))
		}
	})
	if err != nil {
		r.problem("settings", "", err.Error())
	}
}

// readSettings returns the overrides that the mirror of each topic should have. It omits the topics whose settings the
// source has not returned.
func (r *round) readSettings(ctx context.Context, topics []*sourceTopic) map[string]map[string]string {
	defaults := valuesOf(r.layers().DescribeTopic(nil))
	settings := map[string]map[string]string{}
	r.describeTopics(ctx, topics, func(name string, entries []configEntry) {
		settings[name] = r.overrides(name, entries, defaults)
	})
	return settings
}

// overrides selects the settings of a source's topic that its mirror needs as its own. defaults are this cluster's.
func (r *round) overrides(topic string, entries []configEntry, defaults map[string]string) map[string]string {
	here := maps.Clone(defaults)
	maps.Copy(here, r.image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic}))
	overrides := map[string]string{}
	for _, entry := range entries {
		if entry.Value == nil || !metadata.FollowsSource(entry.Name, r.definition.Standby) {
			r.noteUncopied("topic", topic, entry, here)
			continue
		}
		name, value := entry.Name, *entry.Value
		isOverride := entry.Source == kmsg.ConfigSourceDynamicTopicConfig
		inheritsOtherValue := slices.Contains(recordSettings, name) && value != defaults[name]
		if !isOverride && !inheritsOtherValue {
			r.noteUncopied("topic", topic, entry, defaults)
			continue
		}
		// Other brokers allow other values. One such setting must not keep the topic from being mirrored.
		if err := checkTopicValue(name, value); err != nil {
			r.problem("settings", topic, fmt.Sprintf("the source's %s is not copied: %.200v", name, err))
			continue
		}
		overrides[name] = value
	}
	return overrides
}

// checkTopicValue returns why a topic cannot have a value for a setting that Stele knows.
func checkTopicValue(name, value string) error {
	def, _ := config.TopicDef(name)
	if err := checkValue(def, value); err != nil {
		return err
	}
	return config.ValidateTopic(map[string]string{name: value})
}

func checkValue(def *config.Def, value string) error {
	if len(value) > maxValueBytes {
		return fmt.Errorf("its value has more than %d bytes", maxValueBytes)
	}
	return def.CheckChange(value)
}

// noteUncopied notes an omission for a setting of a topic or group that the link does not copy, if someone has chosen
// its value at the source and another is in effect here.
func (r *round) noteUncopied(kind, name string, entry configEntry, here map[string]string) {
	if entry.Source == kmsg.ConfigSourceDefaultConfig {
		return
	}
	valueHere, known := here[entry.Name]
	def, _ := config.TopicDef(entry.Name)
	switch {
	case entry.Value == nil:
		r.omitted.add(kind, name, "the source hides the value of %.100s", entry.Name)
	case !known && def != nil && def.OnlyIfSet:
		r.omitted.add(kind, name, "%s is %.100q at the source, and not set here", entry.Name, *entry.Value)
	case !known:
		r.omitted.add(kind, name, "the source has %.100s=%.100s, a setting that Stele does not offer", entry.Name, *entry.Value)
	case valueHere != *entry.Value:
		r.omitted.add(kind, name, "%s is %.100q at the source, and %.100q here", entry.Name, *entry.Value, valueHere)
	}
}

// changedSettings returns the changes that give a mirror with the stored overrides the wanted ones. nil removes one.
func changedSettings(stored, wanted map[string]string, ofStandby bool) map[string]*string {
	changes := map[string]*string{}
	for name, value := range wanted {
		if current, isSet := stored[name]; !isSet || current != value {
			changes[name] = &value
		}
	}
	for name := range stored {
		if _, keep := wanted[name]; !keep && metadata.FollowsSource(name, ofStandby) {
			changes[name] = nil
		}
	}
	return changes
}
