package doctor

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

// sweep is the files of a stopped cluster. Each case starts a copy of them in which one path is damaged.
type sweep struct {
	// original has the directories node1, node2 and so on, and store.
	original string
	size     int
	settings []string
	written  map[string][]string // by topic
}

// Each file and directory of a node and of its store is removed, emptied or changed in turn. All records must then be
// readable, or doctor must name exactly those that are not. SWEEP=all tries every case; by default a few are.
func TestDamageToAnyOneFileIsRepairedOrNamed(t *testing.T) {
	t.Parallel()
	for _, scenario := range []struct {
		name   string
		size   int
		killed bool
		// all and sample match the paths that are damaged with and without SWEEP=all.
		all, sample string
	}{
		{"only replica", 1, false, `^node1/|^store`, `/(plain|cold)-0$|plain-0/0+\.log$|/manifest$|/0{20}-.*\.segment$`},
		{"only replica after a kill", 1, true, `^node1/`, `plain-0/0+2\d\.log$|__cluster_metadata-0/0+\.log$`},
		{"three replicas", 3, false, `^node1/`, `^node1/plain-0$`},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			s := newSweep(t, scenario.size, scenario.killed)
			paths, damages := regexp.MustCompile(scenario.sample), []string{"removed"}
			if os.Getenv("SWEEP") == "all" {
				paths, damages = regexp.MustCompile(scenario.all), []string{"removed", "emptied", "changed"}
			}
			cases := 0
			err := fs.WalkDir(os.DirFS(s.original), ".", func(path string, entry fs.DirEntry, err error) error {
				if err != nil || !paths.MatchString(path) {
					return err
				}
				for _, how := range damages {
					// Without its directory, a store is unavailable and not damaged, like a volume that is not mounted.
					outage := path == "store" && how == "removed"
					applies := how != "changed" || !entry.IsDir()
					if applies && !outage {
						cases++
						t.Run(path+" "+how, func(t *testing.T) { s.run(t, path, how) })
					}
				}
				return nil
			})
			if err != nil || cases == 0 {
				t.Fatalf("found %d cases, want at least one path that matches %s: %v", cases, paths, err)
			}
		})
	}
}

// newSweep writes a local topic and a tiered one, and then stops or kills the cluster.
func newSweep(t *testing.T, size int, killed bool) *sweep {
	c, store := newTieredCluster(t, size, "log.scrub.interval.ms=0", "replica.high.watermark.checkpoint.interval.ms=100")
	// With min.insync.replicas=1, no other replica would be known to be complete, and an operator would have to elect one.
	replicas := fmt.Sprintf(" --replication-factor %d --config min.insync.replicas=%d", size, min(size, 2))
	c.sh("stele topic create plain" + smallSegments + replicas + "; stele topic create cold" + offloaded + replicas)
	c.write("plain", "plain", 30)
	c.write("cold", "cold", 30)
	c.offloads("cold", 30)
	c.sh("stele topic alter cold --config local.retention.ms=-1")
	c.write("cold", "warm", 30)
	c.retry("stele backup verify")
	c.sh("stele doctor --in-sync --wait 1m")
	c.prints("cat "+c.nodes[0].Dir+"/replication-offset-checkpoint", "plain 0 30\n", "cold 0 60\n")
	if killed {
		c.checkpointsCommitIndex()
	}
	s := &sweep{original: t.TempDir(), size: size, settings: c.settings, written: map[string][]string{
		"plain": values("plain", 30), "cold": slices.Concat(values("cold", 30), values("warm", 30)),
	}}
	// Node 1 stops last, so that it is the only member of the ISR and would lead again.
	for i, n := range slices.Backward(c.nodes) {
		if killed {
			n.Kill()
		} else {
			n.Shutdown(c.t)
		}
		c.must(os.CopyFS(filepath.Join(s.original, fmt.Sprint("node", i+1)), os.DirFS(n.Dir)))
	}
	c.must(os.CopyFS(filepath.Join(s.original, "store"), os.DirFS(store)))
	return s
}

// checkpointsCommitIndex waits until node 1 has stored a commit index that covers its current metadata log.
func (c *cluster) checkpointsCommitIndex() {
	stored := func() uint64 {
		data, err := os.ReadFile(filepath.Join(c.nodes[0].Dir, "__cluster_metadata-0", "raft-state"))
		c.must(err)
		state, err := quorum.ParseState(data)
		c.must(err)
		return state.Commit
	}
	before := stored()
	c.eventually(func() error {
		if stored() == before {
			return fmt.Errorf("the stored commit index is still %d, want it to advance", before)
		}
		return nil
	})
}

// run is one case. It logs its outcome for each topic.
func (s *sweep) run(t *testing.T, path, how string) {
	t.Parallel()
	root := t.TempDir()
	store := "remote.log.storage.url=file://" + root + "/store"
	c := newStoppedCluster(t, s.size, slices.Concat(s.settings, []string{store}))
	for _, n := range c.nodes {
		n.Dir = fmt.Sprint(root, "/node", n.ID)
	}
	c.must(os.CopyFS(root, os.DirFS(s.original)))
	c.must(damage(filepath.Join(root, path), how))
	for id := 1; id <= s.size; id++ {
		c.start(id)
	}
	n := c.nodes[0]
	if _, err := n.WaitReady(waitTimeout); err != nil {
		// The node's identity and its metadata log cannot be rebuilt from its own disk.
		irreplaceable := path == "node1/meta.properties" || strings.Contains(path, "__cluster_metadata-0")
		if !irreplaceable || !strings.Contains(n.Log(), n.Dir) {
			t.Fatalf("the node did not start, or did not say which files are damaged: %v", err)
		}
		t.Log("outcome: the node refuses to start")
		return
	}
	// A replica whose topic id is damaged waits for an operator. Any other must catch up on its own.
	if s.size > 1 && !strings.HasSuffix(path, "/partition.metadata") {
		c.sh("stele doctor --in-sync --wait 1m")
	}
	for topic, want := range s.written {
		if s.size > 1 {
			c.reads(topic, want)
			t.Log("outcome: all records are readable")
			continue
		}
		t.Log("outcome:", c.readableOrNamed(topic, want, path))
	}
}

func damage(path, how string) error {
	if how == "removed" {
		return os.RemoveAll(path)
	}
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o700))
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if how == "emptied" || len(data) == 0 {
		return os.WriteFile(path, nil, 0o600)
	}
	data[len(data)/2] ^= 4
	return os.WriteFile(path, data, 0o600)
}

// diagnosis is what doctor's critical findings say about partition 0 of a topic.
type diagnosis struct {
	checks []string
	// named has the offsets that the findings name.
	named  map[int]bool
	output string
}

func (c *cluster) diagnose(topic string) (diagnosis, error) {
	d := diagnosis{named: map[int]bool{}}
	d.output, _ = c.try("stele doctor --output json")
	var report rules.Report
	if err := json.Unmarshal([]byte(d.output), &report); err != nil {
		return d, err
	}
	offsets := regexp.MustCompile(topic + `-0 offsets (\d+) to (\d+)`)
	for _, f := range report.Findings {
		if f.Severity != rules.Critical || !slices.Contains(f.Partitions, kafka.TopicPartition{Topic: topic}) {
			continue
		}
		d.checks = append(d.checks, f.Check)
		for _, match := range offsets.FindAllStringSubmatch(strings.Join(f.Evidence, "\n"), -1) {
			first, _ := strconv.Atoi(match[1])
			last, _ := strconv.Atoi(match[2])
			for offset := first; offset <= last; offset++ {
				d.named[offset] = true
			}
		}
	}
	return d, nil
}

// readableOrNamed waits until a consumer of a single node gets all written values, or doctor explains why it does not.
// path is the damaged one. The result describes the outcome.
func (c *cluster) readableOrNamed(topic string, written []string, path string) (outcome string) {
	var found diagnosis
	c.eventually(func() (err error) {
		if found, err = c.diagnose(topic); err != nil {
			return err
		}
		offline := slices.Contains(found.checks, rules.Leaderless)
		switch {
		case offline && strings.HasSuffix(path, "/partition.metadata"):
			outcome = "offline until the topic id is restored"
			return contains(c.nodes[0].Log(), "cannot identify the topic of the existing records")
		case offline:
			return fmt.Errorf("%s has no leader, so its consumers get no error: %s", topic, found.output)
		}
		got, err := c.read(topic)
		if slices.Equal(got, written) {
			outcome = "all records are readable"
			return nil
		}
		if len(got) > len(written) || !slices.Equal(got, written[:len(got)]) {
			c.t.Fatalf("a consumer of %s got %d records that skip or differ from the written ones", topic, len(got))
		}
		staysClosed := len(c.nodes[0].Lines("failed to open replica", topic+"-0")) > 0
		if staysClosed && slices.Contains(found.checks, rules.SegmentDamaged) {
			return contains(fmt.Sprint(err), "CORRUPT_MESSAGE")
		}
		if !found.named[len(got)] || found.named[len(got)-1] {
			return fmt.Errorf("%s is readable only up to offset %d (%v), and doctor does not name that: %s",
				topic, len(got), err, found.output)
		}
		return nil
	})
	if outcome != "" {
		return outcome
	}
	if slices.Contains(found.checks, rules.RecordsLost) {
		c.prints("stele events --kind truncation", fmt.Sprintf("to %d are gone", len(written)-1))
	}
	// Giving up the named records makes the others readable, which shows that doctor has named no more and no fewer.
	if slices.Contains(found.checks, rules.SegmentDamaged) {
		c.prints("stele events --kind disk", topic+"-0: segment is damaged")
		c.nodes[0].Shutdown(c.t)
		_, err := c.paste("stele log salvage --execute " + filepath.Join(c.nodes[0].Dir, topic+"-0"))
		c.must(err)
		c.start(1)
	} else if slices.Contains(found.checks, rules.RemoteDamaged) {
		return "named by " + strings.Join(found.checks, " and ")
	}
	var others []string
	for offset, value := range written {
		if !found.named[offset] {
			others = append(others, value)
		}
	}
	c.reads(topic, others)
	return "named by " + strings.Join(found.checks, " and ")
}
