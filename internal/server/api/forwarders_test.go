package api

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
)

// startSoleController returns the active controller of a quorum with one voter, whose disk is in memory.
func startSoleController(t *testing.T) *quorum.Host {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("starting the controller fails with %v, want no error", err)
		}
	}
	const dir = "/meta"
	disk := vfs.NewMem()
	must(disk.MkdirAll(dir, 0o755))
	self := quorum.Identity{ClusterID: "test-cluster", NodeID: 1, DirectoryID: kafka.UUID{1}}
	voter := quorum.Voter{VoterID: self.NodeID, VoterDirectoryID: self.DirectoryID}
	must(quorum.Format(quorum.FormatOptions{
		FS: disk, Dir: dir, Identity: self, Voters: []quorum.Voter{voter}, Bootstrap: metadata.BootstrapRecords(metadata.LevelLatest),
	}))
	host, err := quorum.Open(quorum.Options{
		FS: disk, Dir: dir, Identity: self, Logger: slog.New(slog.DiscardHandler),
		Controller: controller.Options{NodeID: self.NodeID, ClusterID: self.ClusterID, Rand: rand.New(rand.NewPCG(1, 2))},
	})
	must(err)
	t.Cleanup(func() { _ = host.Close() })
	host.Start()
	must(host.WaitActive(t.Context()))
	return host
}

// An attempt can be the newest when it arrives, and be repeated on another connection while the controller is busy.
func TestForwardedRequestThatIsRepeatedWhileItWaitsForItsTurnIsNotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const broker, oldConnection, newConnection = 2, 10, 11
		a := &ControllerAPI{host: startSoleController(t)}
		_, epoch := a.host.LeaderAndEpoch()
		envelope := kmsg.NewPtrEnvelopeRequest()
		extension.Forwarder{Broker: broker, QuorumEpoch: epoch}.AddTo(envelope)

		type attempt struct {
			ran bool
			err error
		}
		// forward returns once the attempt waits in the controller's queue.
		forward := func(connection uint64) *attempt {
			a.forwarders.record(broker, connection) // as fence does for a registered broker
			r := &network.Request{Superseded: a.fence(envelope, connection)}
			if r.Superseded() {
				t.Errorf("the attempt on connection %d is superseded when it arrives, want it to be the newest", connection)
			}
			result := &attempt{}
			go func() {
				_, result.err = a.run(t.Context(), r, func(*controller.Controller, controller.At) controller.Result {
					result.ran = true
					return controller.Result{}
				})
			}()
			synctest.Wait()
			return result
		}

		// Another request keeps the controller busy until both attempts have arrived.
		bothArrived := make(chan struct{})
		go func() {
			_, _ = a.host.Do(t.Context(), func(*controller.Controller, time.Time, int64) (controller.Result, error) {
				<-bothArrived
				return controller.Result{}, nil
			})
		}()
		synctest.Wait()
		first := forward(oldConnection)
		second := forward(newConnection)
		close(bothArrived)
		synctest.Wait()

		if first.ran || !errors.Is(first.err, quorum.ErrNotController) {
			t.Errorf("the first attempt has run: %v, with the error %v; want it not to run, and ErrNotController", first.ran, first.err)
		}
		if !second.ran || second.err != nil {
			t.Errorf("the second attempt has run: %v, with the error %v; want it to run without one", second.ran, second.err)
		}
	})
}
