//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness/reference"
)

// copierArg, as the first argument, makes the test binary a copier on franz-go: a process, so that it can be killed.
const copierArg = "copier"

// beCopier is copiers/Copier.java on franz-go, with the same arguments, in a classic cooperative group. It returns with
// the first error.
func beCopier(args []string) error {
	opts := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(args[0], ",")...), kgo.ConsumeTopics(args[1]), kgo.DefaultProduceTopic(args[2]),
		kgo.ConsumerGroup(args[2]),
		kgo.TransactionalID(args[3]), kgo.TransactionTimeout(10 * time.Second),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.SessionTimeout(6 * time.Second), kgo.HeartbeatInterval(500 * time.Millisecond),
		kgo.MetadataMinAge(250 * time.Millisecond),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, func() string {
			return time.Now().Format(time.StampMilli)
		})),
	}
	s, err := kgo.NewGroupTransactSession(opts...)
	if err != nil {
		return err
	}
	ctx := context.Background()
	for n := 1; ; n++ {
		fetches := s.PollRecords(ctx, 500)
		if err := fetches.Err(); err != nil {
			return err
		}
		if err := s.Begin(); err != nil {
			return err
		}
		var copies []*kgo.Record
		fetches.EachRecord(func(r *kgo.Record) { copies = append(copies, kgo.KeySliceRecord(r.Value, r.Value)) })
		if err := s.ProduceSync(ctx, copies...).FirstErr(); err != nil {
			return err
		}
		<-time.After(200 * time.Millisecond) // so that most kills meet an open transaction
		if _, err := s.End(ctx, n%10 != 0); err != nil {
			return err
		}
	}
}

// An application is a client process that is started again whenever it has ended.
type application struct {
	name           string
	command        []string
	process        atomic.Pointer[os.Process]
	starts, killed int
}

const streamsInstances = 3

// applications returns a word count in a streams group, and two copiers on each of three clients. Those of librdkafka
// speak one group protocol each, so that their group is converted whenever one of them is lost.
func applications(t *testing.T, dir, bootstrap string) []*application {
	interop := filepath.Join("..", "..", "compat", "interop")
	streams := filepath.Join(interop, "apps", "streams")
	classes, err := reference.Programs(t.Context(), filepath.Join(streams, "pom.xml"), filepath.Join(dir, "classes"),
		filepath.Join(streams, "StreamsApp.java"), "copiers/Copier.java")
	if err != nil {
		t.Fatalf("%v; test/compat/interop/install.sh brings what is needed", err)
	}
	script, err := reference.Script()
	if err != nil {
		t.Fatal(err)
	}
	python, err := exec.Command(filepath.Join(interop, "python", "venv.sh")).Output()
	if err != nil {
		t.Fatalf("venv.sh: %v; test/compat/interop/install.sh brings what is needed", err)
	}
	// a JVM that is killed leaves its native libraries there
	java := []string{script, "java", "-Djava.io.tmpdir=" + dir, "-cp", classes}
	var all []*application
	for i := range streamsInstances {
		name := fmt.Sprint("streams-", i)
		all = append(all, &application{
			name: name,
			command: slices.Concat(java, []string{
				"StreamsApp", bootstrap, "count", linesTopic, countsTopic, filepath.Join(dir, name), "exactly_once_v2",
				name + ":80",
			}),
		})
	}
	copiers := func(client string, command []string, protocols ...string) {
		for i, protocol := range protocols {
			name := fmt.Sprint(client, "-", i)
			all = append(all, &application{
				name: name, command: slices.Concat(command, []string{bootstrap, linesTopic, client, name, protocol}),
			})
		}
	}
	copiers("java", append(java, "Copier"), "consumer", "consumer")
	copiers("librdkafka", []string{
		strings.TrimSpace(string(python)) + "/bin/python", "-B", "copiers/copier.py",
	}, "classic", "consumer")
	copiers("franz-go", []string{os.Args[0], copierArg}, "classic", "classic")
	return all
}

// supervise keeps the application running until ctx ends.
func (a *application) supervise(ctx context.Context, t *testing.T, dir string) {
	log, err := os.Create(filepath.Join(dir, a.name+".log"))
	if err != nil {
		t.Error(err)
		return
	}
	defer log.Close()
	for ; pause(ctx, 500*time.Millisecond); a.starts++ {
		cmd := exec.CommandContext(ctx, a.command[0], a.command[1:]...)
		cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		err := cmd.Start()
		if err == nil {
			a.process.Store(cmd.Process)
			err = cmd.Wait()
		}
		fmt.Fprintf(log, "=== %s ended: %v\n", time.Now().Format(time.StampMilli), err)
	}
}

func (a *application) kill() {
	if p := a.process.Load(); p != nil && p.Kill() == nil {
		a.killed++
	}
}

// pause sleeps for d and reports whether ctx is still live.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
