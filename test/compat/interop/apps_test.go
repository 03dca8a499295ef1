//go:build interop

package interop

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness/reference"
)

// Kafka Connect and Kafka Streams each have a pom.xml under apps.

// appClasses resolves and compiles an application under apps and returns its class path.
func appClasses(folder string) (string, error) {
	programs, err := filepath.Glob(filepath.Join("apps", folder, "*.java"))
	if err != nil {
		return "", err
	}
	return reference.Programs(context.Background(), filepath.Join("apps", folder, "pom.xml"),
		filepath.Join(scratch, "classes-"+folder), programs...)
}

func appEnv(folder string) ([]string, error) {
	pom, err := filepath.Abs(filepath.Join("apps", folder, "pom.xml"))
	return append(os.Environ(), "STELE_REFERENCE_POM="+pom), err
}

// app is a running application.
type app struct {
	name string
	cmd  *exec.Cmd
	done chan struct{}
	err  error // set before done is closed

	mu    sync.Mutex
	lines []string // of standard output
}

// startApp runs a main class with the class path of a folder in apps.
func startApp(t *testing.T, name, folder, cp string, args ...string) *app {
	t.Helper()
	script, err := reference.Script()
	if err != nil {
		t.Fatal(err)
	}
	a := &app{name: name, done: make(chan struct{})}
	a.cmd = exec.Command(script, append([]string{"java", "-cp", cp}, args...)...)
	a.cmd.Env, err = appEnv(folder)
	if err != nil {
		t.Fatal(err)
	}
	a.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	a.cmd.Stderr = clientLog(name)
	out, err := a.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := a.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	log := clientLog(name)
	go func() {
		lines := bufio.NewScanner(out)
		for lines.Scan() {
			_, _ = io.WriteString(log, lines.Text()+"\n")
			a.mu.Lock()
			a.lines = append(a.lines, lines.Text())
			a.mu.Unlock()
		}
		a.err = a.cmd.Wait()
		close(a.done)
	}()
	t.Cleanup(func() {
		_ = a.cmd.Process.Kill()
		<-a.done
	})
	return a
}

// awaitOutput waits for a line on the application's stdout.
func (a *app) awaitOutput(ctx context.Context, line string) error {
	return eventually(ctx, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		if slices.Contains(a.lines, line) {
			return nil
		}
		return fmt.Errorf("%s has not said %s", a.name, line)
	})
}

// stop sends SIGTERM and waits for the exit.
func (a *app) stop() error {
	_ = a.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-a.done:
	case <-time.After(40 * time.Second):
		return fmt.Errorf("%s did not end within 40 s of TERM", a.name)
	}
	if reference.StoppedCleanly(a.err) {
		return nil
	}
	return a.err
}

// TestStreams runs the applications in apps/streams/StreamsApp.java. Word counts must match the input after an
// application restart, a state restore from the changelog, and a broker restart.
func TestStreams(t *testing.T) {
	cp, err := appClasses("streams")
	if err != nil {
		t.Fatal(err)
	}
	target := newTarget(t)
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	state := filepath.Join(t.TempDir(), "state")
	for topic, partitions := range map[string]int32{"lines": 3, "loud": 3, "counts": 2} {
		if err := createTopic(ctx, target.Addr(), topic, partitions, nil); err != nil {
			t.Fatal(err)
		}
	}
	step := func(name string, err error) {
		t.Helper()
		results.add("kafka-streams", name, err == nil)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	start := func(name, to string) *app {
		a := startApp(t, name, "streams", cp, "StreamsApp", target.Addr(), name, "lines", to, state, "at_least_once")
		step("start-"+name, a.awaitOutput(ctx, "RUNNING"))
		return a
	}

	random := rand.New(rand.NewPCG(1, 2))
	words, loud := map[string]int{}, map[string]int{}
	write := func(lines int) {
		t.Helper()
		var records []record
		for i := range lines {
			var line []string
			for range 1 + random.IntN(8) {
				// Some words are much more frequent than others.
				line = append(line, fmt.Sprintf("word%d", random.IntN(1+random.IntN(300))))
			}
			if random.IntN(10) == 0 {
				line[0] = "#"
			}
			text := strings.Join(line, " ")
			for _, w := range line {
				words[w]++
			}
			if line[0] != "#" {
				loud[strings.ToUpper(text)]++
			}
			records = append(records, record{
				Partition: int32(i % 3), Key: fmt.Appendf(nil, "%d", i), Value: []byte(text),
			})
		}
		if err := (franz{target.Addr()}).produce(ctx,
			batch{topic: "lines", codec: "lz4", records: records}); err != nil {
			t.Fatal(err)
		}
	}
	// awaitCounts polls a topic until it has the expected counts.
	awaitCounts := func(topic string, want map[string]int, of func([]record) map[string]int) error {
		short, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		return eventually(short, func() error {
			time.Sleep(200 * time.Millisecond) // each attempt reads the whole topic
			records, err := (franz{target.Addr()}).consume(short, query{topic: topic})
			if err != nil {
				return err
			}
			got := of(records)
			wrong, example := 0, ""
			for k, n := range want {
				if got[k] != n {
					wrong, example = wrong+1, fmt.Sprintf("%s: %d instead of %d", k, got[k], n)
				}
			}
			if wrong > 0 || len(got) != len(want) {
				return mismatch(fmt.Sprintf("%d entries instead of %d, %d of them wrong: %s", len(got), len(want),
					wrong, example))
			}
			return nil
		})
	}
	counted := func() error {
		return awaitCounts("counts", words, func(records []record) map[string]int {
			last := map[string]int{}
			for _, r := range records {
				var n int
				_, _ = fmt.Sscan(string(r.Value), &n)
				last[string(r.Key)] = n
			}
			return last
		})
	}
	shouted := func() error {
		return awaitCounts("loud", loud, func(records []record) map[string]int {
			n := map[string]int{}
			for _, r := range records {
				n[string(r.Value)]++
			}
			return n
		})
	}

	write(2000)
	shout, count := start("shout", "loud"), start("count", "counts")
	step("stateless", shouted())
	step("stateful", counted())
	step("internal-topics", streamsTopics(ctx, target.Addr()))

	step("stop-stateful", count.stop())
	write(1000)
	count = start("count", "counts")
	step("stateful-after-restart", counted())
	step("stop-stateful-again", count.stop())
	if err := os.RemoveAll(state); err != nil {
		t.Fatal(err)
	}
	write(1000)
	count = start("count", "counts")
	step("stateful-restored-from-changelog", counted())

	// Both applications must recover without a restart.
	if err := errors.Join(target.Stop(), target.Start(ctx)); err != nil {
		t.Fatal(err)
	}
	write(1000)
	step("stateful-after-broker-restart", counted())
	step("stateless-after-broker-restart", shouted())
	step("stop", errors.Join(shout.stop(), count.stop()))
}

// streamsTopics checks the internal topics: the changelog is compacted and has all keys, and the repartition topic is
// purged.
func streamsTopics(ctx context.Context, addr string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		return err
	}
	defer cl.Close()
	adm := kadm.NewClient(cl)
	const changelog, repartition = "count-counts-changelog", "count-words-repartition"
	list, err := adm.DescribeTopicConfigs(ctx, changelog, repartition)
	if err != nil {
		return err
	}
	for topic, want := range map[string]string{changelog: "cleanup.policy=compact", repartition: "retention.ms=-1"} {
		r, err := list.On(topic, nil)
		if err = errors.Join(err, r.Err); err != nil {
			return err
		}
		found := false
		for _, c := range r.Configs {
			found = found || (c.Value != nil && c.Key+"="+*c.Value == want)
		}
		if !found {
			return mismatch(topic + " has not " + want)
		}
	}
	return eventually(ctx, func() error {
		starts, err := adm.ListStartOffsets(ctx, repartition)
		if err != nil {
			return err
		}
		deleted := int64(0)
		starts.Each(func(o kadm.ListedOffset) { deleted += o.Offset })
		if deleted == 0 {
			return mismatch("nothing of the repartition topic was deleted")
		}
		return nil
	})
}
