package applications

import (
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/test/harness"
)

// PairsDeclaration is the entry of cluster.yaml that [Suite.StartPairs] needs.
const PairsDeclaration = "pairs: {reads: [readings], groups: [pair-*]}"

// pairsProgram exists in both languages, which write to one log. It reads commands from its standard input:
//
//	join GROUP NAME=VALUE...    starts two consumers with these settings
//	leave GROUP                 closes the second consumer
//
// It reports each new number of assigned partitions as an item of the kind GROUP/stays or GROUP/leaves, and the end of the
// second consumer as GROUP/closed.
var pairsProgram = application{name: "pairs"}

// A Pair is a group of two consumers, of which one leaves on request.
type Pair struct {
	// Name has the client and its settings.
	Name string

	suite    *Suite
	group    string
	commands io.Writer
	leftAt   time.Time
}

// StartPairs starts a pair of Java consumers and a pair of librdkafka consumers for each variant, and waits until the
// members share the partitions. A variant has settings such as "group.protocol=classic", separated by spaces. All groups
// have their coordinator on the given host. The consumers run until the test ends.
func (s *Suite) StartPairs(coordinator string, variants ...string) (byVariant [][]*Pair) {
	s.t.Helper()
	byVariant = make([][]*Pair, len(variants))
	for language, client := range map[language]string{java: "Java", python: "librdkafka"} {
		line := s.commandLine(application{name: pairsProgram.name, language: language})
		cmd := exec.CommandContext(s.t.Context(), line[0], line[1:]...)
		commands, err := cmd.StdinPipe()
		s.must("opening a pipe", err)
		process, err := harness.StartProcess(cmd, s.logPath(pairsProgram))
		s.must("starting the pairs of consumers", err)
		s.t.Cleanup(process.Kill)
		for i, settings := range variants {
			group := s.groupAt(coordinator, fmt.Sprintf("pair-%s-%d-", client, i))
			pair := &Pair{Name: client + " with " + settings, suite: s, group: group, commands: commands}
			pair.send("join", group, settings)
			byVariant[i] = append(byVariant[i], pair)
		}
	}
	for _, pair := range slices.Concat(byVariant...) {
		pair.await("stays", partitions/2)
		pair.await("leaves", partitions/2)
	}
	return byVariant
}

// groupAt returns a group ID with a prefix whose coordinator runs on a host.
func (s *Suite) groupAt(host, prefix string) string {
	client := s.connect(login(s.load(filepath.Join(s.clientFiles, pairsProgram.name, clientFileNames[java]))))
	defer client.Close()
	for i := range 100 {
		group := fmt.Sprint(prefix, i)
		found := kadm.NewClient(client).FindGroupCoordinators(s.t.Context(), group)[group]
		s.must("finding a coordinator", found.Err)
		if found.Host == host {
			return group
		}
	}
	s.t.Fatalf("want a group whose coordinator is %s, found none", host)
	return ""
}

func (p *Pair) send(words ...string) {
	_, err := fmt.Fprintln(p.commands, strings.Join(words, " "))
	p.suite.must("sending a command to "+p.Name, err)
}

// await returns the time of the first report of a kind and number since Leave.
func (p *Pair) await(kind string, number int64) (at time.Time) {
	s := p.suite
	s.t.Helper()
	harness.Eventually(s.t, waitTimeout, 50*time.Millisecond, func() error {
		h := newHistory()
		h.add(pairsProgram, s.output(pairsProgram))
		times := h.done[pairsProgram.name][item{p.group + "/" + kind, number}]
		i := slices.IndexFunc(times, p.leftAt.Before)
		if i < 0 {
			return fmt.Errorf("%s has not reported %q with %d:\n%s", p.Name, kind, number, s.clientLog(pairsProgram))
		}
		at = times[i]
		return nil
	})
	return at
}

// Leave tells the second member to close. It does not wait.
func (p *Pair) Leave() {
	p.leftAt = time.Now().Add(-time.Millisecond) // the reports are rounded down
	p.send("leave", p.group)
}

// AwaitClosed waits until the second member has closed.
func (p *Pair) AwaitClosed() { p.await("closed", 0) }

// Takeover waits until the remaining member has all partitions, and returns how long after Leave it got them.
func (p *Pair) Takeover() time.Duration { return p.await("stays", partitions).Sub(p.leftAt) }
