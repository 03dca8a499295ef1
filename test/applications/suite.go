// Package applications runs real applications against a cluster, and judges their results, their errors and their
// longest pause. Other suites ask whether the log is right; this one asks whether its users would notice anything.
//
// The applications use Kafka's Java clients and librdkafka, with default settings wherever their purpose allows it.
// Nobody stops them, and each is restarted if it exits. A test operates the cluster meanwhile:
//
//	suite := applications.Start(t, brokers)
//	suite.During("a restart of node 1", func() { node.Restart(t) })
//	suite.CheckResults()
//
// An application's work consists of numbered items of several kinds, such as order 17. It prints a line for each step:
//
//	@ UNIX_MS begin KIND NUMBER      it creates an item
//	@ UNIX_MS committing KIND NUMBER it is about to commit the transaction that has an item's results
//	@ UNIX_MS done KIND NUMBER       it has written or processed an item
//	@ UNIX_MS recovered ERROR 0      it has handled an error as its client's documentation says
//	@ UNIX_MS started process 0      a new process has started; only an application that reports commits prints this
//
// An item's pause is the time from begin to done, so a single stalled partition counts. The suite needs what
// test/compat/interop/install.sh installs, and imports no code of Stele's broker.
package applications

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

const (
	// waitTimeout bounds every wait. It is only reached if a test fails.
	waitTimeout  = 2 * time.Minute
	restartDelay = time.Second
	partitions   = 6
)

type language int

const (
	java language = iota
	python
)

type application struct {
	name     string
	language language
	kinds    []string // of the items that it must finish
}

var all = []application{
	{"shop", java, []string{"transfers", "orders", "jobs"}},
	{"bank", java, []string{"transfers"}},
	{"totals", java, []string{"orders"}},
	{"worker", java, []string{"jobs"}},
	{"deployment", java, []string{"new-topic", "new-transaction", "new-group"}},
	{"sensor", python, []string{"readings"}},
	{"pipeline", python, []string{"orders"}},
	{"archive", python, []string{"transfers", "orders", "readings"}},
}

var topics = []string{"transfers", "ledger", "orders", "totals", "shipments", "jobs", "readings"}

// Suite is a set of running applications. Call its methods on the goroutine of the test.
type Suite struct {
	t       testing.TB
	brokers []string
	dir     string    // has the applications' logs and state
	judged  time.Time // the items that began earlier are finished, and their pauses have been judged

	// These are empty unless the cluster is secured.
	clientFiles        string // has a directory for each application
	asAdmin, asAuditor []kgo.Opt

	apps     []application
	commands map[language][]string
	stop     map[string]func() // by name: kills a running application, and waits for its end
	// restoring is set while a restore may fence transactional producers.
	restoring atomic.Bool
	// undeleting is set while a topic may be missing.
	undeleting atomic.Bool
	// shopTimedOut is when the shop last gave up waiting for a restore, in Unix ms.
	shopTimedOut atomic.Int64
	// lost has the items that restores have rightly removed. wentBack has the applications that a restore or a
	// deployment has taken back.
	lost     map[item]bool
	wentBack map[string]bool
	// writersKilled is the time of the last failover.
	writersKilled time.Time
	allowsRepeats bool
	outages       []outage
}

// Start creates the topics with the cluster's default replication factor, starts the applications, and waits until all
// make progress. They run until the test ends. An application that exits fails the test.
// except has the names of applications to leave out.
func Start(t *testing.T, brokers []string, except ...string) *Suite {
	t.Helper()
	s := newSuite(t, brokers, except)
	s.prepareCluster()
	s.start()
	return s
}

func newSuite(t testing.TB, brokers, except []string) *Suite {
	s := &Suite{
		t: t, brokers: brokers, dir: t.TempDir(), stop: map[string]func(){}, lost: map[item]bool{}, wentBack: map[string]bool{},
	}
	s.apps = slices.DeleteFunc(slices.Clone(all), func(app application) bool { return slices.Contains(except, app.name) })
	return s
}

func (s *Suite) start() {
	s.t.Helper()
	s.commands = s.build()
	s.startStopped()
	s.AwaitProgress()
	s.judged = time.Now() // the earlier items have waited for a JVM to start
}

// startStopped starts the applications that do not run.
func (s *Suite) startStopped() {
	for _, app := range s.apps {
		if s.stop[app.name] != nil {
			continue
		}
		ctx, cancel := context.WithCancel(s.t.Context())
		var supervisor sync.WaitGroup
		supervisor.Go(func() { s.supervise(ctx, app, s.dir) })
		s.stop[app.name] = func() {
			cancel()
			supervisor.Wait()
		}
		s.t.Cleanup(s.stop[app.name])
	}
}

func (s *Suite) must(what string, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("%s: %v", what, err)
	}
}

func (s *Suite) connect(login []kgo.Opt, options ...kgo.Opt) *kgo.Client {
	options = slices.Concat(login, options)
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.brokers...))...)
	s.must("creating a client", err)
	return client
}

func (s *Suite) prepareCluster() {
	client := s.connect(s.asAdmin)
	defer client.Close()
	created, err := kadm.NewClient(client).CreateTopics(s.t.Context(), partitions, -1, nil, topics...)
	s.must("creating the applications' topics", errors.Join(err, created.Error()))

	// A share consumer has no setting for where a new group starts.
	req := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "workers",
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "share.auto.offset.reset", Value: new("earliest")},
		},
	}}}
	resp, err := req.RequestWith(s.t.Context(), client)
	s.must("configuring the share group", err)
	s.must("configuring the share group", kerr.ErrorForCode(resp.Resources[0].ErrorCode))
}

// build returns the command that starts an application of each language.
func (s *Suite) build() map[language][]string {
	classPath, interpreter := Install(s.t)
	return map[language][]string{
		java: {
			"java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Djava.io.tmpdir=" + s.dir,
			"-Dsun.net.inetaddr.ttl=5", // as disaster-recovery.md says; the default would add 30 seconds to a switchover
			"-Dlog4j2.configurationFile=file:" + inTests(s.t, "harness/reference/log4j2.properties"),
			"-cp", classPath, "Application",
		},
		python: {interpreter, inTests(s.t, "applications/python/application.py")},
	}
}

func (s *Suite) commandLine(app application) []string {
	line := slices.Concat(s.commands[app.language], []string{app.name, strings.Join(s.brokers, ",")})
	if s.clientFiles != "" {
		line = append(line, filepath.Join(s.clientFiles, app.name, clientFileNames[app.language]))
	}
	return line
}

// supervise runs an application in dir until ctx ends, and restarts it as a service manager would.
func (s *Suite) supervise(ctx context.Context, app application, dir string) {
	line := s.commandLine(app)
	for ctx.Err() == nil {
		cmd := exec.CommandContext(ctx, line[0], line[1:]...)
		cmd.Dir = dir
		process, err := harness.StartProcess(cmd, s.logPath(app))
		if err != nil {
			s.t.Errorf("starting the application %s: %v", app.name, err)
			return
		}
		<-process.Done
		if ctx.Err() != nil {
			return
		}
		if !s.endedByRestore(app) && !s.endedByDeletion(app) {
			s.t.Errorf("the application %s ended (%v), want no fatal error:\n%s", app.name, cmd.ProcessState, s.clientLog(app))
		}
		time.Sleep(restartDelay)
	}
}

// AwaitProgress waits until each application has finished all items that exist now, and a newer item of each kind. A
// test calls it to keep the cluster in a state, such as with a node down, until every application has worked in it.
func (s *Suite) AwaitProgress() {
	s.t.Helper()
	now := time.Now()
	harness.Eventually(s.t, waitTimeout, 250*time.Millisecond, func() error {
		h := s.readHistory()
		for _, app := range s.apps {
			if err := h.checkProgress(app, now); err != nil {
				return fmt.Errorf("%w\n%s", err, s.clientLog(app))
			}
		}
		return nil
	})
}

// AcrossOutage runs an operation that takes the whole cluster away for less than a minute, and waits for progress after it.
// The pause is not judged. The applications must keep running, and [Suite.CheckResults] still expects every item.
func (s *Suite) AcrossOutage(takeAway func()) {
	s.t.Helper()
	began := time.Now()
	takeAway()
	s.outages = append(s.outages, outage{began, time.Now()})
	s.AwaitProgress()
	s.judged = time.Now()
}

// During runs an operation on the cluster, and waits for progress after it. The test fails if any application paused for
// longer than [MaxPause] since the previous operation ended.
func (s *Suite) During(operation string, operate func()) {
	s.t.Helper()
	s.judgePauses(operation, MaxPause, operate)
}

// DuringCut is [Suite.During] for a fault of the network between the nodes, with the limit [MaxPauseInCut].
func (s *Suite) DuringCut(cut string, cutAndHeal func()) {
	s.t.Helper()
	s.judgePauses(cut, MaxPauseInCut, cutAndHeal)
}

func (s *Suite) judgePauses(operation string, limit time.Duration, operate func()) {
	s.t.Helper()
	operate()
	ended := time.Now()
	s.AwaitProgress()
	h := s.readHistory()
	var summary []string
	for _, app := range s.apps {
		slowest, pause := h.longestPause(app, s.judged)
		summary = append(summary, fmt.Sprintf("%s %.1f s", app.name, pause.Seconds()))
		if pause > limit {
			s.t.Errorf("during %s, the application %s paused for %v at %v, which began at %s; want at most %v:\n%s", operation,
				app.name, pause, slowest, h.begun[slowest].Format("15:04:05.000"), limit, s.clientLog(app))
		}
	}
	s.t.Logf("longest pauses during %s: %s", operation, strings.Join(summary, ", "))
	s.judged = ended
}
