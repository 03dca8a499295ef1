package doctor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
)

// newTieredCluster returns a cluster with a directory as its store, in which uploads and deletions are quick.
func newTieredCluster(t *testing.T, size int, settings ...string) (c *cluster, store string) {
	store = t.TempDir()
	return newCluster(t, size, append([]string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=file://" + store,
		"remote.log.manager.task.interval.ms=100", "remote.log.storage.snapshot.interval.ms=200",
		"remote.log.manager.orphan.check.interval.ms=500", "log.segment.delete.delay.ms=0",
		"log.initial.task.delay.ms=0", "log.retention.check.interval.ms=200",
	}, settings...)...), store
}

const (
	// smallSegments gives a segment about ten records of cluster.write.
	smallSegments = " --config internal.segment.bytes=2000"
	tiered        = smallSegments + " --config remote.storage.enable=true --config retention.ms=-1"
	offloaded     = tiered + " --config local.retention.ms=500"
)

// values returns the values that write gives to count records.
func values(label string, count int) (all []string) {
	for i := range count {
		all = append(all, fmt.Sprintf("%s-%d-%s", label, i, strings.Repeat(".", 100)))
	}
	return all
}

// write appends records to partition 0, one per batch.
func (c *cluster) write(topic, label string, count int) {
	c.t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(c.bootstrap()...), kgo.DefaultProduceTopic(topic),
		kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.DisableIdempotentWrite(),
		kgo.RecordDeliveryTimeout(waitTimeout))
	c.must(err)
	defer client.Close()
	for _, value := range values(label, count) {
		c.must(client.ProduceSync(c.t.Context(), kgo.StringRecord(value)).FirstErr())
	}
}

// read returns the values of a topic, from its start to its end.
func (c *cluster) read(topic string) ([]string, error) {
	out, err := c.try("timeout 5 stele consume " + topic + " --from earliest --stop-at-end")
	return strings.Fields(out), err
}

// reads waits until a topic has exactly these values.
func (c *cluster) reads(topic string, parts ...[]string) {
	c.t.Helper()
	want := slices.Concat(parts...)
	c.eventually(func() error {
		if got, err := c.read(topic); err != nil || !slices.Equal(got, want) {
			return fmt.Errorf("read %d records of %s, want %d as they were written: %v", len(got), topic, len(want), err)
		}
		return nil
	})
}

// offloads waits until the leader of partition 0 has deleted its local records below an offset.
func (c *cluster) offloads(topic string, offset int) {
	c.t.Helper()
	c.prints("stele backup status "+topic+" -o json", fmt.Sprintf(`"localLogStartOffset": %d,`, offset))
}

func (c *cluster) restart(id int) {
	c.t.Helper()
	c.nodes[id-1].Shutdown(c.t)
	c.start(id)
	c.sh("stele doctor --in-sync --wait 1m")
}

// copyDisk stops node 1 to copy its directory, and starts it again.
func (c *cluster) copyDisk() string {
	c.t.Helper()
	c.nodes[0].Shutdown(c.t)
	saved := c.t.TempDir()
	c.must(os.CopyFS(saved, os.DirFS(c.nodes[0].Dir)))
	c.start(1)
	c.sh("stele doctor --in-sync --wait 1m")
	return saved
}

func (c *cluster) glob(pattern ...string) []string {
	c.t.Helper()
	paths, err := filepath.Glob(filepath.Join(pattern...))
	if c.must(err); len(paths) == 0 {
		c.t.Fatalf("no file matches %v", pattern)
	}
	return paths
}

func TestRollbackOfTheWholeNodeKeepsBothHistories(t *testing.T) {
	c, store := newTieredCluster(t, 1)
	c.sh("stele topic create orders" + offloaded)
	c.write("orders", "base", 100)
	saved := c.copyDisk()
	c.write("orders", "old", 100)
	c.restart(1)
	c.offloads("orders", 200)

	c.nodes[0].Dir = saved
	c.restart(1)
	c.write("orders", "new", 150)
	c.restart(1)
	c.finds("second-writer", "which this cluster does not know")
	c.reads("orders", values("base", 100), values("new", 150))

	c.prints("stele backup resolve", "Nothing was changed")
	c.sh("stele backup resolve --yes --keep local")
	c.offloads("orders", 250)
	c.reads("orders", values("base", 100), values("new", 150))
	c.finds("records-discarded retention-paused", "orders-0 offsets 100 to 199 in the remote store")
	c.prints("stele discarded list orders", "100-199", ".replaced")
	c.prints("stele log dump --records "+c.glob(store, "doctor/*/0/*.replaced")[0], `"old-0-`, `"old-99-`)
	c.sh("stele discarded purge --execute; stele cluster resume-retention --yes")
	c.healthy()
	c.retry("stele backup verify --data")
}

func TestCopyOfTheNodeCannotHarmTheOriginal(t *testing.T) {
	for name, originalRestarted := range map[string]bool{"old copy": true, "copy of the running node": false} {
		t.Run(name, func(t *testing.T) {
			c, _ := newTieredCluster(t, 1)
			c.sh("stele topic create orders" + offloaded + "; stele topic create events" + offloaded)
			c.write("orders", "base", 30)
			c.write("events", "base", 30)
			c.offloads("orders", 30)
			c.offloads("events", 30)
			clone := newStoppedCluster(t, 1, c.settings)
			n := clone.nodes[0]
			if originalRestarted {
				n.Dir = c.copyDisk()
				c.prints("stele backup status -o json", `"remoteEndOffset": 30`)
			} else {
				n.Dir = t.TempDir()
				c.nodes[0].Pause() // like a snapshot of the volume; otherwise a file can vanish during the copy
				c.must(os.CopyFS(n.Dir, os.DirFS(c.nodes[0].Dir)))
				c.nodes[0].Resume()
			}
			clone.start(1)
			clone.retry("stele config set --all-brokers log.discarded.retention.ms=0")
			clone.write("orders", "copy", 30)
			clone.sh("stele topic delete --yes events")

			c.write("orders", "real", 20)
			c.finds("second-writer", n.Addr)
			clone.prints("stele doctor", "[second-writer]")
			c.restart(1)
			c.sh("stele backup resolve --yes --keep local; stele cluster resume-retention --yes")
			c.offloads("orders", 50)
			c.reads("orders", values("base", 30), values("real", 20))
			c.reads("events", values("base", 30))
			c.retry("stele backup verify orders events --data")
		})
	}
}

func TestMissingSegmentFileOfTheLeaderIsRepairedFromAFollower(t *testing.T) {
	for name, segment := range map[string]int{"first": 0, "third": 2} {
		t.Run(name, func(t *testing.T) {
			c, _ := newTieredCluster(t, 3)
			c.sh("stele topic create orders --replication-factor 3" + smallSegments)
			c.assign("orders", 1, "1,2,3")
			c.write("orders", "base", 60)
			c.sh("stele doctor --in-sync --wait 1m")
			c.nodes[0].Shutdown(c.t)
			file := c.glob(c.nodes[0].Dir, "orders-0/*.log")[segment]
			for _, path := range c.glob(strings.TrimSuffix(file, "log") + "*") {
				c.must(os.Remove(path))
			}
			if out, err := c.try("stele log verify " + c.nodes[0].Dir); err == nil {
				t.Errorf("log verify passed, want it to name the gap: %s", out)
			}
			c.start(1)
			c.sh("stele doctor --in-sync --wait 1m")
			c.retry("stele partition elect orders-0")
			c.sh("stele topic alter orders --config remote.storage.enable=true --config local.retention.ms=500")
			c.offloads("orders", 60)
			c.reads("orders", values("base", 60))
		})
	}
}

func TestRestoredBackupDeletesNothingUntilRetentionIsResumed(t *testing.T) {
	c, _ := newTieredCluster(t, 1, withACLs()...)
	c.addBystanders()
	c.sh("stele topic create orders" + offloaded + "; stele topic alter orders --config retention.ms=500 --yes")
	saved := c.copyDisk()
	c.sh("stele topic alter orders --config retention.ms=-1")
	c.write("orders", "kept", 50)
	c.offloads("orders", 50)

	n := c.nodes[0]
	n.Shutdown(c.t)
	n.Dir = saved
	flags := strings.Join(harness.SetFlags(append(c.settings, "node.id=1",
		"listeners=PLAINTEXT://"+n.Addr+",CONTROLLER://"+n.ControllerAddr)...), " ") + " --data-dir " + saved
	_, err := c.paste("stele quorum report " + flags + " > 1.json; stele quorum recover --yes " + flags + " 1.json")
	c.must(err)
	c.start(1)
	c.finds("retention-paused")
	c.offloads("orders", 50)
	c.reads("orders", values("kept", 50))
	c.repairs(fix{rule: "checkRetentionPause", check: rules.RetentionPaused, command: "cluster resume-retention"})
	c.reads("orders")
}

func TestRemovedObjectsAreUploadedAgainBeforeLocalRetention(t *testing.T) {
	c, store := newTieredCluster(t, 1)
	c.sh("stele topic create orders" + tiered)
	c.write("orders", "base", 60)
	c.eventually(func() error {
		if objects, _ := filepath.Glob(filepath.Join(store, "doctor/*/0/*.segment")); len(objects) < 4 {
			return fmt.Errorf("the store has the objects %v, want four", objects)
		}
		return nil
	})
	for _, object := range c.glob(store, "doctor/*/0/*.segment")[1:3] {
		c.must(os.Remove(object))
	}
	c.sh("stele topic alter orders --config local.retention.ms=500")
	c.offloads("orders", 60)
	c.reads("orders", values("base", 60))
}

func TestRepairRebuildsARemovedManifestFromTheObjects(t *testing.T) {
	c, store := newTieredCluster(t, 1)
	c.sh("stele topic create orders" + offloaded)
	c.write("orders", "base", 60)
	c.offloads("orders", 60)
	c.nodes[0].Shutdown(c.t)
	c.must(os.Remove(c.glob(store, "doctor/*/0/manifest")[0]))
	_, err := c.paste("stele backup repair --yes orders --partition 0 --cluster-id doctor --url file://" + store)
	c.must(err)
	c.start(1)
	c.reads("orders", values("base", 60))
}

func TestOldDiskThatStartsWithoutTheStoreStaysACriticalFinding(t *testing.T) {
	c, store := newTieredCluster(t, 1)
	c.sh("stele topic create orders" + offloaded)
	c.write("orders", "base", 20)
	saved := c.copyDisk()
	c.write("orders", "old", 40)
	c.offloads("orders", 60)
	uploaded := c.glob(store, "doctor/*/0/*.segment")

	c.nodes[0].Shutdown(c.t)
	c.nodes[0].Dir = saved
	c.must(os.Rename(store, store+".away"))
	c.start(1)
	c.write("orders", "new", 10)
	c.nodes[0].Shutdown(c.t)
	c.must(errors.Join(os.RemoveAll(store), os.Rename(store+".away", store)))
	c.start(1)
	c.finds("second-writer", "stele backup resolve")
	c.reads("orders", values("base", 20), values("new", 10))
	for _, object := range uploaded {
		if _, err := os.Stat(object); err != nil {
			t.Errorf("an object of the other history is gone: %v", err)
		}
	}
}
