package mirrorlink

import (
	"fmt"
	"maps"
	"slices"
	"strings"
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

func TestTheSourceIsAskedForADeletedTopicOnlyOnceItsNameIsBack(t *testing.T) {
	r := roundWith(t, extension.MirrorSettings{})
	if r.isAbsenceExplained("orders", r.image.MirroredTopic(ordersID)) {
		t.Error("want the link to ask for a topic that has just disappeared")
	}
	kept := &metadata.MirroredTopic{Failure: extension.MirrorFailure{Cause: extension.MirrorSourceDeleted}}
	if !r.isAbsenceExplained("orders", kept) {
		t.Error("want no request for a topic that is known to be deleted")
	}
	r.topics = map[string]*sourceTopic{"orders": {name: "orders", id: kafka.UUID{3, 3}}}
	if r.isAbsenceExplained("orders", kept) {
		t.Error("want the link to ask whether the topic was created again")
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
	}, map[string]string{"retention.ms": "604800000", "cleanup.policy": "delete", "flush.ms": "5", "min.insync.replicas": "1",
		"remote.storage.enable": "false"})
	wantOmitted := []string{
		`topic orders: min.insync.replicas is "2" at the source, and "1" here`,
		`topic orders: remote.storage.enable is "true" at the source, and "false" here`,
		"topic orders: the source has vendor.placement=x, a setting that Stele does not offer",
	}
	if omitted := r.omitted.lines(); !slices.Equal(omitted, wantOmitted) {
		t.Errorf("got the omissions %q, want %q", omitted, wantOmitted)
	}
	if want := map[string]string{"retention.ms": "-1", "segment.ms": "7"}; !maps.Equal(got, want) ||
		len(r.problems) != 1 {
		t.Errorf("got %v with the problems %v, want %v and a problem for segment.bytes", got, r.problems, want)
	}
	changes := changedSettings(map[string]string{
		"retention.ms": "-1", "retention.bytes": "9", "min.insync.replicas": "2",
	}, got, false)
	if removed, present := changes["retention.bytes"]; len(changes) != 2 || !present || removed != nil ||
		changes["segment.ms"] == nil {
		t.Errorf("got the changes %v, want segment.ms set and retention.bytes removed", changes)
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

func TestCopiedACLsNameOnlyWhatTheLinkMirrors(t *testing.T) {
	const literal, prefixed, onCluster = metadata.ACLLiteral, metadata.ACLPrefixed, int8(kmsg.ACLResourceTypeCluster)
	whole, tenant := extension.MirrorSettings{}, extension.MirrorSettings{Topics: "orders"}
	for _, c := range []struct {
		link          extension.MirrorSettings
		kind, pattern int8
		name, want    string
	}{
		{whole, onTopic, literal, "orders", "[orders]"},
		{whole, onTopic, prefixed, "ord", "[orders]"},
		{whole, onTopic, literal, "*", "[orders]"},
		{whole, onTopic, literal, "local", "[]"},
		{whole, onTopic, prefixed, "loc", "[]"},
		{whole, onCluster, literal, "kafka-cluster", "[]"},
		{whole, onGroup, prefixed, "bill", "[bill]"},
		{whole, onTransactionalID, prefixed, "bill", "[bill]"},
		{tenant, onGroup, literal, "*", "[billing]"},
		{tenant, onGroup, literal, "payroll", "[]"},
		{tenant, onTransactionalID, literal, "*", "[]"},
		{tenant, onTransactionalID, literal, "payroll", "[]"},
		{extension.MirrorSettings{Groups: "pay.*"}, onGroup, literal, "payroll", "[payroll]"},
	} {
		acl := extension.MirrorACL{ResourceType: c.kind, ResourceName: c.name, PatternType: c.pattern, Principal: "User:ann"}
		groups := &groupsSummary{atSource: []groupKey{{id: "*"}, {id: "billing"}}}
		var got []string
		for _, copied := range roundWith(t, c.link).missingACLs([]extension.MirrorACL{acl}, groups) {
			got = append(got, copied.ResourceName)
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("the link %+v copies %+v for %v, want %s", c.link, acl, got, c.want)
		}
	}
}

func TestAnOffsetBlocksAPromotionUnlessItIsEqualOrTheGroupHasMoved(t *testing.T) {
	const copied, setHere = extension.OffsetCopied, extension.OffsetSetOnMirror
	for name, c := range map[string]struct {
		origin           extension.OffsetOrigin
		here             extension.GroupOffset
		runsOnlyAtSource bool
		want             severity
	}{
		"equal":                      {copied, extension.GroupOffset{Offset: 7}, true, equal},
		"missing":                    {"", extension.GroupOffset{}, false, passing},
		"out of date":                {copied, extension.GroupOffset{Offset: 6}, false, passing},
		"other metadata":             {copied, extension.GroupOffset{Offset: 7, Metadata: "x"}, false, passing},
		"moved":                      {setHere, extension.GroupOffset{Offset: 9}, false, harmless},
		"a trial run has read ahead": {setHere, extension.GroupOffset{Offset: 9}, true, lasting},
		"reset here":                 {setHere, extension.GroupOffset{Offset: 2}, false, lasting},
	} {
		here := extension.LocalOffset{GroupOffset: c.here, Origin: c.origin}
		detail, got := compareOffset(offsetKey{}, "orders", extension.GroupOffset{Offset: 7}, here, c.runsOnlyAtSource)
		if got != c.want {
			t.Errorf("%s: got the severity %d (%s), want %d", name, got, detail, c.want)
		}
	}
}

func TestAStatusThatWouldDecodeToManyTimesItsSizeIsRejected(t *testing.T) {
	for element, want := range map[string]bool{
		`0`: false, `{}`: false, `"\":"`: false, `{"":0}`: false, `{"partition":1,"endOffset":0,"sourceEndOffset":0}`: true,
	} {
		var resp kmsg.DescribeClusterResponse
		extension.TagCall.Set(&resp.UnknownTags, []byte(`{"topics":[`+strings.Repeat(element+",", 100_000)+`{}]}`))
		if got := isPlausibleStatus(&resp); got != want {
			t.Errorf("an array of %s is accepted: %v, want %v", element, got, want)
		}
	}
}

// Its offsets are hidden too, which must not pass for their deletion.
func TestNoOffsetsAreDueForATopicThatTheSourceHides(t *testing.T) {
	r := roundWith(t, extension.MirrorSettings{})
	r.offsets.last = r.stateOf([]extension.GroupState{{Group: "billing"}}, r.sorted)
	r.offsets.dueTopics = stillListed(nil, r.sorted)
	if due := r.dueOffsets(); len(due.Topics) > 0 {
		t.Errorf("got %+v, want no topic", due)
	}
}
