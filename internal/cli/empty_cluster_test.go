package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// asApplication keeps a client from identifying itself as one of Stele's tools.
var asApplication = kgo.SoftwareNameAndVersion("shop", "1")

func (n *tieredNode) servesApplications() bool {
	client := n.client(asApplication, kgo.RequestRetries(0))
	defer client.Close()
	_, err := client.SeedBrokers()[0].Request(n.t.Context(), kmsg.NewPtrMetadataRequest())
	return err == nil
}

// startAfterDiskLoss returns an empty node whose store has the topic orders, with the keys a and b.
func startAfterDiskLoss(t *testing.T) *tieredNode {
	store := t.TempDir()
	old := startBackedUp(t, store)
	old.expect("topic create orders", 0)
	old.put(old.client(asApplication), "orders", "a=1", "b=1")
	old.awaitBackup()
	old.Kill()
	return startBackedUp(t, store)
}

func TestApplicationsWaitUntilAnEmptyClusterIsRestored(t *testing.T) {
	t.Parallel()
	n := startAfterDiskLoss(t)
	if n.servesApplications() {
		t.Fatal("the empty cluster serves an application, want the application to wait")
	}
	// Served now, this producer would get the producer ID of a and b, and its record would pass for their duplicate.
	written := make(chan error, 1)
	producer := n.client(asApplication, kgo.AllowAutoTopicCreation(), kgo.AlwaysRetryEOF())
	producer.Produce(t.Context(), kgo.KeyStringRecord("c", "1"), func(_ *kgo.Record, err error) { written <- err })
	n.expect("topic create orders", 1, "applications must wait")
	n.expect("doctor", 1, "applications cannot connect", "backup restore --all")

	n.expect("backup restore --all --yes", 0)
	n.must(<-written)
	n.expectCommitted("orders", "a b c")
}

// A question about a group creates the offsets topic. Its leader must not take the lost cluster for a second writer, because
// the advice for that conflict is to give the store to the empty cluster.
func TestLookingAtAnEmptyClusterCausesNoConflictWithItsBackup(t *testing.T) {
	t.Parallel()
	n := startAfterDiskLoss(t)
	_, err := kadm.NewClient(n.client()).FetchOffsets(t.Context(), "billing")
	n.must(err)
	n.expect("backup restore --all --yes", 0)
	n.expectCommitted("orders", "a b")
	n.await("events --output json", 0, "applications-waiting", "topic-restored")
	if events := n.expect("events --output json", 0); strings.Contains(events, "second-writer") {
		t.Errorf("want no conflict with the store, got these events:\n%s", events)
	}
}

func TestAnOperatorCanStartWithoutTheBackup(t *testing.T) {
	t.Parallel()
	n := startAfterDiskLoss(t)
	n.expect("cluster admit-applications --yes", 0)
	harness.Until(t, "applications to be served", n.servesApplications)
	n.await("events --output json", 0, "applications-waiting", "applications-admitted")
}

func TestAnEmptyClusterWaitsUntilItCanReadItsStore(t *testing.T) {
	t.Parallel()
	store := filepath.Join(t.TempDir(), "not-mounted")
	n := startBackedUp(t, store)
	n.expect("topic create orders", 1, "cannot read its remote store")
	n.must(os.Mkdir(store, 0o755))
	harness.Until(t, "applications to be served", n.servesApplications)
}
