package mirror

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

func lagIsUnknown(t mirror.MirroredTopic) bool { return t.LagRecords == -1 && t.LagMs == -1 }

func (c *cluster) createOrders() {
	c.t.Helper()
	_, err := c.admin.CreateTopic(c.context(), 1, 1, nil, orders)
	must(c.t, err)
}

// nats-server 8346: the mirror of a recreated stream copied nothing, and reported no lag.
func TestARecreatedSourceTopicStopsTheMirror(t *testing.T) {
	source, destination := mirrored(t, 5, 1)
	destination.pause() // or the link could see the deletion alone
	_, err := source.admin.DeleteTopic(source.context(), orders)
	must(t, err)
	source.createOrders()
	source.writeWith(source.newClient(), "recreated", 8)
	destination.resume(false)

	destination.awaitFailure(extension.MirrorSourceRecreated)
	destination.awaitEnd(5)
	destination.expectLog(values("old", 5))
}

func TestADeletedSourceTopicKeepsItsMirror(t *testing.T) {
	source, destination := mirrored(t, 5, 1)
	_, err := source.admin.DeleteTopic(source.context(), orders)
	must(t, err)
	destination.awaitStatus("a kept copy", mirror.MirroredTopic.Kept)
	destination.awaitEvent(events.MirrorKept)
	_, err = mirror.ForcePromotion(destination.context(), destination.client, link, mirror.ForceOptions{})
	if err == nil || !strings.Contains(err.Error(), "--force --topic "+orders) {
		t.Fatalf("promoting the whole link returns %v, want an error with the command that promotes the copy", err)
	}
	destination.force(mirror.ForceOptions{Topics: []string{orders}})
	destination.force(mirror.ForceOptions{})
	destination.write("new", 1)
	destination.expectLog(values("old", 5), values("new", 1))
}

func TestATruncatedSourceStopsTheMirrorUntilAnOperatorTruncatesIt(t *testing.T) {
	source, destination := mirrored(t, 10, 2)
	_, err := source.Truncate(source.context(), orders, 0, 6)
	must(t, err)
	source.writeWith(source.newClient(), "rewritten", 7)
	destination.awaitFailure(extension.MirrorSourceTruncated)
	destination.awaitEnd(10)
	destination.expectLog(values("old", 10))

	destination.resume(true)
	destination.awaitStatus("no lag", caughtUp)
	destination.awaitSameBytes(source, orders, 0)
	destination.awaitDiscarded(6, 10)
}

// awaitDiscarded waits until a broker keeps the offsets [from, to) of orders for inspection.
func (c *cluster) awaitDiscarded(from, to int64) {
	c.t.Helper()
	c.eventually(func() error {
		discarded, err := topics.ListDiscarded(c.context(), c.client)
		kept := slices.ContainsFunc(discarded.Items, func(item topics.DiscardedItem) bool {
			return item.Topic == orders && item.From == from && item.To == to
		})
		return harness.Expect(kept, "the discarded records are %+v (%v), want %d to %d", discarded.Items, err, from, to)
	})
}

// A source that is put back from a snapshot uses its leader epochs again, so only the records show the difference.
func TestARestoredSourceStopsTheMirror(t *testing.T) {
	t.Parallel()
	server := startProcess(t)
	source, destination := connect(t, []string{server.Addr}), start(t, embedded.Options{})
	source.createOrders()
	source.write("old", 3)
	server.Shutdown(t)
	snapshot := t.TempDir()
	must(t, os.CopyFS(snapshot, os.DirFS(server.Dir)))
	server.Run(t)
	source.writeWith(source.newClient(), "first", 3)
	destination.follow(source)
	destination.awaitEnd(6)

	destination.pause() // or the link could see the shorter log
	server.Kill()
	server.Dir = snapshot
	server.Run(t)
	source.writeWith(source.newClient(), "other", 5)
	destination.resume(false)
	destination.awaitFailure(extension.MirrorSourceRestored)
	destination.awaitEnd(6)
	destination.expectLog(values("old", 3), values("first", 3))
}

// KAFKA-22248: MirrorMaker skipped records that retention had removed, without saying which.
func TestRecordsThatTheSourceRemovesBeforeTheyAreCopiedAreReported(t *testing.T) {
	source, destination := mirrored(t, 5, 1)
	destination.pause()
	source.write("new", 10)
	must(t, source.deleteRecords(12))
	destination.resume(false)

	destination.awaitStatus("the missed offsets 5 to 12", func(topic mirror.MirroredTopic) bool {
		return slices.Equal(topic.Missed, []extension.MissedRange{{From: 5, To: 12}}) && caughtUp(topic)
	})
	if event := destination.awaitEvent(events.MirrorRecordsMissed); !event.Warning || event.Cost.Records != 7 {
		t.Errorf("the event is %+v, want a warning about 7 records", event)
	}
	destination.expectLog(values("new", 10)[7:])
	destination.awaitDiscarded(0, 5)
}

func TestALocalTopicOfTheSameNameIsLeftAlone(t *testing.T) {
	t.Parallel()
	withOrders := embedded.Options{Topics: []embedded.Topic{{Name: orders}}}
	source, destination := start(t, withOrders), start(t, withOrders)
	source.write("remote", 5)
	destination.write("local", 2)
	destination.follow(source)

	destination.awaitSync("Name:" + orders)
	destination.awaitEvent(events.MirrorSkipped)
	destination.write("more", 1)
	destination.expectLog(values("local", 2), values("more", 1))
	if topics := destination.status().Topics; len(topics) > 0 {
		t.Errorf("the mirrored topics are %+v, want none", topics)
	}
}

func TestALostConnectionMakesTheLagUnknownUntilTheSourceReturns(t *testing.T) {
	source, destination := mirrored(t, 3, 1)
	destination.awaitStatus("no lag", caughtUp)
	must(t, source.Kill(source.context(), 1))
	destination.awaitStatus("an unknown lag with its cause", func(topic mirror.MirroredTopic) bool {
		return lagIsUnknown(topic) && topic.Leaders[0].Error != ""
	})
	destination.awaitEvent(events.MirrorSourceUnavailable)

	must(t, source.Restart(source.context(), 1))
	source.write("new", 2)
	destination.awaitStatus("no lag", caughtUp)
	destination.expectLog(values("old", 3), values("new", 2))
	destination.awaitEvent(events.MirrorSourceAvailable)
}

func TestAnotherClusterAtTheSourcesAddressIsNotCopied(t *testing.T) {
	t.Parallel()
	server := startProcess(t, "cluster.id=original")
	source, destination := connect(t, []string{server.Addr}), start(t, embedded.Options{})
	source.createOrders()
	source.write("old", 3)
	destination.follow(source)
	destination.awaitEnd(3)

	server.Kill()
	server.Dir, server.Settings = t.TempDir(), []string{"cluster.id=replacement"}
	server.Run(t)
	destination.awaitSync("belongs to the cluster replacement")
	destination.awaitStatus("an unknown lag, and no failure", func(topic mirror.MirroredTopic) bool {
		return lagIsUnknown(topic) && topic.State == extension.MirrorFollowing
	})
	destination.expectLog(values("old", 3))
}

const plainLogin = "org.apache.kafka.common.security.plain.PlainLoginModule required"

// requiringPassword returns the settings of a source with the user "link".
func requiringPassword(password string) []string {
	return []string{
		"listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT", "sasl.enabled.mechanisms=PLAIN",
		"sasl.mechanism.inter.broker.protocol=PLAIN", "inter.broker.listener.name=PLAINTEXT",
		fmt.Sprintf(`sasl.jaas.config=%s username=node password=node user_node=node user_link=%q;`, plainLogin, password),
	}
}

func TestRejectedCredentialsAreReportedAndNeverShown(t *testing.T) {
	t.Parallel()
	const password, mistyped = "correct-horse", "wrong-horse"
	server := startProcess(t, requiringPassword(password)...)
	source := connect(t, []string{server.Addr}, kgo.SASL(plain.Auth{User: "node", Pass: "node"}.AsMechanism()))
	source.createOrders()
	source.write("old", 3)
	destination := start(t, embedded.Options{})
	spec := specFor(source)
	spec.Properties = map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "link", "sasl.password": mistyped,
	}
	_, err := mirror.Create(destination.context(), destination.client, spec)
	if err == nil || !strings.Contains(err.Error(), "cannot authenticate") || strings.Contains(err.Error(), mistyped) {
		t.Fatalf("with a wrong password: got %v, want an error about authentication that does not show it", err)
	}
	spec.Properties["sasl.password"] = password
	destination.createLink(spec)
	destination.awaitEnd(3)

	server.Settings = requiringPassword("rotated")
	server.Restart(t)
	destination.awaitSync("cannot authenticate")
	destination.awaitStatus("an unknown lag", lagIsUnknown)
	destination.awaitEvent(events.MirrorSourceRejected)
	recorded, _, err := history.NewEventReader(destination.client).Next(destination.context())
	must(t, err)
	shown, err := json.Marshal([]any{destination.status(), recorded})
	must(t, err)
	if strings.Contains(string(shown), password) {
		t.Errorf("the status or an event shows the password: %s", shown)
	}
}
