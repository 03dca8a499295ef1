package mirrorlink

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func shopMayWrite(resourceType, patternType int8, name string) extension.MirrorACL {
	return extension.MirrorACL{
		ResourceType: resourceType, PatternType: patternType, ResourceName: name, Principal: "User:shop", Host: "*",
		Operation: int8(kmsg.ACLOperationWrite), PermissionType: metadata.ACLAllow,
	}
}

// roundWithOwnACL is roundWith in a cluster with an ACL that is no copy. reversedAt is 0 if orders was never writable.
func roundWithOwnACL(t *testing.T, settings extension.MirrorSettings, own extension.MirrorACL, reversedAt int64) *round {
	r := roundWith(t, settings)
	state := *r.image.MirroredTopic(ordersID)
	state.ReversedAt = reversedAt
	entry := metadata.NewACLRecord(own)
	entry.ID = kafka.UUID{9, 9}
	delta := metadata.NewDelta(r.image)
	for _, rec := range []metadata.Record{state.Record(), entry} {
		if err := delta.Replay(rec, 1); err != nil {
			t.Fatal(err)
		}
	}
	r.image = delta.Apply(1, 0)
	return r
}

func TestAnACLThatWasRevokedAfterASwitchoverBlocksSwitchingBack(t *testing.T) {
	const literal, prefixed = metadata.ACLLiteral, metadata.ACLPrefixed
	onOrders, onPrefix := shopMayWrite(onTopic, literal, "orders"), shopMayWrite(onTopic, prefixed, "ord")
	denying := onOrders
	denying.PermissionType = metadata.ACLDeny
	for name, c := range map[string]struct {
		topics        string
		own, atSource extension.MirrorACL
		neverReversed bool
		// wantRemoval is the end of the command that a blocking difference advises, or empty if nothing blocks.
		wantRemoval string
	}{
		"revoked":                  {own: onOrders, wantRemoval: "--topic orders"},
		"copy of a prefix revoked": {own: onPrefix, wantRemoval: "--topic ord --resource-pattern-type prefixed"},
		"all transactional IDs":    {own: shopMayWrite(onTransactionalID, literal, "*"), wantRemoval: "--transactional-id '*'"},
		"transactional ID of a writer": {
			topics: "orders", own: shopMayWrite(onTransactionalID, literal, "tx"), atSource: onOrders,
			wantRemoval: "--transactional-id tx",
		},
		"still at the source":       {own: onOrders, atSource: onOrders},
		"narrowed at the source":    {own: onPrefix, atSource: onOrders},
		"widened at the source":     {own: onOrders, atSource: onPrefix},
		"topic is not mirrored":     {own: shopMayWrite(onTopic, literal, "local")},
		"cluster was never primary": {own: onOrders, neverReversed: true},
		"DENY":                      {own: denying},
	} {
		reversedAt := int64(1)
		if c.neverReversed {
			reversedAt = 0
		}
		comparison := &groupComparison{round: roundWithOwnACL(t, extension.MirrorSettings{Topics: c.topics}, c.own, reversedAt)}
		comparison.noteACLsOnlyHere([]extension.MirrorACL{c.atSource}, &groupsSummary{})
		differences := fmt.Sprint(comparison.result())
		blocks, wantBlocks := comparison.counts[lasting] > 0, c.wantRemoval != ""
		if blocks != wantBlocks {
			t.Errorf("%s: the differences %s block: %v, want %v", name, differences, blocks, wantBlocks)
		}
		command := "`stele acl remove --allow-principal User:shop --allow-host '*' --operation write " + c.wantRemoval + "`"
		if wantBlocks && !strings.Contains(differences, command) {
			t.Errorf("%s: got %s, want the command %s", name, differences, command)
		}
	}
}

func TestAnACLThatBothClustersHaveIsNoOmission(t *testing.T) {
	inBoth, onlyAtSource := shopMayWrite(onTopic, metadata.ACLLiteral, "*"), shopMayWrite(onTopic, metadata.ACLPrefixed, "ord")
	onlyAtSource.Principal = "User:ann"
	r := roundWithOwnACL(t, extension.MirrorSettings{}, inBoth, 0)
	r.missingACLs([]extension.MirrorACL{inBoth, onlyAtSource}, &groupsSummary{})
	if got := fmt.Sprint(r.omitted.lines()); strings.Contains(got, "User:shop") || !strings.Contains(got, "User:ann") {
		t.Errorf("got the omissions %s, want only the ACL of User:ann", got)
	}
}

func TestAGroupThatHasReadAheadIsReportedWithItsLargestSkipAndTheTotal(t *testing.T) {
	var offsets offsetDifferences
	key := offsetKey{groupKey: groupKey{id: "g"}}
	for _, p := range []struct {
		topic          string
		atSource, here int64
	}{{"a", 10, 12}, {"b", 12, 62}, {"c", 5, 5}} {
		here := extension.LocalOffset{GroupOffset: extension.GroupOffset{Offset: p.here}, Origin: extension.OffsetSetOnMirror}
		offsets.compare(key, p.topic, extension.GroupOffset{Offset: p.atSource}, here, false)
	}
	for _, want := range []string{"offset 62 of b-0", "2 partitions of a, b", "52 offsets", "delete-offsets g --topic b"} {
		if got := offsets.describe(); !strings.Contains(got, want) {
			t.Errorf("got %q, want it to contain %q", got, want)
		}
	}
}
