package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/cli/provision"
	"github.com/stelelog/stele/test/harness"
)

const billingFile = `topics:
  orders: {partitions: 1}
  invoices: {partitions: 1}
applications:
  shop: {writes: [orders]}
  billing: {reads: [orders], writes: [invoices]}
acls: []
`

// business is a primary with a standby, two applications, and what both clusters must contain. Each operation uses the commands of its guide.
type business struct {
	*pair
	primary, standby *site
	// shop and billing are the client files that the applications have; revoked are those that they had before.
	shop, billing string
	revoked       []string

	books
	numbers int // makes each record and restore point unique
}

// books has the values of the two topics.
type books struct {
	orders, invoices []string
}

func (b books) clone() books { return books{slices.Clone(b.orders), slices.Clone(b.invoices)} }

var recoveryOperations = map[string]func(*business){
	"undelete": (*business).undelete, "undo": (*business).undo, "restore": (*business).restore,
	"switchover": (*business).switchOver, "promotion": (*business).failOver, "rotation": (*business).rotate,
}

// SWEEP=all runs all 36 pairs, as in `make operation-pairs`.
func TestEachRecoveryOperationWorksAfterEach(t *testing.T) {
	t.Parallel()
	for first, runFirst := range recoveryOperations {
		for second, runSecond := range recoveryOperations {
			name := first + "-" + second
			if os.Getenv("SWEEP") != "all" && name != "switchover-undo" {
				continue
			}
			t.Run(name, func(t *testing.T) {
				b := startBusiness(t)
				runFirst(b)
				b.check()
				runSecond(b)
				b.check()
			})
		}
	}
}

func startBusiness(t *testing.T) *business {
	p := startPairOf(t, billingFile, true)
	p.link()
	b := &business{pair: p, primary: p.east, standby: p.west, shop: p.handOut("shop"), billing: p.handOut("billing")}
	b.work()
	return b
}

func (b *business) next(prefix string) string {
	b.numbers++
	return fmt.Sprint(prefix, "-", b.numbers)
}

// work writes an order, and an invoice for each order that has none. It returns when the standby has both.
func (b *business) work() {
	b.t.Helper()
	order := b.next("order")
	b.produce(b.shop, order)
	b.orders = append(b.orders, order)

	read := runBare("", "consume", "orders", "--group", "billing", "--from", "earliest", "--stop-at-end", "--command-config", b.billing)
	want := b.orders[len(b.invoices):]
	if read.status != 0 || !slices.Equal(strings.Fields(read.out), want) {
		b.t.Fatalf("billing has read %+v, want exactly the orders without an invoice: %v", read, want)
	}
	for _, order := range want {
		invoice := b.next("invoice-for-" + order)
		if r := runBare(invoice+"\n", "produce", "invoices", "--command-config", b.billing); r.status != 0 {
			b.t.Fatalf("writing %s has given %+v, want success", invoice, r)
		}
		b.invoices = append(b.invoices, invoice)
	}
	b.awaitBooks(b.primary)
	b.awaitBooks(b.standby)
}

func (b *business) awaitBooks(s *site) {
	b.t.Helper()
	for topic, want := range map[string][]string{"orders": b.orders, "invoices": b.invoices} {
		harness.Eventually(b.t, time.Minute, 200*time.Millisecond, func() error {
			r := s.run("consume " + topic + " --from earliest --stop-at-end")
			if r.status == 0 && slices.Equal(strings.Fields(r.out), want) {
				return nil
			}
			return fmt.Errorf("%s in the %s has %+v, want %v; the links:\n%+v", topic, s.name, r, want, s.run("mirror status"))
		})
	}
}

// check runs the checks of the production cluster on both sites, except for the one of notifications.
func (b *business) check() {
	b.t.Helper()
	b.work()
	b.standby.await(b.switchoverCommand()+" --dry-run", 0)
	for _, s := range []*site{b.primary, b.standby} {
		s.await(b.apply()+" --check --prune", 0)
		s.expect(0, "backup create "+b.next("check"))
		s.expect(0, "backup verify --data")
		s.await("doctor", 0)
		for _, file := range b.revoked {
			b.awaitLogin(file, s, false)
		}
	}
}

func (b *business) undelete() {
	b.primary.expect(0, "topic delete orders --yes")
	b.standby.awaitText("mirror status "+b.primary.name, "kept")
	b.primary.expect(0, "topic undelete orders")
}

func (b *business) undo() {
	point, before := b.next("before-release"), b.clone()
	b.primary.expect(0, "backup create "+point)
	b.work()
	b.primary.expect(0, "backup restore invoices --group billing --replace --yes --until "+point)
	b.primary.expect(0, "backup create "+b.next("after-undo"))
	b.invoices = before.invoices
}

// restore loses the primary's disk together with records that the standby has, and the backup lacks.
func (b *business) restore() {
	point, before := b.next("before-loss"), b.clone()
	b.primary.expect(0, "backup create "+point)
	b.work()
	b.primary.node.Stop()
	must(b.t, os.RemoveAll(filepath.Join(b.primary.dir, "node-1", "data")))
	b.primary.start()
	b.primary.expect(0, "backup restore --all --yes --until "+point)
	b.primary.expect(0, "cluster resume-retention --yes")
	b.books = before
	b.standby.awaitText("mirror status "+b.primary.name, "stopped mirroring 2 topics")
	b.primary.awaitText("recover", "The standby has records that the primary has lost")
	b.standby.expect(0, "mirror follow "+b.primary.name+" --yes")
	b.awaitBooks(b.standby)
	b.purgeDiscarded(b.standby)
}

func (b *business) switchoverCommand() string {
	return "mirror switchover " + b.primary.name + " --reverse-name " + b.standby.name
}

func (b *business) switchOver() {
	b.standby.expect(0, b.switchoverCommand()+" --yes")
	b.swap()
}

func (b *business) swap() {
	b.primary, b.standby = b.standby, b.primary
	b.shared.MoveTo(b.primary.address)
}

// failOver loses the primary together with an order that the standby lacks.
func (b *business) failOver() {
	b.awaitPointAfter(time.Now())
	b.standby.node.Stop()
	b.produce(b.shop, b.next("lost-order"))
	b.primary.node.Stop()
	b.standby.start()
	b.standby.expect(0, "mirror promote "+b.primary.name+" --force --yes", "continue as after a crash")
	b.swap()

	b.standby.start()
	b.standby.expect(0, "mirror follow "+b.primary.name+" --standby --yes")
	b.awaitBooks(b.standby)
	b.purgeDiscarded(b.standby)
}

// awaitPointAfter waits until a forced promotion would keep everything that was written and committed before a time.
func (b *business) awaitPointAfter(at time.Time) {
	harness.Eventually(b.t, time.Minute, 200*time.Millisecond, func() error {
		r := b.standby.run("mirror status " + b.primary.name + " --output json")
		var status struct {
			Links [1]struct{ RestorePoint struct{ Timestamp int64 } }
		}
		err := json.Unmarshal([]byte(r.out), &status)
		return harness.Expect(err == nil && status.Links[0].RestorePoint.Timestamp > at.UnixMilli(), "want a restore point after %v, got %+v", at, r)
	})
}

func (b *business) purgeDiscarded(s *site) {
	s.expect(0, "backup create "+b.next("before-purge"))
	s.expect(0, "discarded purge --yes")
}

func (b *business) rotate() {
	b.revoked = append(b.revoked, b.shop, b.billing)
	b.primary.expect(0, "user rotate --all --file "+filepath.Join(b.east.dir, provision.ClusterFile))
	b.shop, b.billing = b.handOut("shop"), b.handOut("billing")
	b.primary.expect(0, "user finish-rotation --all --yes")
	b.primary.replaceKeys()
	b.standby.replaceKeys()
}
