package cli

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/transcript"
)

// Each command has a golden file with what it prints. Those in testdata/output come from a session with a real node
// (this file). Those in the packages of the commands come from fixed data for a large cluster with faults. See package
// transcript.

// withoutGoldenFile gives the reason for each command, or group of commands, that has no golden file.
var withoutGoldenFile = map[string]string{
	"doctor acknowledge":  "prints one sentence and the findings, and needs a cluster that has some",
	"group explain":       "has its own golden files",
	"serve":               "prints a log",
	"dev":                 "is interactive, and runs processes; test/e2e/node checks its output",
	"temp":                "prints only JSON",
	"quorum report":       "prints only JSON",
	"cluster serve-alone": "prints one sentence, and needs a cluster without a majority; test/e2e/isolation has one",
	"compat":              "prints what Kafka's scripts print",
	"completion":          "prints shell scripts",
	"init restart":        "needs machines with ssh; test/e2e/production runs it",
	"init rotate":         "needs a cluster from stele init; test/e2e/production runs it",
	"user rotate":         "must log in with SCRAM; see TestBothPasswordsWorkUntilTheRotationIsFinished",
	"user logins":         "needs clients that log in; see TestManyLoginsOfAUserFromAnAddressAreOneEvent",
	"version":             "prints one line, which differs in each build",
	"commands":            "prints the help; see TestTheHelpGroupsEveryCommandByTask",
	"ready":               "prints one word",
	"pod prepare":         "prints only progress; test/e2e/kubernetes runs it",
	"pod converge":        "prints only progress; test/e2e/kubernetes runs it",
	"quorum add":          "prints one sentence, and needs a second controller",
	"quorum remove":       "prints one sentence, and needs a second controller",
	"mirror create":       "prints one sentence, and needs a second cluster; see TestALinkFromItsCreationToAFailback",
	"mirror update":       "prints one sentence, and needs a second cluster",
	"mirror pause":        "prints one sentence, and needs a second cluster",
	"mirror resume":       "prints one sentence, and needs a second cluster",
	"mirror delete":       "prints one sentence, and needs a second cluster",
	"txn terminate":       "prints one sentence, and needs an open transaction",
	"txn abort":           "prints one sentence, and needs a hanging transaction",
	"debug bundle":        "prints sizes and counts that differ in each run",
	"backup create":       "prints one sentence, and needs a node with backup",
}

func TestEveryCommandHasAGoldenFileOrAReason(t *testing.T) {
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		name := command.ShortPath(cmd)
		inPackages, _ := filepath.Glob(filepath.Join("*", transcript.Path(name))) // the pattern is valid
		_, err := os.Stat(transcript.Path(name))
		hasFile := err == nil || len(inPackages) > 0
		exempt := withoutGoldenFile[name] != ""
		switch {
		case exempt && hasFile:
			t.Errorf("%s has a golden file: remove it from withoutGoldenFile", name)
		case exempt:
		case cmd.HasSubCommands():
			for _, child := range cmd.Commands() {
				visit(child)
			}
		case !hasFile:
			t.Errorf("%s has no golden file: add a case for it, or a reason to withoutGoldenFile", name)
		}
	}
	visit(Commands())
}

func TestOutputMatchesGoldenFiles(t *testing.T) {
	all := transcript.NewFiles(Commands())
	recordSession(t, all)
	all.Compare(t)
}

// session runs commands against one node, and records their output without the values that differ between runs.
type session struct {
	t     *testing.T
	all   *transcript.Files
	dir   string   // stands for DIR in command lines
	flags []string // connect to the node
}

var (
	randomID    = regexp.MustCompile(`(?m)(^|[ "=])[A-Za-z0-9_-]{22}($|[ ",;])`)
	tokenSecret = regexp.MustCompile(`password="[^"]+"`)
	loopback    = regexp.MustCompile(`127\.0\.0\.1:\d+`)
	timestamp   = regexp.MustCompile(`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z`)
	day         = regexp.MustCompile(`(expire on|valid until) \d{4}-\d\d-\d\d`)
	period      = regexp.MustCompile(`(none in| ) \d+s\b`)
	clientFile  = regexp.MustCompile(`--command-config \S+`)
	columnGap   = regexp.MustCompile(`(\S)  +`)
)

// normalize replaces volatile values. Their widths differ too, so it aligns the columns again.
func (s *session) normalize(text string) string {
	text = strings.ReplaceAll(text, s.dir, "DIR")
	text = clientFile.ReplaceAllString(text, "--command-config FILE")
	text = tokenSecret.ReplaceAllString(text, `password="SECRET"`)
	text = randomID.ReplaceAllString(text, "${1}ID${2}")
	text = loopback.ReplaceAllString(text, "HOST:PORT")
	text = timestamp.ReplaceAllString(text, "TIME")
	text = strings.ReplaceAll(text, " under a second", " 1s")
	text = period.ReplaceAllString(text, "$1 PERIOD")
	text = day.ReplaceAllString(text, "$1 DAY")
	var aligned bytes.Buffer
	w := tabwriter.NewWriter(&aligned, 0, 4, 2, ' ', 0)
	fmt.Fprint(w, columnGap.ReplaceAllString(text, "$1\t"))
	w.Flush()
	return aligned.String()
}

// run repeats a command until it succeeds and its output has all the words, and returns that output. A broker learns of
// a change after the controller has confirmed it, so a command that reads the change must name a word of it.
func (s *session) run(line string, words ...string) string {
	s.t.Helper()
	args := slices.Clone(s.flags)
	for arg := range strings.FieldsSeq(line) {
		if path, inDir := strings.CutPrefix(arg, "DIR/"); inDir {
			arg = filepath.Join(s.dir, path)
		}
		args = append(args, arg)
	}
	var out, errs bytes.Buffer
	harness.Eventually(s.t, time.Minute, 10*time.Millisecond, func() error {
		out.Reset()
		errs.Reset()
		status := execute(s.t.Context(), args, strings.NewReader("secret\n"), &out, &errs)
		incomplete := slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(out.String(), word) })
		return harness.Expect(status == 0 && !incomplete, "stele %s: want status 0 and %q, got status %d:\n%s%s", line,
			words, status, &out, &errs)
	})
	// On a slow machine, standard error also has notes on progress. Its last line is the result of stele produce.
	if lines := slices.Collect(strings.Lines(errs.String())); out.Len() == 0 && len(lines) > 0 {
		return lines[len(lines)-1]
	}
	return out.String()
}

// record is run, and adds the output to the command's golden file.
func (s *session) record(line string, words ...string) string {
	s.t.Helper()
	out := s.run(line, words...)
	s.all.Add(s.t, strings.TrimSpace(s.normalize(line+"\n")), "a single node", s.normalize(out))
	return out
}

func recordSession(t *testing.T, all *transcript.Files) {
	s := &session{t: t, all: all, dir: t.TempDir()}
	t.Setenv("STELE_CONFIG_DIR", filepath.Join(s.dir, "profiles"))
	s.record("init --nodes node1,node2,node3 --dir DIR/production")
	s.record("init add --nodes node4 --dir DIR/production")
	s.record("init renew --dir DIR/production")
	s.record("init --nodes node1 --public-names a.example.com --ca-cert DIR/production/ca.pem --dir DIR/small")
	s.record("init add --nodes node2,node3 --public-names b.example.com,c.example.com:443 --dir DIR/small")
	s.record("storage format --data-dir DIR/data --set cluster.id=golden")
	s.record("storage info --data-dir DIR/data")

	store := filepath.Join(s.dir, "store")
	if err := os.Mkdir(store, 0o755); err != nil {
		t.Fatal(err)
	}
	n := startTiered(t, store, "delegation.token.secret.key=key", "doctor.interval.ms=600000")
	s.flags = []string{"--bootstrap-server=" + n.addr, "--command-config=" + n.user}
	s.recordTopicsAndGroups()
	s.recordSettings()
	s.recordSecurity()
	s.recordNotifications()
	s.recordApply()
	s.recordSchemas()

	s.flags = nil
	s.record("profile create prod --bootstrap-server kafka.example.com:9092")
	s.record("profile use prod")
	s.record("profile list")
	s.record("profile show prod")
	s.record("profile delete --yes prod")
	s.recordStoppedNode()
}

func (s *session) recordApply() {
	const text = "topics: {refunds: {partitions: 2}}\napplications: {shop: {writes: [refunds], maxSilence: 1h, passwordEnv: SHOP_PASSWORD}}"
	s.t.Setenv("SHOP_PASSWORD", "secret")
	if err := os.WriteFile(filepath.Join(s.dir, "cluster.yaml"), []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.record("apply DIR/cluster.yaml --dry-run")
	s.record("apply DIR/cluster.yaml")
	s.record("apply DIR/cluster.yaml --check --output json")
	s.record("status")
	s.record("status shop")
}

func (s *session) recordSchemas() {
	source, target := startRegistry(s.t), startRegistry(s.t)
	writeFiles(s.t, s.dir, map[string]string{"order.avsc": orderSchema(""), "new.avsc": orderSchema(`,{"name":"count","type":"int","default":1}`)})
	s.flags = []string{"--bootstrap-server=" + source.Addr("PLAINTEXT").String()}
	s.record("schema list")
	s.record("schema register orders-value DIR/order.avsc")
	s.record("schema check orders-value DIR/new.avsc")
	s.record("schema register orders-value DIR/new.avsc --output json")
	s.record("schema list orders-value")
	s.record("schema show id:1")
	const compare = "schema compare orders-value"
	s.all.Add(s.t, compare, "a single node", s.run(compare)) // normalize would take the indentation for columns
	s.record("schema level orders-value --set full")
	s.record("schema delete orders-value@1 --yes")

	s.flags = []string{"--bootstrap-server=" + target.Addr("PLAINTEXT").String()}
	s.record("schema import " + source.RegistryURL())
	s.record("schema list --output json")
}

func (s *session) recordNotifications() {
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer receiver.Close()
	s.record("notify list")
	s.record("notify add slack --critical-only " + receiver.URL)
	s.record("notify test")
	s.record("notify list", "slack")
	s.record("notify remove slack --yes")
}

func (s *session) recordTopicsAndGroups() {
	s.record("topic create orders payments --partitions 2")
	s.record("topic alter orders --partitions 3 --dry-run")
	s.record("topic alter orders --partitions 3 --config retention.ms=1h --yes")
	s.record("topic list", "orders    3")
	s.record("produce orders --partition 0")
	s.record("consume orders --partition 0 --from earliest --stop-at-end", "secret")
	s.record("find orders --text secret", "secret")
	s.record("redrive orders --to payments --dry-run")
	s.record("topic describe orders", "retention.ms")
	s.record("partition elect orders-0")
	s.record("partition salvage orders-0")
	s.record("partition reassign list")
	s.record("partition throttle")
	s.record("group reset-offsets billing --topic orders --topic payments --to earliest --execute")
	s.record("group reset-offsets billing --topic orders --to latest --dry-run")
	s.record("group describe billing")
	s.record("group list", "billing")
	s.record("topic trim orders --all --dry-run")
	s.record("topic alter orders --config retention.bytes=1 --replication-factor 1 --dry-run")
	s.record("group delete-offsets --yes billing --topic payments")
	s.record("group delete --yes billing")
	s.record("txn list")
	s.record("txn find-hanging --topic orders")
	s.run("group reset-offsets shipping --topic orders:0 --to earliest --yes")
	s.record("group skip shipping --dry-run")
	s.record("group skip shipping --topic orders:0 --offset 0 --watch 0 --yes")
	s.record("topic trim orders --all --yes")
	s.record("discarded list")
	s.record("topic delete --yes payments")
	s.record("topic undelete payments")
	s.run("topic delete --yes payments")
	s.record("recover payments")
	s.record("topic purge --yes payments")
	s.record("topic list --deleted")
}

func (s *session) recordSettings() {
	s.record("config set --topic orders flush.messages=1")
	s.record("config get --topic orders flush.messages retention.ms", "flush.messages  1 ")
	s.record("quota set --user ann producer_byte_rate=1048576")
	s.record("quota list", "ann")
	s.record("cluster features describe")
	s.record("cluster features downgrade eligible.leader.replicas.version=0 --dry-run")
	s.record("cluster features upgrade group.version=1 --dry-run")
	s.record("cluster resume-retention --yes")
	s.record("cluster admit-applications --yes")
	s.record("backup resolve")
}

func (s *session) recordSecurity() {
	s.record("user create ann")
	s.record("user list", "SCRAM-SHA-256", "SCRAM-SHA-512")
	s.record("user set-password ann")
	s.record("user finish-rotation --yes ann")
	s.record("user delete --yes ann")
	s.record("acl add --allow-principal User:ann --operation write --topic orders")
	s.record("acl list", "User:ann")
	s.record("acl explain --principal User:ann --operation write --topic orders")
	s.record("acl remove --yes --allow-principal User:ann --operation write --topic orders")
	token := strings.Fields(s.record("token create"))[2]
	s.record("token list", token)
	s.record("token renew -- " + token) // an id can begin with a dash
	s.record("token expire --yes -- " + token)
}

// recordStoppedNode records the commands that work on files.
func (s *session) recordStoppedNode() {
	n, err := startFor(s.t.Context(), filepath.Join(s.dir, "data"), "cluster.id=golden")
	if err != nil {
		s.t.Fatal(err)
	}
	defer n.Stop()
	s.flags = []string{"--bootstrap-server=" + n.Addr("PLAINTEXT").String()}
	s.run("topic create orders")
	s.run("produce orders")
	// The offsets of the metadata log depend on timing.
	metadataOffset := regexp.MustCompile(`(?m)(  |offset )\d+($| is in)`)
	recordWithoutOffset := func(line string, words ...string) {
		out := s.run(line, words...)
		s.all.Add(s.t, line, "a single node", s.normalize(metadataOffset.ReplaceAllString(out, "${1}N${2}")))
	}
	recordWithoutOffset("quorum list", "127.0.0.1")
	n.Stop()

	s.flags = nil
	s.record("log dump DIR/data/orders-0/leader-epoch-checkpoint")
	s.record("log verify DIR/data/orders-0")
	s.record("log salvage DIR/data/orders-0")
	s.record("quorum reset --data-dir DIR/data --force --dry-run")
	recordWithoutOffset("migrate archive-metadata --data-dir DIR/data DIR/metadata.tar")
}
