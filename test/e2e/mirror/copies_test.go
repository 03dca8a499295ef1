package mirror

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

// withExpiredRecords returns a source that has yet to apply a short retention to 10 records of orders, and a destination
// that has copied them and checks its retention all the time.
func withExpiredRecords(t *testing.T) (source, destination *cluster) {
	t.Parallel()
	expiring := map[string]string{"retention.ms": "1", "retention.bytes": "1"}
	source = start(t, embedded.Options{
		Settings: map[string]string{"log.retention.check.interval.ms": "3600000", "log.initial.task.delay.ms": "3600000"},
		Topics:   []embedded.Topic{{Name: orders, Configs: expiring}},
	})
	destination = start(t, embedded.Options{
		Settings: map[string]string{"log.retention.check.interval.ms": "20", "log.initial.task.delay.ms": "0"},
		Topics:   []embedded.Topic{{Name: "witness", Configs: expiring}},
	})
	source.write("old", 10)
	destination.follow(source)
	destination.awaitEnd(10)
	return source, destination
}

func TestAMirrorAppliesTheSourcesRetentionOnlyAfterItsPromotion(t *testing.T) {
	_, destination := withExpiredRecords(t)
	// Two deletions in a local topic show that retention has passed over all logs in between.
	for want := int64(1); want <= 2; want++ {
		must(t, destination.Produce(destination.context(), "witness", embedded.Record{Value: []byte("x")}))
		destination.eventually(func() error {
			starts, err := destination.admin.ListStartOffsets(destination.context(), "witness")
			got, _ := starts.Lookup("witness", 0)
			return harness.Expect(got.Offset == want, "the local topic starts at %d (%v), want %d", got.Offset, err, want)
		})
	}
	destination.expectLog(values("old", 10))
	destination.promote(mirror.PromoteOptions{})
	destination.awaitStart(10)
}

func TestALinkWithARetentionRemovesRecordsThatTheSourceKeeps(t *testing.T) {
	source, destination := withExpiredRecords(t)
	spec := specFor(source)
	spec.RetentionMs = time.Second.Milliseconds()
	must(t, mirror.Update(destination.context(), destination.client, spec))
	destination.awaitStart(10)
	source.awaitStart(0)
	destination.promote(mirror.PromoteOptions{})
}

func TestAWildcardACLIsCopiedOnlyForTheMirrorAndGoesWithIt(t *testing.T) {
	t.Parallel()
	secured := map[string]string{"authorizer.class.name": config.StandardAuthorizer, "super.users": "User:ANONYMOUS"}
	source := start(t, embedded.Options{Settings: secured, Topics: []embedded.Topic{{Name: orders}}})
	destination := start(t, embedded.Options{Settings: secured, Topics: []embedded.Topic{{Name: "payroll"}}})
	reader := func() *kadm.ACLBuilder {
		return kadm.NewACLs().Allow("User:tenant").AllowHosts("*").Operations(kadm.OpRead).
			ResourcePatternType(kadm.ACLPatternLiteral)
	}
	awaitACLsOn := func(want string) {
		t.Helper()
		destination.eventually(func() error {
			found, err := destination.admin.DescribeACLs(destination.context(), reader().AnyResource())
			must(t, err)
			var names []string
			for _, acl := range found[0].Described {
				names = append(names, acl.Name)
			}
			return harness.Expect(fmt.Sprint(names) == want, "the tenant may read %v, want %s", names, want)
		})
	}
	_, err := source.admin.CreateACLs(source.context(), reader().Topics("*").Groups("*"))
	must(t, err)
	source.commit("billing", 0, -1)
	spec := specFor(source)
	spec.Topics, spec.ACLs = orders, true
	destination.createLink(spec)
	awaitACLsOn("[orders billing]")
	harness.Contains(t, fmt.Sprintf("%+v", destination.awaitEvent(events.ACLCreated)), "User:tenant", link)

	deleted, err := destination.admin.DeleteACLs(destination.context(), reader().Topics(orders))
	if err != nil || !errors.Is(deleted[0].Err, kerr.PolicyViolation) {
		t.Errorf("got %+v (%v) for deleting a copy, want a rejection, because the link would create it again", deleted, err)
	}
	destination.pause()
	_, err = destination.admin.DeleteTopic(destination.context(), orders)
	must(t, err)
	must(t, mirror.Delete(destination.context(), destination.client, link))
	awaitACLsOn("[]")
	destination.awaitEvent(events.ACLDeleted)
}

func TestTheCopyOfADeletedTopicIsNoFaultAndBlocksNothing(t *testing.T) {
	source, destination := mirrored(t, 5, 1)
	must(t, source.CreateTopic(source.context(), embedded.Topic{Name: "refunds"}))
	must(t, source.Produce(source.context(), "refunds", embedded.Record{Value: []byte("refund")}))
	destination.awaitSameBytes(source, "refunds", 0)
	_, err := source.admin.DeleteTopic(source.context(), orders)
	must(t, err)
	destination.awaitStatus("a kept copy", mirror.MirroredTopic.Kept)
	diagnosis, err := report.Check(destination.context(), destination.client, rules.Options{})
	must(t, err)
	if findings := fmt.Sprint(diagnosis.Findings); strings.Contains(findings, rules.MirrorFailed) {
		t.Errorf("doctor finds %s, want no failed mirror", findings)
	}

	destination.promote(mirror.PromoteOptions{})
	_, err = mirror.Reverse(source.context(), source.client, specFor(destination))
	must(t, err)
	source.awaitSync("topic orders: the source only keeps a read-only copy")
	source.awaitPoint()
	must(t, mirror.Delete(destination.context(), destination.client, link))
	// That is the advice of `stele mirror status`, also once the link is gone.
	_, err = mirror.ForcePromotion(destination.context(), destination.client, link, mirror.ForceOptions{Topics: []string{orders}})
	must(t, err)
	destination.write("new", 1)
	destination.expectLog(values("old", 5), values("new", 1))
}

func TestALinkListsTheSettingsThatItDoesNotCopy(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{
		Settings: map[string]string{"log.roll.ms": "60000"},
		Topics:   []embedded.Topic{{Name: orders, Configs: map[string]string{"unclean.leader.election.enable": "true"}}},
	})
	destination := start(t, embedded.Options{})
	destination.follow(source)
	destination.awaitSync(`topic orders: unclean.leader.election.enable is "true" at the source`)
	destination.awaitSync(`topic orders: segment.ms is "60000" at the source`)
	destination.awaitSync("ACLs: they are copied only with --acls")
}

func TestWhatALinkCannotCopyPreventsAPromotionBeforeTheSourceIsStopped(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}}}) // without an authorizer
	destination := start(t, embedded.Options{Settings: map[string]string{
		"authorizer.class.name": config.StandardAuthorizer, "super.users": "User:ANONYMOUS", "offset.metadata.max.bytes": "1",
	}})
	offsets := kadm.Offsets{}
	offsets.Add(kadm.Offset{Topic: orders, LeaderEpoch: -1, Metadata: "too long"})
	source.eventually(func() error { return source.admin.CommitAllOffsets(source.context(), "billing", offsets) })
	spec := specFor(source)
	spec.ACLs = true
	destination.createLink(spec)
	destination.awaitSync("does not accept the offsets of group billing")

	options := mirror.PromoteOptions{Source: destination.connector()}
	comparison, err := mirror.PreviewPromotion(destination.context(), destination.client, link, options)
	must(t, err)
	var lasting []string
	for _, difference := range comparison.Blocking() {
		if !difference.Passes {
			lasting = append(lasting, difference.Detail)
		}
	}
	harness.Contains(t, fmt.Sprint(lasting), "does not accept the offsets of group billing", "--acls=false")
}

func TestABacklogOfManyResponsesArrivesUnchanged(t *testing.T) {
	source, destination := mirrored(t, 1, 1)
	destination.pause()
	producer := source.newClient(kgo.ProducerBatchCompression(kgo.NoCompression()))
	source.writeWith(producer, strings.Repeat("x", 200_000), 80)
	destination.resume(false)
	destination.awaitEnd(81)
	destination.awaitSameBytes(source, orders, 0)
}

func TestAForcedPromotionPromotesAKeptCopyOnlyByName(t *testing.T) {
	source, destination := mirrored(t, 5, 1)
	must(t, source.CreateTopic(source.context(), embedded.Topic{Name: "refunds"}))
	must(t, source.Produce(source.context(), "refunds", embedded.Record{Value: []byte("refund")}))
	destination.awaitSameBytes(source, "refunds", 0)
	_, err := source.admin.DeleteTopic(source.context(), orders)
	must(t, err)
	destination.awaitStatus("a kept copy", mirror.MirroredTopic.Kept)
	destination.awaitPoint()

	promoted := destination.force(mirror.ForceOptions{})
	if len(promoted.Topics) != 1 || len(promoted.Kept) != 1 || promoted.Kept[0] != orders {
		t.Fatalf("the promotion reports %+v, want refunds promoted and orders kept", promoted)
	}
	destination.force(mirror.ForceOptions{Topics: promoted.Kept})
	destination.write("new", 1)

	// The old source cannot mirror orders, because its deleted topic has the same ID. That must not delay its points.
	_, err = mirror.Reverse(source.context(), source.client, specFor(destination))
	must(t, err)
	source.awaitPoint()
}
