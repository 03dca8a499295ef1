package doctor

import (
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/recording"
)

const waitTimeout = time.Minute

// cluster is a set of combined nodes. nodes[0] is node 1.
type cluster struct {
	t        *testing.T
	nodes    []*harness.Server
	settings []string
	// bystanders is nil until addBystanders is called.
	bystanders *bystanderState
}

// newCluster starts a cluster and waits until it is healthy.
func newCluster(t *testing.T, size int, settings ...string) *cluster {
	t.Parallel()
	c := newStoppedCluster(t, size, append([]string{
		"cluster.id=doctor", "offsets.topic.num.partitions=2", "transaction.state.log.num.partitions=2",
		"group.initial.rebalance.delay.ms=0",
	}, settings...))
	for id := 1; id <= size; id++ {
		c.start(id)
	}
	c.sh(fmt.Sprint("stele doctor --in-sync --wait 1m --brokers ", size))
	return c
}

// newStoppedCluster starts nothing, so that the caller can prepare the nodes' directories.
func newStoppedCluster(t *testing.T, size int, settings []string) *cluster {
	servers := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: size, Settings: settings, HTTP: true, Timeout: waitTimeout,
	})
	return &cluster{t: t, nodes: servers.Brokers, settings: servers.Settings}
}

// start launches a node with additional settings, and does not wait for it.
func (c *cluster) start(id int, settings ...string) { c.nodes[id-1].Launch(c.t, settings...) }

// startWithTLS starts a node with an additional TLS listener, whose key and certificate are in file. It returns the
// address of that listener.
func (c *cluster) startWithTLS(id int, file string) string {
	n, addr := c.nodes[id-1], harness.FreeAddr(c.t)
	c.start(id, "ssl.keystore.type=PEM", "ssl.keystore.location="+file,
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL",
		"listeners=PLAINTEXT://"+n.Addr+",CONTROLLER://"+n.ControllerAddr+",SSL://"+addr)
	return addr
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) bootstrap() (addrs []string) {
	for _, n := range c.nodes {
		addrs = append(addrs, n.Addr)
	}
	return addrs
}

func (c *cluster) connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(c.bootstrap()...))...)
	c.must(err)
	c.t.Cleanup(client.Close)
	return client
}

// paste runs a shell script in an empty directory, and returns its standard output.
func (c *cluster) paste(script string) (string, error) {
	cmd, stderr := exec.CommandContext(c.t.Context(), "sh", "-ec", script), &strings.Builder{}
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(harness.MustBinary(c.t))+":"+os.Getenv("PATH"))
	cmd.Dir, cmd.Stderr = c.t.TempDir(), stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", script, err, out, stderr)
	}
	return string(out), err
}

// try is paste for a script without bootstrap servers.
func (c *cluster) try(script string) (string, error) {
	return c.paste(c.withBootstrap(script))
}

func (c *cluster) withBootstrap(script string) string {
	return strings.ReplaceAll(script, "stele ", "stele -b "+strings.Join(c.bootstrap(), ",")+" ")
}

func (c *cluster) sh(script string) string {
	c.t.Helper()
	out, err := c.try(script)
	c.must(err)
	return out
}

func (c *cluster) eventually(check func() error) {
	c.t.Helper()
	harness.Eventually(c.t, waitTimeout, 200*time.Millisecond, check)
}

// retry repeats a command until it succeeds.
func (c *cluster) retry(script string) {
	c.t.Helper()
	c.eventually(func() error { _, err := c.try(script); return err })
}

func contains(text string, words ...string) error {
	for _, word := range words {
		if !strings.Contains(text, word) {
			return fmt.Errorf("%q is missing in\n%s", word, text)
		}
	}
	return nil
}

// prints waits until a command prints all words, whatever its exit status.
func (c *cluster) prints(script string, words ...string) {
	c.t.Helper()
	c.eventually(func() error {
		out, _ := c.try(script)
		return contains(out, words...)
	})
}

// serves waits until a page of node 1 contains all words.
func (c *cluster) serves(path string, words ...string) {
	c.t.Helper()
	c.eventually(func() error {
		resp, err := http.Get("http://" + c.nodes[0].HTTPAddr + path)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return contains(html.UnescapeString(string(body)), words...)
	})
}

// finds waits until doctor fails with exactly these checks, in this order, and the words in its findings. The
// console's overview must show the same.
func (c *cluster) finds(checks string, words ...string) (found []rules.Finding) {
	c.t.Helper()
	c.eventually(func() error {
		out, failure := c.try("stele doctor --output json")
		var report rules.Report
		if json.Unmarshal([]byte(out), &report) != nil || failure == nil {
			return fmt.Errorf("no findings: %v %s", failure, out)
		}
		var got []string
		for _, f := range report.Findings {
			got = append(got, f.Check)
		}
		if found = report.Findings; strings.Join(got, " ") != checks {
			return fmt.Errorf("want %s: %s", checks, out)
		}
		return contains(fmt.Sprint(found), words...)
	})
	c.record(checks)
	for check := range strings.FieldsSeq(checks) {
		words = append(words, `data-check="`+check+`"`)
	}
	c.serves("/", words...)
	return found
}

func (c *cluster) healthy() {
	c.t.Helper()
	c.sh("stele doctor --wait 1m")
}

// record saves the present incident as test data for the rules, if a recording was asked for.
func (c *cluster) record(name string, groups ...string) {
	if recording.Dir() != "" {
		recording.Save(c.t, c.connect(), name, groups...)
	}
}
