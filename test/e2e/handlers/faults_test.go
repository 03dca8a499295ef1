package handlers

import (
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

const (
	partitions     = 6
	sessionTimeout = 3 * time.Second
	patience       = time.Minute
)

// TestProcessSkipsNothingWhenMembersStopCrashAndFreeze checks three promises for each way to rebalance: no record is
// skipped; a member's next record follows its last record or event; and members that only start and shut down cleanly
// never repeat each other's records. FAULTS is the number of faults for each group.
func TestProcessSkipsNothingWhenMembersStopCrashAndFreeze(t *testing.T) {
	faults, err := strconv.Atoi(cmp.Or(os.Getenv("FAULTS"), "5"))
	must(t, err)
	server := harness.NewServer(t, filepath.Join(t.TempDir(), "data"))
	session := fmt.Sprint(sessionTimeout.Milliseconds())
	server.Settings = append(server.Settings,
		"group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=1", "group.min.session.timeout.ms="+session,
		"group.consumer.min.session.timeout.ms="+session, "group.consumer.session.timeout.ms="+session,
		"group.consumer.min.heartbeat.interval.ms=200", "group.consumer.heartbeat.interval.ms=200")
	server.Timeout = patience
	server.Run(t)
	t.Cleanup(server.Kill)
	for name, protocol := range map[string]string{
		"eager":       "partition.assignment.strategy=range",
		"cooperative": "partition.assignment.strategy=cooperative-sticky",
		"KIP-848":     "group.protocol=consumer",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := newGroup(t, server.Addr, name, protocol)
			kinds := []func(){g.start, g.terminate, g.terminate, g.kill, g.freeze}
			for i := range faults {
				if i%len(kinds) == 0 {
					rand.Shuffle(len(kinds), func(a, b int) { kinds[a], kinds[b] = kinds[b], kinds[a] })
				}
				for len(g.running) < 3 {
					g.start()
				}
				// Most faults hit handlers that work off a backlog, and the others the rebalance after the last fault.
				if i == 0 || rand.N(3) > 0 {
					g.produce(80)
					g.awaitBacklog(rand.Int64N(60 * partitions))
				}
				kinds[i%len(kinds)]()
			}
			g.awaitBacklog(0)
			for len(g.running) > 0 {
				g.terminate()
			}
			g.checkRepeats()
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type member struct {
	*harness.Process
	name      string
	started   bool
	disturbed bool // it was killed or frozen, or has lost its session
	thawsAt   time.Time
	next      map[int]int64 // by partition, the offset that its last record or event leads to
}

// group runs the members of one consumer group, and checks their journal.
type group struct {
	t          *testing.T
	dir        string
	properties []string
	producer   *kgo.Client
	produced   int64
	members    map[string]*member
	running    []*member

	journal  *os.File
	unparsed string
	handlers [partitions][][]*member // by partition and offset
}

func newGroup(t *testing.T, addr, name, protocol string) *group {
	g := &group{
		t: t, dir: t.TempDir(), members: map[string]*member{},
		properties: []string{"bootstrap.servers=" + addr, "group.id=" + name, protocol},
	}
	var err error
	g.journal, err = os.Create(filepath.Join(g.dir, "journal"))
	must(t, err)
	t.Cleanup(func() { g.journal.Close() })
	g.producer, err = kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic(name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	must(t, err)
	t.Cleanup(g.producer.Close)
	_, err = kadm.NewClient(g.producer).CreateTopic(t.Context(), partitions, 1, nil, name)
	must(t, err)
	return g
}

func (g *group) produce(perPartition int32) {
	var records []*kgo.Record
	for i := range perPartition * partitions {
		records = append(records, &kgo.Record{Partition: i % partitions})
	}
	must(g.t, g.producer.ProduceSync(g.t.Context(), records...).FirstErr())
	g.produced += int64(len(records))
}

func (g *group) start() {
	m := &member{name: fmt.Sprint("member-", len(g.members)), next: map[int]int64{}}
	self, err := os.Executable()
	must(g.t, err)
	cmd := exec.Command(self, append([]string{"client.id=" + m.name}, g.properties...)...)
	cmd.Env = append(os.Environ(), journalVariable+"="+g.journal.Name())
	m.Process, err = harness.StartProcess(cmd, filepath.Join(g.dir, m.name))
	must(g.t, err)
	g.t.Cleanup(m.Kill)
	g.members[m.name], g.running = m, append(g.running, m)
	g.await(func() error { return harness.Expect(m.started, "%s has started", m.name) })
}

// take removes a random member that is not frozen from the running ones.
func (g *group) take() *member {
	var i int
	g.await(func() error {
		i = rand.N(len(g.running))
		return harness.Expect(g.running[i].thawsAt.IsZero(), "a member is not frozen")
	})
	m := g.running[i]
	g.running = slices.Delete(g.running, i, i+1)
	return m
}

func (g *group) terminate() {
	m := g.take()
	err := m.Stop(patience)
	g.readJournal()
	if err != nil && !m.disturbed { // the last commit of a member that has just thawed may be rejected
		g.t.Fatalf("%s did not shut down cleanly: %v\n%s", m.name, err, g.logOf(m))
	}
}

func (g *group) kill() {
	m := g.take()
	m.disturbed = true
	m.Kill()
}

// freeze pauses a member, in half of the cases for longer than its session.
func (g *group) freeze() {
	m := g.take()
	m.disturbed, m.thawsAt = true, time.Now().Add(rand.N(2*sessionTimeout))
	m.Pause()
	g.running = append(g.running, m)
}

// await follows the journal and thaws members until check succeeds.
func (g *group) await(check func() error) {
	g.t.Helper()
	harness.Eventually(g.t, patience, 10*time.Millisecond, func() error {
		for _, m := range g.running {
			if !m.Running() {
				g.t.Fatalf("%s has exited:\n%s", m.name, g.logOf(m))
			}
			if !m.thawsAt.IsZero() && time.Now().After(m.thawsAt) {
				m.Resume()
				m.thawsAt = time.Time{}
			}
		}
		g.readJournal()
		return check()
	})
}

func (g *group) awaitBacklog(most int64) {
	g.t.Helper()
	g.await(func() error {
		backlog := g.produced
		for _, offsets := range g.handlers {
			backlog -= int64(len(offsets))
		}
		return harness.Expect(backlog <= most, "at most %d records are unhandled, not %d", most, backlog)
	})
}

func (g *group) logOf(m *member) []byte {
	text, _ := os.ReadFile(filepath.Join(g.dir, m.name))
	return text
}

func (g *group) readJournal() {
	appended, err := io.ReadAll(g.journal)
	must(g.t, err)
	lines := strings.Split(g.unparsed+string(appended), "\n")
	g.unparsed = lines[len(lines)-1]
	for _, line := range lines[:len(lines)-1] {
		var name, what string
		var partition int
		var offset int64
		_, err := fmt.Sscan(line, &name, &what, &partition, &offset)
		must(g.t, err)
		switch m := g.members[name]; what {
		case "started":
			m.started = true
		case "lost":
			m.disturbed = true
		case "moved":
			m.next[partition] = offset
		case "handled":
			g.checkHandled(m, partition, offset)
		}
	}
}

func (g *group) checkHandled(m *member, partition int, offset int64) {
	if next, known := m.next[partition]; known && offset != next {
		g.t.Fatalf("%s moved from %d to %d in partition %d without an event\n%s",
			m.name, next, offset, partition, g.logOf(m))
	}
	m.next[partition] = offset + 1
	firstUnhandled := int64(len(g.handlers[partition]))
	if offset > firstUnhandled {
		g.t.Fatalf("%s skipped from %d to %d in partition %d\n%s",
			m.name, firstUnhandled, offset, partition, g.logOf(m))
	}
	if offset == firstUnhandled {
		g.handlers[partition] = append(g.handlers[partition], nil)
	}
	g.handlers[partition][offset] = append(g.handlers[partition][offset], m)
}

func (g *group) checkRepeats() {
	var repeats, byUndisturbed int
	for partition, offsets := range g.handlers {
		for offset, members := range offsets {
			repeats += len(members) - 1
			undisturbed := slices.DeleteFunc(members, func(m *member) bool { return m.disturbed })
			byUndisturbed += len(undisturbed)
			if len(undisturbed) > 1 {
				g.t.Fatalf("%s repeated offset %d of partition %d, although %s gave it up cleanly\n%s",
					undisturbed[1].name, offset, partition, undisturbed[0].name, g.logOf(undisturbed[0]))
			}
		}
	}
	g.t.Logf("%d members handled %d records; %d by undisturbed members; %d repeats after kills and freezes",
		len(g.members), g.produced, byUndisturbed, repeats)
}
