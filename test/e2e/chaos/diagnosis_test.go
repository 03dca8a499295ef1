//go:build chaos

package chaos

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sys/unix"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
)

// P14 on real processes, for the faults that virtual time cannot have; TestDoctorSim has the others. Within a minute of a
// fault of broker 3, doctor names it, and it never blames a broker that is healthy.
//
// The test does not run in parallel with others: on a machine that they saturate, a healthy broker really is slow.
func TestDoctorNamesTheCauseWithinAMinute(t *testing.T) {
	for name, in := range map[string]struct {
		begin  func(c *cluster)
		faulty []int32
		check  string
	}{
		"a broker is paused for 0.9 s of each second": {func(c *cluster) { c.stutter(2) }, []int32{3}, rules.BrokerSlow},
		"a disk stalls": {func(c *cluster) { c.stallDisk(2) }, []int32{3}, rules.DiskSlow},
		"a firewall blocks the replication of one broker from another": {func(c *cluster) {
			c.network.filter(3, 2, "tcp dport 9092 drop")
		}, []int32{2, 3}, rules.LinkBroken},
		"a broker crashes five times": {func(c *cluster) {
			for range 5 {
				c.crash(2)
				c.heal()
				c.awaitReady(c.nodes[2])
			}
		}, []int32{3}, rules.BrokerCrashing},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// The ISRs shrink before doctor has seen enough, so the faulty broker also has metadata that it cannot apply.
			c := newHosts(t, 0, "min.insync.replicas=2", "replica.lag.time.max.ms=5000")
			if in.check == rules.DiskSlow {
				c.useFreezableDisk(2)
			}
			c.start()
			createTopics(t, c.front, 6, 3, "orders")
			c.keepWriting("orders")
			c.command([]string{"doctor"})

			in.begin(c)
			var printed string
			err := harness.PollFor(time.Minute, 2*time.Second, func() error {
				printed, _ = c.once("", "doctor --output json")
				var report rules.Report
				if err := json.NewDecoder(strings.NewReader(printed)).Decode(&report); err != nil {
					return err
				}
				return namesOnly(t, report, in.check, in.faulty)
			})
			if err != nil {
				t.Errorf("after a minute: %v\n%s", err, printed)
			}
			text, _ := c.once("", "doctor")
			t.Log(text)
		})
	}
}

// namesOnly returns an error unless check is the only cause in the report. A cause that blames a healthy broker fails the
// test at once.
func namesOnly(t *testing.T, report rules.Report, check string, faulty []int32) error {
	var causes []string
	for _, p := range report.Problems() {
		causes = append(causes, p.Check)
		// These two name the brokers that were asked, and not one that is at fault.
		blames := p.Check != rules.RequestsSlow && p.Check != rules.NoController
		if blames && slices.ContainsFunc(p.Nodes, func(id int32) bool { return !slices.Contains(faulty, id) }) {
			t.Errorf("only the brokers %v are faulty, but doctor reports %+v", faulty, p.Finding)
		}
	}
	return harness.Expect(slices.Equal(causes, []string{check}), "want %s as the only cause, got %q", check, causes)
}

// repeat calls f with a pause between the calls, until the test ends.
func (c *cluster) repeat(pause time.Duration, f func()) {
	var running sync.WaitGroup
	c.t.Cleanup(running.Wait)
	running.Go(func() {
		for c.t.Context().Err() == nil {
			f()
			<-time.After(pause)
		}
	})
}

// keepWriting writes to each of the six partitions of a topic five times a second.
func (c *cluster) keepWriting(topic string) {
	client := c.front.client(kgo.ClientID("writer"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	c.repeat(200*time.Millisecond, func() {
		for partition := range int32(6) {
			client.TryProduce(c.t.Context(), &kgo.Record{Topic: topic, Partition: partition, Value: []byte("v")}, nil)
		}
	})
}

// stutter lets a node run for only a tenth of each second.
func (c *cluster) stutter(i int) {
	process := c.nodes[i].Cmd.Process
	c.repeat(100*time.Millisecond, func() {
		_ = process.Signal(syscall.SIGSTOP)
		<-time.After(900 * time.Millisecond)
		_ = process.Signal(syscall.SIGCONT)
	})
}

// useFreezableDisk gives a node that has not started an ext4 volume, because a file system in memory cannot be frozen.
func (c *cluster) useFreezableDisk(i int) {
	c.mountVolume(i, "truncate -s 4G $image && mkfs.ext4 -q -J size=16 $image")
}

// mountVolume runs a script that creates the file $image on a node's disk, and puts the node's data on that volume.
func (c *cluster) mountVolume(i int, create string) {
	image, dir := filepath.Join(c.disks[i], "volume.img"), filepath.Join(c.disks[i], "volume")
	script := fmt.Sprintf("image=%s; %s && mount -o loop $image %s", image, create, dir)
	if err := os.Mkdir(dir, 0o755); err != nil {
		c.t.Fatal(err)
	}
	if out, err := exec.Command("sh", "-c", script).CombinedOutput(); err != nil {
		c.t.Skipf("this machine cannot mount a loop device: %v\n%s", err, out)
	}
	c.t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	c.nodes[i].data = filepath.Join(dir, "data")
}

// stallDisk blocks all writes to the volume of useFreezableDisk until thaw is called or the test ends.
func (c *cluster) stallDisk(i int) (thaw func()) {
	dir := filepath.Dir(c.nodes[i].data)
	c.network.run(0, "fsfreeze --freeze %s", dir)
	// This runs before the node is killed: a process that waits for a frozen file system cannot end.
	thaw = sync.OnceFunc(func() { c.network.run(0, "fsfreeze --unfreeze %s", dir) })
	c.t.Cleanup(thaw)
	return thaw
}
