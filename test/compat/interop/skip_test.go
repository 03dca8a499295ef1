//go:build interop

package interop

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// quickGroups shortens the time for which a crashed member keeps its partitions.
var quickGroups = []string{
	"group.consumer.min.session.timeout.ms=6000", "group.consumer.session.timeout.ms=6000",
	"group.consumer.min.heartbeat.interval.ms=500", "group.consumer.heartbeat.interval.ms=500",
	"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
}

func TestSkipGetsCrashingLibrdkafkaConsumersGoing(t *testing.T) {
	t.Parallel()
	skipWhileCrashing(t, newTarget(t, quickGroups...), "librdkafka", crashingPython(t))
}

func TestSkipGetsCrashingJavaConsumersGoing(t *testing.T) {
	t.Parallel()
	skipWhileCrashing(t, newTarget(t, quickGroups...), "java", crashingJava(t))
}

func TestSkipGetsCrashingConsumersGoingOnKafka(t *testing.T) {
	node, err := reference.NewNode(t.Context(), filepath.Join(t.TempDir(), "kafka"), "", quickGroups...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(node.Kill)
	if err := node.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	skipWhileCrashing(t, node, "librdkafka", crashingPython(t))
	skipWhileCrashing(t, node, "java", crashingJava(t))
}

func crashingPython(t *testing.T) []string {
	env, err := pythonEnv()
	if err != nil {
		t.Fatal(err)
	}
	return []string{env + "/bin/python", "-B", "python/crashing.py"}
}

var crashingClasses = sync.OnceValues(func() (string, error) {
	classPath, err := reference.ClassPath(context.Background())
	if err != nil {
		return "", err
	}
	return compileJava(classPath, "java/Crashing.java")
})

func crashingJava(t *testing.T) []string {
	classPath, err := crashingClasses()
	if err != nil {
		t.Fatal(err)
	}
	script, err := reference.Script()
	if err != nil {
		t.Fatal(err)
	}
	return []string{script, "java", "-XX:TieredStopAtLevel=1", "-cp", classPath, "Crashing"}
}

// supervised is a process that is started again whenever it exits.
type supervised struct {
	output harness.LockedBuffer
	starts atomic.Int32
}

func supervise(t *testing.T, name string, command []string) *supervised {
	p := &supervised{}
	var loop sync.WaitGroup
	t.Cleanup(loop.Wait)
	log := clientLog(name)
	loop.Go(func() {
		const restartDelay = 500 * time.Millisecond
		for isWanted := true; isWanted; isWanted = chans.Sleep(t.Context(), restartDelay) {
			cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
			cmd.Stdout, cmd.Stderr = &p.output, log
			cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
			p.starts.Add(1)
			cmd.Run()
		}
	})
	return p
}

func (s *stage) awaitLine(p *supervised, line string, times int) {
	s.t.Helper()
	s.until(fmt.Sprintf("%q to be printed %d times", line, times), func(context.Context) error {
		return unless(strings.Count(p.output.String(), line+"\n") >= times, p.output.String())
	})
}

// expectCommand runs stele once, and checks that it succeeds and prints the texts, with single spaces between words.
func (s *stage) expectCommand(line string, texts ...string) string {
	s.t.Helper()
	cmd, err := steleCLI{s.bootstrap}.command(s.timeoutContext(), strings.Fields(line)...)
	s.must(err)
	out, err := run(cmd)
	s.must(err)
	for _, text := range texts {
		harness.Contains(s.t, strings.Join(strings.Fields(string(out)), " "), text)
	}
	return string(out)
}

// writeValues writes one batch to partition 0 of a topic, with timestamps an hour ago.
func (s *stage) writeValues(topic string, values ...string) {
	s.t.Helper()
	var records []*kgo.Record
	for _, value := range values {
		records = append(records, &kgo.Record{Topic: topic, Value: []byte(value), Timestamp: time.Now().Add(-time.Hour)})
	}
	s.must(s.client.ProduceSync(s.timeoutContext(), records...).FirstErr())
}

func skipWhileCrashing(t *testing.T, node target, client string, program []string) {
	for _, protocol := range []string{"classic", "consumer"} {
		for _, membership := range []string{"dynamic", "static"} {
			name := client + "-" + protocol + "-" + membership
			t.Run(name, func(t *testing.T) {
				// These mostly wait for session timeouts. JVMs that keep starting would starve each other.
				if client != "java" {
					t.Parallel()
				}
				newStage(t, node).skipBesideAHealthyMember(name, func(topic string) *supervised {
					arguments := []string{
						topic, "bootstrap.servers=" + node.Addr(), "group.id=" + name, "group.protocol=" + protocol,
						"enable.auto.commit=false", "auto.offset.reset=earliest",
					}
					if protocol == "classic" {
						arguments = append(arguments, "session.timeout.ms=6000", "heartbeat.interval.ms=500")
					}
					if membership == "static" {
						arguments = append(arguments, "group.instance.id="+topic)
					}
					return supervise(t, "crashing-"+topic, slices.Concat(program, arguments))
				})
			})
		}
	}
}

// The healthy member reads another topic, so it never gets the bad record, and the group is never empty.
func (s *stage) skipBesideAHealthyMember(group string, consume func(topic string) *supervised) {
	orders, other, dead := group+"-orders", group+"-other", group+"-dead"
	s.expectCommand(fmt.Sprintln("topic create --partitions 1", orders, other, dead))
	s.writeValues(other, "first")
	s.writeValues(orders, "before", "bad", "after")
	healthy := consume(other)
	s.awaitLine(healthy, "first", 1)
	crashing := consume(orders)
	s.awaitLine(crashing, "crashed", 2)

	skip := fmt.Sprintf("group skip %s --topic %s:0 --offset 1 --copy-to %s --yes", group, orders, dead)
	s.expectCommand(skip, "has skipped the record at offset 1", "1 earlier record")
	s.expectCommand(skip, "already past")
	s.awaitLine(crashing, "after", 1)
	s.writeValues(other, "second")
	s.awaitLine(healthy, "second", 1)
	if starts := healthy.starts.Load(); starts != 1 {
		s.t.Errorf("the healthy member was started %d times, want once", starts)
	}
	if copies := s.expectCommand("consume --from earliest --stop-at-end " + dead); copies != "before\nbad\n" {
		s.t.Errorf("got the copies %q, want the bad record and the uncommitted one before it", copies)
	}
}

func TestResetTrimAndAlterOnKafka(t *testing.T) {
	s := stageOfThree(t, true)
	// These nodes are formatted without share groups.
	upgrade := kmsg.NewPtrUpdateFeaturesRequest()
	upgrade.FeatureUpdates = []kmsg.UpdateFeaturesRequestFeatureUpdate{{Feature: "share.version", MaxVersionLevel: 1, UpgradeType: 1}}
	upgraded, err := upgrade.RequestWith(s.timeoutContext(), s.client)
	s.must(err)
	s.must(kerr.ErrorForCode(upgraded.ErrorCode))

	s.expectCommand("topic create orders --partitions 2 --replication-factor 1 --config retention.ms=-1")
	s.writeValues("orders", "a", "b", "c")
	s.awaitOutput("topic list --output json", `"lastWrite": "2`)
	for _, group := range []string{"billing", "workers --share"} {
		// The first share group has to wait until its coordinator's topic is created.
		s.until("group "+group, func(ctx context.Context) error {
			create := strings.Fields("group reset-offsets --topic orders:0 --to 1 --yes " + group)
			return steleCLI{s.bootstrap}.runJSON(ctx, nil, create...)
		})
		reset := "group reset-offsets --topic orders --to latest --yes " + group
		_, undo, _ := strings.Cut(s.expectCommand(reset, "orders:0=1,1=none"), "\n  stele ")
		s.expectCommand(undo + " --yes")
		s.expectCommand(reset+" --dry-run", "orders 0 1 3", "orders 1 - 0")
	}
	s.expectCommand("topic alter orders --config retention.ms=60000 --dry-run", "up to 3 of its 3 records")
	s.expectCommand("topic alter orders --delete-config retention.ms", "altered")
	s.expectCommand("topic alter orders --replication-factor 3 --throttle 10MB --config min.insync.replicas=2")
	s.awaitOutput("topic list --output json", `"replicationFactor": 3`)
	s.expectCommand("topic trim orders:0 --before 2 --yes", "billing consumer 1", "workers share 1")
	if left := s.expectCommand("consume orders --from earliest --stop-at-end"); left != "c\n" {
		t.Errorf("got the records %q after the trim, want only the last", left)
	}
}
