package node

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// devCluster is a `stele dev` process and its output.
type devCluster struct {
	t     *testing.T
	cmd   *exec.Cmd
	in    io.WriteCloser
	lines chan string
}

func startDev(t *testing.T, dir string, port int, settings ...string) *devCluster {
	t.Helper()
	args := []string{"dev", "--data-dir", dir, "--port", fmt.Sprint(port), "--set", "http.listen="}
	for _, setting := range settings {
		args = append(args, "--set", setting)
	}
	d := &devCluster{t: t, cmd: exec.Command(harness.MustBinary(t), args...), lines: make(chan string, 1000)}
	var err error
	d.in, err = d.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := d.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := d.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(d.lines)
		for in := bufio.NewScanner(out); in.Scan(); {
			d.lines <- in.Text()
		}
	}()
	t.Cleanup(func() { d.cmd.Process.Kill() })
	return d
}

// until reads output until a line contains text.
func (d *devCluster) until(text string) string {
	d.t.Helper()
	timeout := time.After(testTimeout)
	var seen []string
	for {
		select {
		case line, ok := <-d.lines:
			seen = append(seen, line)
			if !ok {
				d.t.Fatalf("%q was not said:\n%s", text, strings.Join(seen, "\n"))
			}
			if strings.Contains(line, text) {
				return line
			}
		case <-timeout:
			d.t.Fatalf("%q was not said:\n%s", text, strings.Join(seen, "\n"))
		}
	}
}

func (d *devCluster) tell(command string) { fmt.Fprintln(d.in, command) }

// takingPorts serializes port range allocation between parallel tests.
var takingPorts sync.Mutex

// freePorts returns a base port for three nodes, which use two ports each at intervals of ten.
func freePorts(t *testing.T) int {
	t.Helper()
	takingPorts.Lock()
	defer takingPorts.Unlock()
	first := 0
	for inARow := 0; inARow < 22; inARow++ {
		port, err := harness.ReservePort()
		if err != nil {
			t.Fatal(err)
		}
		if port != first+inARow {
			first, inARow = port, 0
		}
	}
	return first
}

func TestDevelopersCluster(t *testing.T) {
	// In a three-node `stele dev` cluster, acknowledged records survive a kill, rolling stops and a full restart. An
	// unknown command prints a message.
	t.Parallel()
	dir, port := filepath.Join(t.TempDir(), "dev"), freePorts(t)
	d := startDev(t, dir, port)
	line := d.until("cluster is ready")
	_, bootstrap, _ := strings.Cut(line, "--bootstrap-server ")
	stele := func(in string, args ...string) string {
		t.Helper()
		cmd := exec.Command(harness.MustBinary(t), append(args, "--bootstrap-server", bootstrap)...)
		cmd.Stdin = strings.NewReader(in)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("stele %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	stele("", "topic", "create", "kept")
	if described := stele("", "topic", "describe", "kept"); !strings.Contains(described, "on 3 brokers") ||
		!strings.Contains(described, "at least 2 of them") {
		t.Errorf("a topic by default:\n%s", described)
	}
	stele("one\n", "produce", "kept")
	d.tell("kill 2")
	d.until("node 2: killed")
	stele("two\n", "produce", "kept")
	var brokers []struct {
		Broker    int32
		Fenced    bool
		Leads     int
		Replicas  int
		OutOfSync int
	}
	if err := json.Unmarshal([]byte(stele("", "broker", "list", "--output", "json")), &brokers); err != nil ||
		len(brokers) != 3 || !brokers[1].Fenced || brokers[1].Leads != 0 ||
		brokers[1].OutOfSync != brokers[1].Replicas || brokers[0].OutOfSync != 0 || brokers[0].Replicas == 0 {
		t.Errorf("brokers without node 2: %v, %+v", err, brokers)
	}
	d.tell("start 2")
	d.until("node 2: started")
	d.tell("start 2")
	d.until("is already running")
	d.tell("pause 7")
	d.until("no node 7")
	d.tell("dance")
	d.until("no command")
	d.tell("status")
	d.until("voter")
	d.tell("quit")
	if err := d.cmd.Wait(); err != nil {
		t.Fatalf("quit: %v", err)
	}
	d = startDev(t, dir, port)
	d.until("cluster is ready")
	if got := stele("", "consume", "kept", "--stop-at-end"); got != "one\ntwo\n" {
		t.Errorf("after the next start: %q", got)
	}
	d.cmd.Process.Signal(os.Interrupt)
	if err := d.cmd.Wait(); err != nil {
		t.Errorf("interrupted: %v", err)
	}
}

func TestGroupsJoinDuringARollingRestart(t *testing.T) {
	// On a new three-node cluster and during a rolling restart, fifty groups can join promptly at the broker that
	// FindCoordinator returns.
	t.Parallel()
	d := startDev(t, filepath.Join(t.TempDir(), "dev"), freePorts(t), "group.initial.rebalance.delay.ms=0",
		"offsets.topic.num.partitions=12")
	line := d.until("cluster is ready")
	_, bootstrap, _ := strings.Cut(line, "--bootstrap-server ")
	cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(strings.TrimSpace(bootstrap), ",")...))
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()

	// join brings a group to Stable with a new member and returns the time since FindCoordinator succeeded.
	join := func(group string) (took time.Duration) {
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		var named time.Time
		member, pause := "", time.NewTicker(10*time.Millisecond)
		defer pause.Stop()
		for last := "nothing"; ; <-pause.C {
			if ctx.Err() != nil {
				t.Errorf("%s: no coordinator took its member: %s", group, last)
				return 0
			}
			find := kmsg.NewPtrFindCoordinatorRequest()
			find.CoordinatorKey, find.CoordinatorKeys = group, []string{group}
			found, err := find.RequestWith(ctx, cl)
			if err != nil || len(found.Coordinators) != 1 || found.Coordinators[0].ErrorCode != 0 {
				last = fmt.Sprint("find: ", err, found)
				continue
			}
			if named.IsZero() {
				named = time.Now()
			}
			coordinator := cl.Broker(int(found.Coordinators[0].NodeID))
			joined, err := joinRequest(joinSpec{group: group, member: member}).RequestWith(ctx, coordinator)
			if err != nil {
				last = fmt.Sprint("join: ", err)
				continue
			}
			if joined.ErrorCode == 79 {
				member = joined.MemberID
				continue
			}
			if joined.ErrorCode == kerr.UnknownMemberID.Code {
				// The coordinator has moved between the two joins, and does not store the ids that it has handed out.
				member = ""
			}
			if joined.ErrorCode != 0 {
				last = fmt.Sprintf("join: error %d of node %d", joined.ErrorCode, found.Coordinators[0].NodeID)
				continue
			}
			leave := kmsg.NewPtrLeaveGroupRequest()
			leave.Group, leave.MemberID = group, joined.MemberID
			leave.Members = []kmsg.LeaveGroupRequestMember{{MemberID: joined.MemberID}}
			if _, err := coordinator.Request(ctx, leave); err != nil {
				last = fmt.Sprint("leave: ", err)
				continue
			}
			return time.Since(named)
		}
	}
	round := func(when string) {
		t.Helper()
		var longest atomic.Int64
		var all sync.WaitGroup
		for worker := range 5 {
			all.Go(func() {
				for i := worker; i < 50; i += 5 {
					took := join(fmt.Sprintf("fresh-%d", i))
					for old := longest.Load(); int64(took) > old &&
						!longest.CompareAndSwap(old, int64(took)); old = longest.Load() {
					}
				}
			})
		}
		all.Wait()
		t.Logf("%s: up to %v", when, time.Duration(longest.Load()))
		if took := time.Duration(longest.Load()); took > testTimeout {
			t.Errorf("%s: a group had to wait %v", when, took)
		}
	}
	round("never used")
	for id := 1; id <= 3; id++ {
		d.tell(fmt.Sprint("stop ", id))
		d.until(fmt.Sprintf("node %d: stopped", id))
		round(fmt.Sprint("without node ", id))
		d.tell(fmt.Sprint("start ", id))
		d.until(fmt.Sprintf("node %d: started", id))
		round(fmt.Sprint("with node ", id, " again"))
	}
}
