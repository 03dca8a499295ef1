package cli

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// mirroredSites returns two clusters. The west mirrors the topic orders, which has one record, with the link east.
func mirroredSites(t *testing.T) (east, west mirrorSite) {
	start := func() mirrorSite {
		n, err := startFor(t.Context(), t.TempDir(), "group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=1",
			"transaction.state.log.num.partitions=1")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Kill)
		return mirrorSite{t: t, addr: n.Addr("PLAINTEXT").String()}
	}
	east, west = start(), start()
	east.expect(0, "topic create orders -p 1")
	east.expect(0, "produce orders")
	west.expect(0, "mirror create east --source "+east.addr)
	west.awaitStatus("mirrors 1 topic, and has caught up")
	return east, west
}

// keepRunning runs a command until the test ends. The result waits until the command has printed a text.
func (s mirrorSite) keepRunning(line string, in io.Reader) (await func(text string)) {
	out := &watched{seen: make(chan struct{})}
	var command sync.WaitGroup
	command.Go(func() { execute(s.t.Context(), append(strings.Fields(line), "-b", s.addr), in, out, out) })
	s.t.Cleanup(command.Wait)
	return func(text string) {
		s.t.Helper()
		harness.Eventually(s.t, time.Minute, 50*time.Millisecond, func() error {
			out.mu.Lock()
			defer out.mu.Unlock()
			got := out.b.String()
			return harness.Expect(strings.Contains(got, text), "stele %s has printed %q, want %q", line, got, text)
		})
	}
}

func (s mirrorSite) newClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.addr))...)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(client.Close)
	return client
}

func TestProduceAndAGroupMemberFollowASwitchover(t *testing.T) {
	t.Parallel()
	east, west := mirroredSites(t)
	address := harness.NewMovingAddress(t, east.addr)
	applications := mirrorSite{t: t, addr: address.Addr}
	held, release := context.WithCancel(t.Context())
	defer release()
	pause := readerFunc(func() error {
		<-held.Done()
		return io.EOF
	})
	input := io.MultiReader(strings.NewReader("before\n"), pause, strings.NewReader("after\n"))
	awaitProducer := applications.keepRunning("produce orders", input)
	awaitMember := applications.keepRunning("consume orders -g billing", strings.NewReader(""))
	awaitMember("before")

	west.expect(0, "mirror switchover east --yes")
	release()
	const turnedAway = "waiting: this cluster turns applications away"
	awaitLateProducer := east.keepRunning("produce orders", strings.NewReader("late\n"))
	awaitLateMember := east.keepRunning("consume orders -g late", strings.NewReader(""))
	awaitProducer(turnedAway)
	awaitLateProducer(turnedAway)
	awaitLateMember(turnedAway)
	east.expect(0, "consume orders --stop-at-end", "before")

	address.MoveTo(west.addr)
	awaitProducer("2 records written")
	groups := kadm.NewClient(west.newClient())
	harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
		offsets, err := groups.FetchOffsets(t.Context(), "billing")
		committed, _ := offsets.Lookup("orders", 0)
		return harness.Expect(committed.At == 3, "the group is at %d in the west (%v), want 3", committed.At, err)
	})
}

func TestProduceSaysThatAPromotionHasStoppedItsTopic(t *testing.T) {
	t.Parallel()
	east, west := mirroredSites(t)
	west.expect(0, "mirror promote east --topic orders")
	await := east.keepRunning("produce orders", strings.NewReader("late\n"))
	await("waiting: this cluster holds up writes to 1 topic")
	east.expect(0, "mirror resume --applications --yes")
	await("1 record written")
}

func TestTheAdviceOfASwitchoverEndsAnAbandonedTransaction(t *testing.T) {
	t.Parallel()
	east, west := mirroredSites(t)
	bank := east.newClient(kgo.TransactionalID("bank"), kgo.TransactionTimeout(15*time.Minute))
	if err := bank.BeginTransaction(); err != nil {
		t.Fatal(err)
	}
	if err := bank.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("debit")}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	west.expect(0, "mirror switchover east --dry-run", "makes the command fail", "`stele txn terminate -- bank`")
	east.expect(0, "txn terminate bank --dry-run", "Nothing was changed")
	east.expect(0, "txn terminate bank --yes")
	east.expect(1, "txn terminate bank --yes", "has no transaction to terminate")
	west.expect(0, "mirror switchover east --yes")
	if got := west.expect(0, "consume orders --stop-at-end", "record"); strings.Contains(got, "debit") {
		t.Errorf("the west has %q, want the debit to be aborted", got)
	}
}

func TestAClosedClusterSaysHowToFinishASwitchoverBack(t *testing.T) {
	t.Parallel()
	closed := extension.HandoverStatus{HandoverID: extension.HandoverID{To: "west-id", Link: "east"}, Closed: true}
	for state, want := range map[extension.MirrorState]string{
		extension.MirrorFollowing: "if a switchover back to this cluster was interrupted",
		extension.MirrorPromoted:  "repeat `stele mirror switchover west` here",
	} {
		mirrors := mirror.Mirrors{Links: []extension.MirrorLinkStatus{{Name: "west", SourceClusterID: "west-id", State: state}}}
		_, advice := mirrors.DescribeHandover(closed)
		harness.Contains(t, advice, want)
	}
}

func TestRedriveSendsWhatTheOldPrimaryHasDiscarded(t *testing.T) {
	t.Parallel()
	east, west := mirroredSites(t)
	west.expect(2, "mirror promote east --force --exact --keep-all --yes", "either")
	west.expect(0, "mirror promote east --force --keep-all --yes")
	east.expect(0, "produce orders")
	east.expect(2, "mirror follow west --source "+west.addr, "1 offset", "pass --yes")
	east.expect(0, "mirror follow west --yes --source "+west.addr)
	east.awaitStatus("has caught up")

	west.expect(1, "redrive orders --discarded --yes", "no broker keeps")
	ofEast := filepath.Join(t.TempDir(), "east.properties")
	if err := os.WriteFile(ofEast, []byte("bootstrap.servers="+east.addr), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Log(west.expect(0, "redrive orders --discarded --yes --source-command-config "+ofEast, "1 record"))
	if got := west.expect(0, "consume orders --stop-at-end"); !strings.HasPrefix(got, "record\nrecord\n") {
		t.Errorf("the west has %q, want the mirrored and the discarded record", got)
	}
}
