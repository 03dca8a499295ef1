package mirrorlink

import (
	"fmt"
	"maps"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

var ordersID = kafka.UUID{1, 1}

// roundWith returns a round of a link that mirrors the topic orders, in a cluster that also has the topic local.
func roundWith(t *testing.T, settings extension.MirrorSettings) *round {
	definition := &metadata.MirrorLink{Name: "east", MirrorSettings: settings}
	delta := metadata.NewDelta(metadata.EmptyImage())
	for _, rec := range []metadata.Record{
		&metadata.TopicRecord{Name: "orders", TopicID: ordersID}, &metadata.TopicRecord{
			Name: "local", TopicID: kafka.UUID{2, 2},
		}, &metadata.PartitionRecord{TopicID: ordersID},
		(&metadata.MirroredTopic{ID: ordersID, Link: "east", State: extension.MirrorFollowing}).Record(),
	} {
		if err := delta.Replay(rec, 0); err != nil {
			t.Fatal(err)
		}
	}
	return &round{link: &link{definition: definition, selection: newSelection(settings)}, image: delta.Apply(0, 0)}
}

func TestInternalTopicsAreNeverSelected(t *testing.T) {
	for _, c := range []struct {
		pattern string
		topic   sourceTopic
		want    bool
	}{
		{"", sourceTopic{name: "orders"}, true},
		{"", sourceTopic{name: "_schemas"}, true},
		{"", sourceTopic{name: "__amazon_msk_canary"}, false},
		{"__mine", sourceTopic{name: "__mine"}, true},
		{".*", sourceTopic{name: kafka.EventTopic}, false},
		{".*", sourceTopic{name: "marked", internal: true}, false},
		{"order|payments", sourceTopic{name: "orders"}, false},
	} {
		if got := newSelection(extension.MirrorSettings{Topics: c.pattern}).hasTopic(&c.topic); got != c.want {
			t.Errorf("the pattern %q selects %s: %v, want %v", c.pattern, c.topic.name, got, c.want)
		}
	}
}

func TestATopicFailsOnlyIfMostBrokersOfTheSourceRespondAndNoneHasIt(t *testing.T) {
	unknown := kmsg.MetadataResponseTopic{ErrorCode: kerr.UnknownTopicOrPartition.Code}
	same, other := kmsg.MetadataResponseTopic{TopicID: ordersID}, kmsg.MetadataResponseTopic{TopicID: kafka.UUID{3, 3}}
	for name, c := range map[string]struct {
		views []kmsg.MetadataResponseTopic
		want  extension.MirrorCause
	}{
		"one stale broker":    {[]kmsg.MetadataResponseTopic{unknown, same, same}, ""},
		"only one responds":   {[]kmsg.MetadataResponseTopic{unknown}, ""},
		"one still has it":    {[]kmsg.MetadataResponseTopic{other, other, same}, ""},
		"two do not know it":  {[]kmsg.MetadataResponseTopic{unknown, unknown}, extension.MirrorSourceDeleted},
		"one has a successor": {[]kmsg.MetadataResponseTopic{other, unknown}, extension.MirrorSourceRecreated},
	} {
		var got extension.MirrorCause
		if failure := agreedFailure(&metadata.Topic{ID: ordersID}, c.views, 3); failure != nil {
			got = failure.Cause
		}
		if got != c.want {
			t.Errorf("%s: got the cause %q, want %q", name, got, c.want)
		}
	}
}

func TestAMirrorKeepsRecordsAsItsSourceDoesAndPlacesThemByItself(t *testing.T) {
	r := roundWith(t, extension.MirrorSettings{})
	entry := func(name, value string, source kmsg.ConfigSource) kmsg.DescribeConfigsResponseResourceConfig {
		return kmsg.DescribeConfigsResponseResourceConfig{Name: name, Value: &value, Source: source}
	}
	own, inherited := kmsg.ConfigSourceDynamicTopicConfig, kmsg.ConfigSourceStaticBrokerConfig
	got := r.overrides("orders", []kmsg.DescribeConfigsResponseResourceConfig{
		entry("retention.ms", "-1", inherited), entry("cleanup.policy", "delete", inherited),
		entry("flush.ms", "5", inherited),
		entry("segment.ms", "7", own), entry("segment.bytes", "100", own), entry("min.insync.replicas", "2", own),
		entry("remote.storage.enable", "true", own), entry("vendor.placement", "x", own),
	}, map[string]string{"retention.ms": "604800000", "cleanup.policy": "delete"})
	if want := map[string]string{"retention.ms": "-1", "segment.ms": "7"}; !maps.Equal(got, want) ||
		len(r.problems) != 1 {
		t.Errorf("got %v with the problems %v, want %v and a problem for segment.bytes", got, r.problems, want)
	}
	changes := changedSettings(map[string]string{
		"retention.ms": "-1", "retention.bytes": "9", "min.insync.replicas": "2",
	}, got)
	if removed, present := changes["retention.bytes"]; len(changes) != 2 || !present || removed != nil ||
		changes["segment.ms"] == nil {
		t.Errorf("got the changes %v, want segment.ms set and retention.bytes removed", changes)
	}
}

func TestACLsOnTheClusterAndOnOtherTopicsAreNotCopied(t *testing.T) {
	r := roundWith(t, extension.MirrorSettings{Groups: "billing"})
	const topic, group, cluster = kmsg.ACLResourceTypeTopic, kmsg.ACLResourceTypeGroup, kmsg.ACLResourceTypeCluster
	for _, c := range []struct {
		kind    kmsg.ACLResourceType
		name    string
		pattern int8
		want    bool
	}{
		{topic, "orders", metadata.ACLLiteral, true}, {topic, "ord", metadata.ACLPrefixed, true}, {
			topic, "*", metadata.ACLLiteral, true,
		}, {topic, "local", metadata.ACLLiteral, false}, {topic, "loc", metadata.ACLPrefixed, false},
		{group, "billing", metadata.ACLLiteral, true}, {group, "other", metadata.ACLLiteral, false},
		{cluster, "kafka-cluster", metadata.ACLLiteral, false},
	} {
		acl := extension.MirrorACL{ResourceType: int8(c.kind), ResourceName: c.name, PatternType: c.pattern}
		if got := r.selectsACL(acl, []string{"orders"}); got != c.want {
			t.Errorf("%+v is selected: %v, want %v", acl, got, c.want)
		}
	}
}

func TestOffsetsAreCopiedWithTheirEpochsFromEveryFormOfOffsetFetch(t *testing.T) {
	partitions := []kmsg.OffsetFetchResponseGroupTopicPartition{{Offset: 7, LeaderEpoch: 4}, {Partition: 1, Offset: -1}}
	old := &kmsg.OffsetFetchResponse{Topics: []kmsg.OffsetFetchResponseTopic{{
		Topic: "orders", Partitions: []kmsg.OffsetFetchResponseTopicPartition{{Offset: 7, LeaderEpoch: 4}},
	}}}
	orders := &sourceTopic{name: "orders", id: ordersID}
	for form, fetched := range map[string]kmsg.OffsetFetchResponseGroup{
		"one group": onlyGroup("g", old),
		"by name":   {Topics: []kmsg.OffsetFetchResponseGroupTopic{{Topic: "orders", Partitions: partitions}, {Topic: "local", Partitions: partitions}}},
		"by ID":     {Topics: []kmsg.OffsetFetchResponseGroupTopic{{TopicID: ordersID, Partitions: partitions}}},
	} {
		var group sourceGroup
		newGroupReader(nil, []*sourceTopic{orders}, false).addCommitted(&group, fetched)
		want := []extension.GroupOffset{{TopicID: ordersID, Offset: 7, LeaderEpoch: 4}}
		if fmt.Sprint(group.offsets) != fmt.Sprint(want) {
			t.Errorf("%s: got %v, want %v", form, group.offsets, want)
		}
	}
}
