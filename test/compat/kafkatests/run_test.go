//go:build interop

package kafkatests

import (
	"bufio"
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

var (
	classPattern  = flag.String("classes", "", "regular expression that selects classes")
	methodPattern = flag.String("methods", "", "regular expression that must match the whole name of a method")
	onKafka       = flag.Bool("on-kafka", false, "run the tests unchanged on Apache Kafka, and expect no failure")
	jvms          = flag.Int("jvms", 6, "number of classes that run at once; the tests mostly wait")
	logDir        = flag.String("logs", os.TempDir(), "directory for the stack traces and node logs of failed runs")
)

// portsPerJVM is several times what the largest cluster of any test needs.
const portsPerJVM = 100

// needsFreeCore has the classes that run before the others, because they fail beside five busy JVMs.
var needsFreeCore = []string{
	// This class sends one record at a time, and expects to exceed a quota of 8,000 bytes per second. On a busy machine it
	// stays below the quota, and is rightly not throttled.
	"kafka.api.ClientIdQuotaTest",
	// This class expects a member to keep its epoch after a change of subscription. That holds only while the new assignment
	// waits for group.consumer.assignment.interval.ms, so the requests before the change must take less than a second.
	"kafka.server.ConsumerProtocolMigrationTest",
}

// A run is one execution of a test method. Many methods run several times, such as once for each group protocol.
type run struct {
	subject string
	test    string // CLASS.METHOD
	failure string // empty if the run has passed
}

func TestKafkasOwnTests(t *testing.T) {
	classes := readEntries(t, "classes.txt")
	selected := regexp.MustCompile(*classPattern)
	var alone, together []entry
	for _, class := range classes {
		switch {
		case !selected.MatchString(class.text):
		case slices.Contains(needsFreeCore, class.text):
			alone = append(alone, class)
		default:
			together = append(together, class)
		}
	}
	classPath := build(t)
	runs := runInJVMs(t, classPath, "alone", alone)
	runs = append(runs, runInJVMs(t, classPath, "together", together)...)
	if len(runs) == 0 {
		t.Fatal("no test has run; check -classes and -methods")
	}
	var expected []expectedFailure
	if !*onKafka {
		expected = readExpectedFailures(t)
	}
	judge(t, runs, expected)
	table := summarize(runs, expected)
	t.Logf("results:\n%s", table)
	if isFullRun := *classPattern == "" && *methodPattern == "" && !*onKafka; isFullRun {
		published, err := os.ReadFile("results.md")
		if err != nil || string(published) != table {
			t.Errorf("want the table above in results.md, from which compatibility.md is generated (error: %v)", err)
		}
	}
}

// runInJVMs runs the classes in as many JVMs as -jvms allows. name tells the log files of two calls apart.
func runInJVMs(t *testing.T, classPath, name string, classes []entry) []run {
	queue := make(chan entry, len(classes))
	for _, class := range classes {
		queue <- class
	}
	close(queue)

	runsByJVM := make([][]run, min(*jvms, len(classes)))
	var running sync.WaitGroup
	for i := range runsByJVM {
		cmd := jvm(t, classPath, filepath.Join(*logDir, fmt.Sprintf("stele-kafka-tests-%s-%d.log", name, i)))
		running.Go(func() {
			var err error
			if runsByJVM[i], err = runClasses(t, cmd, queue); err != nil {
				t.Errorf("JVM %d: %v", i, err)
			}
		})
	}
	running.Wait()
	return slices.Concat(runsByJVM...)
}

// build compiles the adapter, and returns the class path.
func build(t *testing.T) string {
	sources, _ := filepath.Glob("adapter/*.java")
	classPath, err := reference.Programs(t.Context(), "pom.xml", t.TempDir(), sources...)
	if err != nil {
		t.Fatal(err)
	}
	if *onKafka {
		return classPath
	}
	patched := t.TempDir()
	patcher := exec.Command("java", "-XX:TieredStopAtLevel=1", "-cp", classPath, "adapter.Patcher", patched)
	if out, err := patcher.CombinedOutput(); err != nil {
		t.Fatalf("patching Kafka's classes: %v\n%s", err, out)
	}
	return patched + ":" + classPath
}

// jvm returns the command of an adapter.Runner. The runner exits when its standard input is closed.
func jvm(t *testing.T, classPath, logPath string) *exec.Cmd {
	var ports []string
	for range portsPerJVM {
		ports = append(ports, fmt.Sprint(harness.FreePort(t)))
	}
	logSettings, err := filepath.Abs("../../harness/reference/log4j2.properties")
	if err != nil {
		t.Fatal(err)
	}
	log, err := os.Create(logPath)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close() })
	cmd := exec.Command("java", "-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Djava.io.tmpdir="+t.TempDir(),
		"--add-opens=java.security.jgss/sun.security.krb5=ALL-UNNAMED", // for the tests' KDC
		"-Dkeystore.pkcs12.certPbeIterationCount=1", "-Dkeystore.pkcs12.keyPbeIterationCount=1",
		"-Dkeystore.pkcs12.macIterationCount=1", // each TLS test writes several key stores
		"-Dlog4j2.configurationFile="+logSettings, "-Dstele.reference.level=off",
		"-Dstele.binary="+harness.MustBinary(t), "-Dstele.ports="+strings.Join(ports, ","),
		"-cp", classPath, "adapter.Runner", cmp.Or(*methodPattern, ".*"))
	cmd.Dir = t.TempDir() // some tests use relative log directories
	cmd.Stderr = log
	return cmd
}

// runClasses starts a runner, and gives it one class after the other until the queue is empty.
func runClasses(t *testing.T, cmd *exec.Cmd, queue <-chan entry) (runs []run, err error) {
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	defer cmd.Wait()
	defer input.Close()
	results := bufio.NewReader(output)
	for class := range queue {
		t.Logf("running %s", class.text)
		fmt.Fprintln(input, class.text)
		for {
			line, err := results.ReadString('\n')
			if err != nil {
				return runs, fmt.Errorf("it ended during %s: %w", class.text, err)
			}
			method, failure, isResult := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
			if !isResult {
				break
			}
			runs = append(runs, run{class.section, simpleName(class.text) + "." + method, failure})
		}
	}
	return runs, nil
}

func (f expectedFailure) explains(r run) bool {
	return f.test == r.test && strings.Contains(r.failure, f.symptom)
}

// judge fails the test for each failure that is not expected, and for each expected failure that has not occurred.
func judge(t *testing.T, runs []run, expected []expectedFailure) {
	hasRun := map[string]bool{}
	for _, r := range runs {
		hasRun[r.test] = true
		isExplained := slices.ContainsFunc(expected, func(f expectedFailure) bool { return f.explains(r) })
		if r.failure != "" && !isExplained {
			t.Errorf("%s failed: %s", r.test, r.failure)
		}
	}
	for _, f := range expected {
		mustOccur := hasRun[f.test] && f.section != chance
		if mustOccur && !slices.ContainsFunc(runs, f.explains) {
			t.Errorf("%s no longer fails with %q; remove it from expected-failures.txt", f.test, f.symptom)
		}
	}
	if t.Failed() {
		t.Logf("the stack traces and the nodes' logs are in %s", filepath.Join(*logDir, "stele-kafka-tests-*.log"))
	}
}

// outcomeOf returns the column of the summary in which a run counts, or "" for an unexplained failure. A test that depends
// on chance never counts as passed, so that the summary is the same in every run.
func outcomeOf(r run, expected []expectedFailure) string {
	for _, f := range expected {
		dependsOnChance := f.test == r.test && f.section == chance
		if dependsOnChance || f.explains(r) {
			return f.section
		}
	}
	if r.failure == "" {
		return "passed"
	}
	return ""
}

// summarize returns the counts of the runs as a Markdown table.
func summarize(runs []run, expected []expectedFailure) string {
	const total = "**All**"
	type cell struct{ subject, column string }
	counts := map[cell]int{}
	var subjects []string
	for _, r := range runs {
		subjects = append(subjects, r.subject)
		for _, subject := range []string{r.subject, total} {
			counts[cell{subject, "runs"}]++
			counts[cell{subject, outcomeOf(r, expected)}]++
		}
	}
	slices.Sort(subjects)
	columns := []string{"runs", "passed", internals, wording, chance, difference}
	var table strings.Builder
	fmt.Fprintf(&table, "| subject | %s |\n|%s\n", strings.Join(columns, " | "), strings.Repeat(" --- |", 1+len(columns)))
	for _, subject := range append(slices.Compact(subjects), total) {
		fmt.Fprintf(&table, "| %s |", subject)
		for _, column := range columns {
			fmt.Fprintf(&table, " %d |", counts[cell{subject, column}])
		}
		table.WriteString("\n")
	}
	return table.String()
}
