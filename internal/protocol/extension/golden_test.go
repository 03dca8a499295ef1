package extension

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/schema"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/test/harness/frozen"
)

var update = flag.Bool("update", false, "rewrite testdata/golden.txt and the reference page")

// wantFile compares a generated text with a file of the repository.
func wantFile(t *testing.T, path, text, advice string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	stored, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(stored) != text {
		t.Errorf("%s differs from what the code generates. %s: go test ./internal/protocol/extension -update\n\n%s",
			path, advice, text)
	}
}

func TestEncodingsMatchTheirGoldenBytes(t *testing.T) {
	var golden strings.Builder
	add := func(name string, tags *kmsg.Tags) { fmt.Fprintf(&golden, "%s: %x\n", name, tags.AppendEach(nil)) }

	var versions kmsg.ApiVersionsRequest
	(&BrokerIdentity{ID: 1, Incarnation: [16]byte{2}}).AddTo(&versions)
	add("broker identity", &versions.UnknownTags)

	for _, value := range []any{
		new(HeartbeatReport), new(ForwardOutcome), new(transactionClient), new(PingReply), new(Coverage),
	} {
		frozen.Populate(value)
		// Without the tagged fields that were added later, a message must have the bytes that 0.1.0 has recorded.
		if report, isReport := value.(*HeartbeatReport); isReport {
			fmt.Fprintf(&golden, "log report with a gap: %x\n", schema.Append(nil, &report.Logs[0], 0))
			report.Logs[0].Gap = 0
		}
		fmt.Fprintf(&golden, "%T: %x\n", value, schema.Append(nil, value, 0))
	}

	for _, message := range []interface{ AppendTo([]byte) []byte }{new(QuorumPeerRequest), new(QuorumPeerResponse)} {
		frozen.Populate(message)
		fmt.Fprintf(&golden, "%T: %x\n", message, message.AppendTo(nil))
	}

	// Distinct values, so that the bytes also show the order of the fields.
	var reply kmsg.Tags
	TagHeartbeat.SetStruct(&reply, &HeartbeatReply{Candidates: []LogReport{{
		TopicID: kafka.UUID{1}, Partition: 2, LeaderEpoch: 3, Broker: 4, State: 1, Required: true, LastEpoch: 5,
		EndOffset: 6, HighWatermark: 7, Earlier: []EpochEnd{{Epoch: 4, EndOffset: 3}},
	}}})
	add("log reports", &reply)

	var envelope kmsg.EnvelopeRequest
	Forwarder{Broker: 1, QuorumEpoch: 2}.AddTo(&envelope)
	add("forwarder", &envelope.UnknownTags)

	var fetch kmsg.FetchRequestTopicPartition
	SetLastBatch(&fetch, 1, 2)
	add("last batch", &fetch.UnknownTags)

	var fetched kmsg.FetchResponseTopicPartition
	SetRemoval(&fetched, 1, 2)
	add("removal", &fetched.UnknownTags)

	var compacted kmsg.FetchResponseTopicPartition
	SetReliedTo(&compacted, 1)
	add("relied to", &compacted.UnknownTags)

	var list kmsg.ListOffsetsRequestTopicPartition
	SetLagPositions(&list, []LagPosition{{Offset: 1}, {Offset: 2}})
	add("lag offsets", &list.UnknownTags)

	var listed kmsg.ListOffsetsResponseTopicPartition
	SetOffsetTimes(&listed, OffsetTimes{LogStart: 1, LocalStart: 2, Timestamps: []int64{3, TimeNoRecord}})
	add("offset times", &listed.UnknownTags)

	var listUncommitted kmsg.ListOffsetsRequestTopicPartition
	SetLagPositions(&listUncommitted, []LagPosition{{Offset: -1, Reader: 7}})
	add("lag position of a reader", &listUncommitted.UnknownTags)

	var listedNext kmsg.ListOffsetsResponseTopicPartition
	SetOffsetTimes(&listedNext, OffsetTimes{LogStart: 1, LocalStart: 2, Timestamps: []int64{3}, Next: []NextRecord{{Offset: 4, WaitedMs: 5}}})
	add("next records", &listedNext.UnknownTags)

	for _, value := range []any{
		new(NodeStatus), new(TierStatus), new(Restore), new(Restored), new(DiskSpace), new(InFlight),
		new(Disconnect), new(Disconnected), new(Salvage), new(Salvaged),
		new(activity.Query), new(activity.Report), new(LagHistory),
		new(GroupProgress), new(BacklogPosition), new(Backlog),
		new(GroupReading), new(DeclaredApplications), new(PartitionArrivals),
		new(Purge), new(Purged),
		new(BrokerChange), new(BrokerChanged), new(OutOfService), new(Adopt), new(Adopted),
		new(BalancerStatus),
		new(CopyOffsets), new(RejectedCopy), new(LocalGroups),
		new(HandoverChange), new(StandstillQuery), new(Standstill), new(TransactionMove),
		new(MirrorQuery), new(MirrorStatus), new(MirrorChange), new(MirrorReport), new(MirrorChanged),
		new(MirrorProbe), new(MirrorSource),
		new(RestoreTopic), new(NamedTopic), new(StateChange),
		new(PointStep), new(PointStepResult), new(CreatePoint), new(CreatedPoint),
		new(SourcePointQuery), new(SourcePoint), new(SourcePointStep), new(SourcePointPart), new(StoredPointStep),
		new(StoredPointState), new(ForcedPromotionQuery), new(ForcedPromotionPlan),
	} {
		frozen.Populate(value)
		encoded, err := json.Marshal(value)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&golden, "%T: %s\n", value, encoded)
	}
	for _, f := range Fields() {
		fmt.Fprintf(&golden, "tag %d of %s\n", f.Number, f.Message)
	}
	for _, f := range Files() {
		fmt.Fprintf(&golden, "file %s\n", f.Name)
	}
	frozen.Expect(t, golden.String(), *update)
}

func TestNoTwoFieldsOfAMessageShareANumber(t *testing.T) {
	seen := map[string]bool{}
	for _, f := range Fields() {
		key := fmt.Sprint(f.Message, ", tag ", f.Number)
		if seen[key] {
			t.Errorf("%s is declared twice, want a new number for one of them", key)
		}
		seen[key] = true
	}
}

const pageHeader = `# Stele's additions to Kafka's protocol and files

Stele adds tagged fields (KIP-482), one API and a few files to those of Apache Kafka. Kafka and its clients skip the fields
and ignore the files, and no client needs any of them. This page is generated by
` + "`go test ./internal/protocol/extension -update`" + `.

A dead letter of a share group can also have one [additional header](../design/redrive.md), with the ID of its topic.

## Format levels

One number, the format level, covers the data directories, the metadata and the bucket.

| level | change |
| --- | --- |
| 1 | The formats of the first release. |

Installing a release never raises the level. Only an upgrade of the feature stele.format.level does, and this release has no
level to upgrade to. Level 1 is never finalized or advertised, so Kafka's nodes and tools see only Kafka's features.

| place | where the level is stored | what a release does with a level that it does not know |
| --- | --- | --- |
| data directory | the key stele.format.level of meta.properties; 1 if absent | The node does not start, and offline commands do not write. No file is changed. |
| metadata log | the finalized feature stele.format.level; 1 if absent | The same, on a controller. Any other unsupported feature level has this effect too. |
| bucket | the version of each document | The document is neither used nor replaced. |

## The QuorumPeer API

Key 32000, version 0, carries raft messages between controllers. It replaces Vote, BeginQuorumEpoch and EndQuorumEpoch, is
served only on controller listeners, and is not advertised.
`

func TestReferencePageListsEveryFieldAndFile(t *testing.T) {
	var page strings.Builder
	page.WriteString(pageHeader)
	if !strings.Contains(pageHeader, fmt.Sprintf("\n| %d | ", LatestFormatLevel)) {
		t.Errorf("the page does not describe level %d; add it to pageHeader", LatestFormatLevel)
	}
	page.WriteString("\n## Tagged fields\n\nA tag has a meaning only together with its message. Numbers are big-endian.\n\n")
	page.WriteString("| message | tag | content |\n| --- | --- | --- |\n")
	for _, f := range Fields() {
		fmt.Fprintf(&page, "| %s | %d | %s |\n", f.Message, f.Number, f.Content)
	}
	page.WriteString("\n## Files\n\nA document is JSON with a format level and a CRC-32C.\n")
	page.WriteString("The objects of the [remote tier](../design/tiered-storage.md) are described in its design.\n\n")
	page.WriteString("| file | place | content |\n| --- | --- | --- |\n")
	for _, f := range Files() {
		fmt.Fprintf(&page, "| `%s` | %s | %s |\n", f.Name, f.Place, f.Content)
	}
	// Package call imports this package, so its own test generates the last section.
	const path, callsHeading = "../../../docs/reference/extensions.md", "\n## Private calls\n"
	current, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, calls, _ := strings.Cut(string(current), callsHeading)
	wantFile(t, path, page.String()+callsHeading+calls, "Run")
}
