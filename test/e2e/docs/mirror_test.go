package docs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security/sourcedial"
	"github.com/stelelog/stele/test/harness"
)

// twoSites is an operator's machine with access to two clusters of one node. Shell variables have their addresses.
type twoSites struct {
	t   *testing.T
	dir string
	env []string
}

func newTwoSites(t *testing.T) *twoSites {
	path := "PATH=" + filepath.Dir(harness.MustBinary(t)) + ":" + os.Getenv("PATH")
	return &twoSites{t: t, dir: t.TempDir(), env: append(os.Environ(), path)}
}

// start runs a cluster whose address is in the given variable.
func (s *twoSites) start(variable string, settings ...string) *harness.Server {
	server := harness.NewServer(s.t, filepath.Join(s.dir, variable))
	server.Timeout = waitTimeout
	server.Settings = append(settings, "offsets.topic.num.partitions=1", "group.initial.rebalance.delay.ms=0")
	s.t.Cleanup(server.Kill)
	server.Run(s.t)
	s.env = append(s.env, variable+"="+server.Addr)
	return server
}

func (s *twoSites) try(script string) (string, error) {
	cmd := exec.CommandContext(s.t.Context(), "sh", "-ec", script)
	cmd.Dir, cmd.Env = s.dir, s.env
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s\n%w\n%s", script, err, out)
	}
	return string(out), err
}

func (s *twoSites) sh(script string) string {
	s.t.Helper()
	out, err := s.try(script)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Logf("%s\n%s", script, out)
	return out
}

// await repeats a script until it prints a text.
func (s *twoSites) await(script, want string) {
	s.t.Helper()
	harness.Eventually(s.t, waitTimeout, 100*time.Millisecond, func() error {
		out, err := s.try(script)
		return harness.Expect(strings.Contains(out, want), "%s printed %s (%v), want %q", script, out, err, want)
	})
}

func (s *twoSites) follow(guide, heading string) {
	s.t.Helper()
	for _, block := range harness.CodeBlocks(s.t, filepath.Join(root, "docs", "how-to", guide), heading) {
		s.sh(byAddress.Replace(block.Text))
	}
}

// byAddress adapts the commands of disaster-recovery.md to clusters that are not from `stele init`, and need no login.
var byAddress = strings.NewReplacer(
	"EAST=production/admin.properties WEST=standby/admin.properties", "", "--brokers 3", "", `--command-config "$`, `-b "$`,
	"east --standby", `east --standby --source "$EAST"`, "west --standby", `west --standby --source "$WEST"`,
)

// produce writes the numbers from first to last to orders. cluster has the flags that reach the cluster.
func (s *twoSites) produce(cluster string, first, last int) {
	s.t.Helper()
	s.sh(fmt.Sprintf("seq %d %d | stele produce orders %s", first, last, cluster))
}

// expectBilling lets the group billing read to the end of orders, and checks the numbers that it gets.
func (s *twoSites) expectBilling(cluster, want string) {
	s.t.Helper()
	out := s.sh("stele consume orders --group billing --from earliest --stop-at-end 2>/dev/null " + cluster)
	if got := strings.Join(strings.Fields(out), " "); got != want {
		s.t.Fatalf("with %s, the group has read %q, want %q", cluster, got, want)
	}
}

func leaveManagedKafka(t *testing.T) {
	const guide = "leave-managed-kafka.md"
	files := harness.CodeBlocks(t, filepath.Join(root, "docs", "how-to", guide), "Describe the connection")
	for _, file := range files {
		properties := map[string]string{}
		for _, p := range config.ParseProperties(file.Text) {
			properties[p.Key] = p.Value
		}
		if _, warnings, err := sourcedial.Pack(properties); err != nil || len(warnings) > 0 {
			t.Errorf("%s\ngot the error %v and the warnings %q, want none", file.Text, err, warnings)
		}
	}
	s := newTwoSites(t)
	s.start("STELE")
	s.start("SOURCE", "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
		"inter.broker.listener.name=PLAINTEXT", "sasl.enabled.mechanisms=PLAIN", "sasl.mechanism.inter.broker.protocol=PLAIN",
		"sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username=admin "+
			"password=secret user_admin=secret user_link=secret;",
		"authorizer.class.name="+config.StandardAuthorizer, "super.users=User:admin;User:ANONYMOUS")
	// The file trusts the CAs of the operating system, for which the test has no certificate.
	ofLink := strings.Replace(files[0].Text, "SASL_SSL", "SASL_PLAINTEXT", 1)
	for name, text := range map[string]string{
		"source.properties": ofLink, "source-admin.properties": strings.Replace(ofLink, `"link"`, `"admin"`, 1),
	} {
		if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const source, stele = `-b "$SOURCE" --command-config source-admin.properties`, `-b "$STELE"`
	s.sh("stele topic create orders --partitions 1 " + source)
	s.produce(source, 1, 3)

	s.follow(guide, "Allow the link to read")
	s.follow(guide, "Copy")
	s.expectBilling(source, "1 2 3")
	s.produce(source, 4, 5)
	// The source is Stele, which the command would otherwise make read-only.
	for _, block := range harness.CodeBlocks(t, filepath.Join(root, "docs", "how-to", guide), "Move the applications") {
		s.sh(strings.ReplaceAll(block.Text, "promote managed", "promote managed --silence 1s"))
	}
	s.follow(guide, "If a producer was forgotten")
	s.sh("stele mirror promote managed --silence 1s " + stele)
	s.produce(stele, 6, 7)
	s.expectBilling(stele, "4 5 6 7")
	s.produce(source, 8, 9)
	s.await("stele mirror status managed "+stele, "the source has offsets 5 to 6")
	s.follow(guide, "Finish")
}

func disasterRecovery(t *testing.T) {
	const guide, east, west = "disaster-recovery.md", `-b "$EAST"`, `-b "$WEST"`
	s := newTwoSites(t)
	primary, standby := s.start("EAST"), s.start("WEST")
	s.sh("stele topic create orders --partitions 1 " + east)
	s.produce(east, 1, 2)
	s.follow(guide, "Create the link")
	s.expectBilling(east, "1 2")

	s.follow(guide, "Switch over")
	if out, err := s.try("echo forgotten | stele produce orders " + east); err == nil || !strings.Contains(out, "mirror") {
		t.Fatalf("a write in the east printed %q, want an error that names the mirror", out)
	}
	s.produce(west, 3, 4)
	s.expectBilling(west, "3 4")
	s.produce(west, 5, 5)
	s.follow(guide, "Switch back")
	s.await("stele mirror status east "+west, "has caught up")
	s.await("stele mirror promote east --force --dry-run "+west, "back to the restore point")

	// The west is down while the east gets its last records, so it cannot have them.
	standby.Shutdown(t)
	s.produce(east, 6, 7)
	s.expectBilling(east, "5 6 7")
	primary.Kill()
	standby.Run(t)
	s.follow(guide, "Fail over in a disaster")
	s.produce(west, 8, 10)
	s.expectBilling(west, "5 8 9 10")

	primary.Run(t)
	s.await("stele mirror status east "+west, "the source has offsets 5 to 6")
	s.follow(guide, "When the primary returns")
	const location = `"$(stele discarded list orders ` + east + ` | awk '$1 == 0 { print $NF }')"`
	s.await("stele log dump --records "+location, `value "7"`)
	s.produce(west, 11, 11)
	s.follow(guide, "Switch back")
	s.produce(east, 12, 12)
	s.expectBilling(east, "11 12")
}
