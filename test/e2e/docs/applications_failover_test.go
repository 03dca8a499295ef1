//go:build interop

package docs

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// failoverSites has the two clusters of disaster-recovery.md, and applications whose address leads to the primary. Scripts
// are written for a primary in the east, and translated when it is in the west.
type failoverSites struct {
	*twoSites
	primary, standby *harness.Cluster
	isSwapped        bool
	address          *harness.MovingAddress
	suite            *applications.Suite
}

// startCluster runs three nodes that compact their logs every few seconds. Their addresses are in the given variable.
func (s *twoSites) startCluster(variable string) *harness.Cluster {
	c := harness.NewCluster(s.t, harness.ClusterOptions{Brokers: 3, Timeout: waitTimeout, Settings: []string{
		"cluster.id=" + variable, "default.replication.factor=3", "min.insync.replicas=2", "log.roll.ms=10000",
		"log.cleaner.backoff.ms=500", "log.cleaner.min.cleanable.ratio=0.01", "offsets.topic.num.partitions=3",
		"transaction.state.log.num.partitions=3", "share.coordinator.state.topic.num.partitions=3",
	}})
	c.Run(s.t)
	s.env = append(s.env, variable+"="+strings.Join(c.Bootstrap(), ","))
	return c
}

// newFailoverSites starts all applications except the named ones.
func newFailoverSites(t *testing.T, except ...string) *failoverSites {
	s := &failoverSites{twoSites: newTwoSites(t)}
	s.primary, s.standby = s.startCluster("EAST"), s.startCluster("WEST")
	s.address = harness.NewMovingAddress(t, s.primary.Bootstrap()[0])
	s.suite = applications.Start(t, []string{s.address.Addr}, except...)
	s.followSection("Create the link")
	return s
}

func (s *failoverSites) translate(script string) string {
	if !s.isSwapped {
		return script
	}
	return strings.NewReplacer("east", "west", "west", "east", "EAST", "WEST", "WEST", "EAST").Replace(script)
}

func (s *failoverSites) followSection(heading string) (output string) {
	s.t.Helper()
	for _, block := range harness.CodeBlocks(s.t, filepath.Join(root, "docs", "how-to", "disaster-recovery.md"), heading) {
		output += s.sh(s.translate(byAddress.Replace(block.Text)))
	}
	return output
}

func (s *failoverSites) swap() {
	s.primary, s.standby, s.isSwapped = s.standby, s.primary, !s.isSwapped
}

func rounds(t *testing.T, variable string) int {
	count, err := strconv.Atoi(cmp.Or(os.Getenv(variable), "2"))
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return count
}

// awaitNoMembers waits until the sessions that the applications have left at the standby have expired.
func (s *failoverSites) awaitNoMembers() {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.standby.Bootstrap()...), admin.Software())
	if err != nil {
		s.t.Fatal(err)
	}
	defer client.Close()
	harness.Eventually(s.t, waitTimeout, time.Second, func() error {
		groups, err := kadm.NewClient(client).ListGroups(s.t.Context())
		for _, g := range groups {
			err = cmp.Or(err, harness.Expect(g.State == "Empty", "the group %s is %s at the standby", g.Group, g.State))
		}
		return err
	})
}

// SWITCHOVERS is the number of switchovers. No application is stopped, and none may exit.
func TestApplicationsAreExactAfterSwitchovers(t *testing.T) {
	s := newFailoverSites(t)
	for round := 1; round <= rounds(t, "SWITCHOVERS") && !t.Failed(); round++ {
		s.awaitNoMembers()
		began := time.Now()
		s.followSection("Switch over")
		switched := time.Since(began)
		s.address.AwaitConnection(t) // which still leads to the old site
		s.swap()
		s.address.MoveTo(s.primary.Bootstrap()[0])
		s.suite.AwaitProgress()
		t.Logf("switchover %d: the commands took %v, and all applications had caught up after %v", round, switched,
			time.Since(began))
		s.suite.CheckResults()
	}
}

// PROMOTIONS is the number of forced promotions. Each promoted cluster is the next to be lost.
func TestApplicationsAreExactAfterForcedPromotions(t *testing.T) {
	s := newFailoverSites(t, "deployment")
	for round := 1; round <= rounds(t, "PROMOTIONS") && !t.Failed(); round++ {
		s.await(s.translate(`stele mirror promote east --force --dry-run -b "$WEST"`), "back to the restore point")
		s.suite.AwaitProgress()
		lags := round%3 == 2
		if lags {
			s.sh(s.translate(`stele mirror update east --throttle 2kB -b "$WEST"`))
			s.awaitLag(5 * time.Second)
		}
		for _, node := range s.primary.Brokers {
			node.Kill()
		}
		s.suite.AcrossFailover(func() time.Time {
			if lags {
				harness.Contains(t, s.sh(s.translate(`stele mirror promote east --force --exact --yes -b "$WEST"`)), "continue as after a crash")
			} else {
				harness.Contains(t, s.followSection("Fail over in a disaster"), "continue as after a crash")
			}
			s.address.MoveTo(s.standby.Bootstrap()[0])
			return time.UnixMilli(s.status().Topics[0].Promotion.PointTime)
		})
		s.suite.CheckResults()

		s.sh(s.translate(`stele mirror update east --throttle off -b "$WEST"`))
		s.primary.Run(t)
		s.sh(s.translate(awaitSync + ` -b "$EAST"`))
		s.followSection("When the primary returns")
		s.swap()
	}
}

func (s *failoverSites) status() (mirrors mirror.Mirrors) {
	out, err := s.try(s.translate(`stele mirror status east --output json -b "$WEST" 2>/dev/null`))
	if err = cmp.Or(err, json.Unmarshal([]byte(out), &mirrors)); err != nil {
		s.t.Fatal(err)
	}
	return mirrors
}

func (s *failoverSites) awaitLag(want time.Duration) {
	harness.Eventually(s.t, waitTimeout, time.Second, func() error {
		for _, topic := range s.status().Topics {
			if topic.LagMs >= want.Milliseconds() {
				return nil
			}
		}
		return fmt.Errorf("no topic is %v behind", want)
	})
}

// kafkaMove has applications that use Apache Kafka, and a link as in leave-managed-kafka.md.
type kafkaMove struct {
	*twoSites
	source      *reference.Node
	destination *harness.Cluster
	address     *harness.MovingAddress
	suite       *applications.Suite
}

func newKafkaMove(t *testing.T) *kafkaMove {
	source, err := reference.NewNode(t.Context(), t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(source.Kill)
	if err := source.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	m := &kafkaMove{twoSites: newTwoSites(t), source: source, address: harness.NewMovingAddress(t, source.Addr())}
	m.env = append(m.env, "SOURCE="+source.Addr())
	m.destination = m.startCluster("STELE")
	m.suite = applications.Start(t, []string{m.address.Addr}, "deployment")
	m.sh("touch source.properties")
	m.follow("leave-managed-kafka.md", "Copy")
	for _, group := range []string{"bank", "totals", "workers", "pipeline", "archive"} {
		m.await(`stele group list -b "$STELE"`, group)
	}
	m.suite.AwaitProgress()
	return m
}

func TestApplicationsAreExactAfterAPlannedPromotionFromKafka(t *testing.T) {
	m := newKafkaMove(t)
	m.suite.AcrossFailover(func() time.Time {
		// The applications were killed, so a transaction may stay open for a minute.
		m.sh(`stele mirror promote managed -b "$STELE" || stele mirror promote managed --silence 10s --wait 2m -b "$STELE"`)
		m.address.MoveTo(m.destination.Bootstrap()[0])
		return time.Now()
	})
	m.suite.CheckResults()
}

func TestApplicationsSkipNothingAfterAForcedPromotionFromKafka(t *testing.T) {
	m := newKafkaMove(t)
	m.sh(`stele mirror update managed --throttle 2kB -b "$STELE"`)
	m.suite.AwaitProgress()
	m.suite.AwaitProgress()
	m.source.Kill()
	m.suite.AllowRepeats()
	m.suite.AcrossFailover(func() time.Time {
		harness.Contains(t, m.sh(`stele mirror promote managed --force --yes -b "$STELE"`), "may repeat input")
		m.address.MoveTo(m.destination.Bootstrap()[0])
		return time.Time{}
	})
	m.suite.CheckResults()
}
