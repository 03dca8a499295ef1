package backup_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

const interval = 30 * time.Second

// A storeFault returns the error of a request to the store, or nil.
type storeFault func(ctx context.Context, isWrite bool) error

var errDenied = errors.New("access denied")

var storeFaults = map[string]storeFault{
	"requests fail": func(context.Context, bool) error { return errDenied },
	"requests hang": func(ctx context.Context, _ bool) error {
		<-ctx.Done()
		return ctx.Err()
	},
	"writes fail": func(_ context.Context, isWrite bool) error {
		if isWrite {
			return errDenied
		}
		return nil
	},
}

// faultyStore is the store as one broker sees it.
type faultyStore struct {
	tier.Store
	fault storeFault
}

func (s faultyStore) Put(ctx context.Context, key string, body tier.Body) error {
	if err := s.fault(ctx, true); err != nil {
		return err
	}
	return s.Store.Put(ctx, key, body)
}

func (s faultyStore) PutIf(ctx context.Context, key string, data []byte, expected tier.Version) (tier.Version, error) {
	if err := s.fault(ctx, true); err != nil {
		return tier.Absent, err
	}
	return s.Store.PutIf(ctx, key, data, expected)
}

func (s faultyStore) Get(ctx context.Context, key string) ([]byte, tier.Version, error) {
	if err := s.fault(ctx, false); err != nil {
		return nil, tier.Absent, err
	}
	return s.Store.Get(ctx, key)
}

// withCutOffBrokers runs a test on a backed-up cluster, in which some brokers have just lost the store and got new records.
func withCutOffBrokers(t *testing.T, fault storeFault, ids []int, test func(*testing.T, *virtual.Trio)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t, "remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket",
			fmt.Sprint("remote.log.backup.interval.ms=", interval.Milliseconds()))
		var hasBegun atomic.Bool
		customize := c.Customize
		c.Customize = func(id int, n *virtual.Node, options *node.Options) error {
			err := customize(id, n, options)
			options.Store = faultyStore{options.Store, func(ctx context.Context, isWrite bool) error {
				if hasBegun.Load() && slices.Contains(ids, id) {
					return fault(ctx, isWrite)
				}
				return nil
			}}
			return err
		}
		c.LoseAllDisks() // the nodes start again with that store
		c.CreateTopic("orders", 1)
		c.Must(createPoint(c, "before"))
		hasBegun.Store(true)
		write(c)
		test(t, c)
	})
}

func write(c *virtual.Trio) {
	for partition := range int32(3) {
		c.Must(c.Client.ProduceSync(c.T.Context(), &kgo.Record{Topic: "orders", Partition: partition}).FirstErr())
	}
}

// createPoint waits as long as the deletion of a topic does.
func createPoint(c *virtual.Trio, name string) error {
	ctx, cancel := context.WithTimeout(c.T.Context(), admin.RequestTimeout)
	defer cancel()
	_, err := backup.CreateRestorePoint(ctx, c.Client, name, nil)
	return err
}

func startMaintenance(c *virtual.Trio, id int) {
	_, err := brokers.StartMaintenance(c.T.Context(), c.Client, []int32{int32(id)}, brokers.MaintenanceOptions{}, func(string) {})
	c.Must(err)
}

// uploadFinding returns doctor's finding about requests to the store, or the zero value.
func uploadFinding(c *virtual.Trio) rules.Finding {
	diagnosis, err := report.Check(c.T.Context(), c.Client, rules.Options{})
	c.Must(err)
	for _, f := range diagnosis.Findings {
		if f.Check == rules.UploadLag {
			return f
		}
	}
	return rules.Finding{}
}

func TestAnotherBrokerCreatesThePointIfTheLowestCannotUseTheStore(t *testing.T) {
	for name, fault := range storeFaults {
		t.Run(name, func(t *testing.T) {
			withCutOffBrokers(t, fault, []int{1}, func(_ *testing.T, c *virtual.Trio) {
				startMaintenance(c, 1)
				c.Must(createPoint(c, "first"))
				write(c)
				c.Must(createPoint(c, "second"))
			})
		})
	}
}

func TestDoctorsCommandCompletesTheBackupIfOneBrokerCannotUseTheStore(t *testing.T) {
	// Broker 1 also takes the points.
	for name, id := range map[string]int{"requests fail": 1, "writes fail": 1, "requests hang": 2} {
		t.Run(fmt.Sprint(name, " on broker ", id), func(t *testing.T) {
			withCutOffBrokers(t, storeFaults[name], []int{id}, func(t *testing.T, c *virtual.Trio) {
				<-time.After(5 * interval)
				finding := uploadFinding(c)
				if want := fmt.Sprint("stele broker maintenance ", id); finding.Fix != want {
					t.Fatalf("got the finding %+v, want the command %q", finding, want)
				}
				harness.Contains(t, finding.Summary, fmt.Sprintf("broker %d alone", id))
				startMaintenance(c, id)
				<-time.After(2 * interval)
				for range 6 {
					write(c)
					<-time.After(interval / 3)
					status, err := backup.DescribeTier(t.Context(), c.Client)
					c.Must(err)
					isOverdue := func(b backup.TierBroker) bool { return b.Overdue }
					if status.Backup().Overdue || slices.ContainsFunc(status.Brokers, isOverdue) {
						t.Fatalf("got %+v, want no broker to report an overdue backup", status.Brokers)
					}
				}
				if finding := uploadFinding(c); strings.Contains(finding.Fix+finding.Advice, "maintenance") {
					t.Errorf("got the finding %+v, want no second request for maintenance", finding)
				}
			})
		})
	}
}

func TestDoctorBlamesNoSingleBrokerIfTheStoreIsDownForAll(t *testing.T) {
	for name, fault := range storeFaults {
		t.Run(name, func(t *testing.T) {
			withCutOffBrokers(t, fault, []int{1, 2, 3}, func(t *testing.T, c *virtual.Trio) {
				if err := createPoint(c, "during"); err == nil {
					t.Error("a point was created, want an error")
				}
				<-time.After(time.Minute)
				for range 9 {
					<-time.After(interval / 3)
					if finding := uploadFinding(c); finding.Fix != "stele backup status" {
						t.Fatalf("got the finding %+v, want one about the store as a whole", finding)
					}
				}
			})
		})
	}
}
