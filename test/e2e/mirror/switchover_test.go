package mirror

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/test/harness"
)

// asOperator returns the same cluster with a client that is served even after a switchover.
func (c *cluster) asOperator() *cluster {
	operator := connect(c.t, c.addrs, admin.Software())
	operator.Cluster = c.Cluster
	return operator
}

// connector returns an admin.SourceConnector whose clients have further options.
func (c *cluster) connector(options ...kgo.Opt) mirror.SourceConnector {
	return func(bootstrap []string) (*kgo.Client, error) {
		return kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(bootstrap...), admin.Software()}, options...)...)
	}
}

func switchoverOptions(source mirror.SourceConnector) mirror.SwitchoverOptions {
	return mirror.SwitchoverOptions{Source: source, Reverse: mirror.MirrorSpec{Name: link}}
}

func (c *cluster) switchOver() {
	c.t.Helper()
	_, err := mirror.SwitchOver(c.context(), c.client, link, switchoverOptions(c.connector()))
	must(c.t, err)
}

func TestRunningProducersFollowTheirAddressThereAndBack(t *testing.T) {
	east, west := mirrored(t, 1, 1)
	east, west = east.asOperator(), west.asOperator()
	// The coordinators here get a higher epoch than those of the other cluster.
	early := east.newClient(kgo.TransactionalID("early"))
	_, _, err := early.ProducerID(east.context())
	must(t, err)
	must(t, east.Restart(east.context(), 1))

	address := harness.NewMovingAddress(t, east.addrs[0])
	applications := connect(t, []string{address.Addr})
	bank := applications.newClient(kgo.TransactionalID("bank"))
	want := values("old", 1)
	work := func(at string) {
		applications.write(at, 2)
		must(t, bank.BeginTransaction())
		applications.writeWith(bank, at+"-booked", 1)
		must(t, bank.EndTransaction(applications.context(), kgo.TryCommit))
		want = slices.Concat(want, values(at, 2), values(at+"-booked", 1))
	}
	work("start")
	for round, next := range []*cluster{west, east} {
		next.switchOver()
		// This record reaches the old site first, and must wait instead of failing.
		waited := make(chan error, 1)
		applications.client.Produce(t.Context(), kgo.StringRecord("waited"), func(_ *kgo.Record, err error) { waited <- err })
		address.AwaitConnection(t)
		address.MoveTo(next.addrs[0])
		must(t, applications.client.Flush(applications.context()))
		must(t, <-waited)
		want = append(want, "waited")
		work(fmt.Sprint("round-", round))
		next.expectLog(want)
	}
	west.awaitSameBytes(east, orders, 0)
}

func TestTheOldSiteSendsAJavaClientBackToItsBootstrapAddress(t *testing.T) {
	east, west := mirrored(t, 1, 1)
	west.asOperator().switchOver()

	java := east.newClient(kgo.SoftwareNameAndVersion("apache-kafka-java", "4.0.0"))
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(east.context(), java.SeedBrokers()[0])
	must(t, err)
	if resp.ErrorCode != kerr.RebootstrapRequired.Code || len(resp.Brokers) > 0 {
		t.Errorf("Metadata: %+v, want REBOOTSTRAP_REQUIRED and no brokers", resp)
	}
}

func TestThePreviewOfASwitchoverNamesAUserWhoCouldNotLogIn(t *testing.T) {
	east, west := mirrored(t, 1, 1)
	shop := kadm.UpsertSCRAM{User: "shop", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"}
	_, err := kadm.NewClient(east.client).AlterUserSCRAMs(east.context(), nil, []kadm.UpsertSCRAM{shop})
	must(t, err)

	comparison, err := mirror.PreviewSwitchover(west.context(), west.client, link, switchoverOptions(west.connector()))
	must(t, err)
	harness.Contains(t, fmt.Sprint(comparison.Differences), "User:shop has a password only at the source")
}

// killedCommand imitates kill -9 of a command, just after it has sent a number of requests that change something.
type killedCommand struct {
	changesLeft atomic.Int32
	kill        context.CancelFunc
}

var errKilled = errors.New("the command was killed")

func (k *killedCommand) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return killedConn{conn, k}, nil
}

type killedConn struct {
	net.Conn
	command *killedCommand
}

var changingCall = regexp.MustCompile(`(ChangeMirror|ChangeHandover|MoveTransactions) \{`)

func (c killedConn) Write(request []byte) (int, error) {
	if c.command.changesLeft.Load() <= 0 {
		c.command.kill()
		return 0, errKilled
	}
	if changingCall.Match(request) {
		c.command.changesLeft.Add(-1)
	}
	return c.Conn.Write(request)
}

// switchOverUntilKilled reports whether the command has sent that many changes. Otherwise it has finished.
func (c *cluster) switchOverUntilKilled(changes int32) (wasKilled bool) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.context())
	defer cancel()
	command := &killedCommand{kill: cancel}
	command.changesLeft.Store(changes)
	dialer := kgo.Dialer(command.dial)
	_, err := mirror.SwitchOver(ctx, c.newClient(dialer, admin.Software()), link, switchoverOptions(c.connector(dialer)))
	if wasKilled = command.changesLeft.Load() <= 0; !wasKilled {
		must(c.t, err)
	}
	return wasKilled
}

func TestASwitchoverThatIsKilledAfterAnyStepHasOneWriterAndCanBeRepeated(t *testing.T) {
	primary, standby := mirrored(t, 1, 1)
	primary, standby = primary.asOperator(), standby.asOperator()
	want := values("old", 1)
	for changes, wasKilled := int32(1), true; wasKilled; changes++ {
		wasKilled = standby.switchOverUntilKilled(changes)
		value := fmt.Sprint("after-step-", changes)
		atPrimary, atStandby := primary.writeOnce(value), standby.writeOnce(value)
		if atPrimary == nil && atStandby == nil {
			t.Fatalf("after %d steps both clusters accept a write, want at most one", changes)
		}
		if atPrimary == nil || atStandby == nil {
			want = append(want, value)
		}
		standby.switchOver()
		primary, standby = standby, primary
		primary.expectLog(want)
		standby.awaitSameBytes(primary, orders, 0)
	}
}

func TestAnInterruptedSwitchoverIsUndoneFromEitherSide(t *testing.T) {
	const stepsUntilStopped = 3
	source, destination := mirrored(t, 1, 1)
	source = source.asOperator()
	for _, undo := range []func() error{
		destination.demote,
		func() error { return mirror.AbandonHandovers(source.context(), source.client) },
	} {
		destination.switchOverUntilKilled(stepsUntilStopped)
		if handovers := source.status().Handovers; len(handovers) != 1 || !handovers[0].Closed {
			t.Fatalf("the source shows the handovers %+v, want one that turns applications away", handovers)
		}
		application := source.newClient(kgo.SoftwareNameAndVersion("librdkafka", "2.16.0"))
		if err := application.Ping(source.context()); !errors.Is(err, io.EOF) {
			t.Errorf("an application got %v, want a closed connection", err)
		}
		must(t, undo())
		source.writeWith(source.newClient(), "reopened", 1)
	}
}

func TestASwitchoverLetsAnOpenTransactionCommit(t *testing.T) {
	source, destination := mirrored(t, 1, 1)
	bank := source.newClient(kgo.TransactionalID("bank"))
	must(t, bank.BeginTransaction())
	source.writeWith(bank, "debit", 1)
	var finish sync.Once
	options := switchoverOptions(destination.connector())
	options.Progress = func(waitsFor string) {
		if strings.Contains(waitsFor, `transactional ID "bank"`) {
			finish.Do(func() {
				source.writeWith(bank, "credit", 1)
				must(t, bank.EndTransaction(source.context(), kgo.TryCommit))
			})
		}
	}
	_, err := mirror.SwitchOver(destination.context(), destination.client, link, options)
	must(t, err)
	destination.expectLog(values("old", 1), values("debit", 1), values("credit", 1))
}

func TestASwitchoverThatWouldStrandApplicationsStopsNothing(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}, {Name: "payments"}}})
	destination, spec := start(t, embedded.Options{}), specFor(source)
	spec.Topics = orders
	destination.createLink(spec)
	destination.awaitStatus("no lag", caughtUp)

	options := switchoverOptions(destination.connector())
	_, err := mirror.SwitchOver(destination.context(), destination.client, link, options)
	harness.Contains(t, fmt.Sprint(err), "nothing was promoted: the link's --topics leaves out topic payments")
	options.Reverse.Bootstrap = []string{"127.0.0.1:1"}
	_, err = mirror.SwitchOver(destination.context(), destination.client, link, options)
	harness.Contains(t, fmt.Sprint(err), "the source could not follow this cluster")
	source.write("undisturbed", 1)
}
