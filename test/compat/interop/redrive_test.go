//go:build interop

package interop

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

func TestSpringHandlesItsDeadLettersOnceThroughKillsOfTheRedrive(t *testing.T) {
	redriveToSpring(newStage(t, newTarget(t)))
}

func TestFindAndRedriveOnKafka(t *testing.T) {
	node, err := reference.NewNode(t.Context(), filepath.Join(t.TempDir(), "kafka"), "",
		"group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=3")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(node.Kill)
	s := newStage(t, node)
	s.must(node.Start(s.timeoutContext()))
	redriveToSpring(s)
}

// redriveToSpring lets apps/spring/SpringShop.java fail on all records, repairs it, and returns its dead letters.
func redriveToSpring(s *stage) {
	const partitions, perTopic = 2, 30
	topics := []string{"orders", "payments"}
	cp, err := appClasses("spring")
	s.must(err)
	for _, topic := range []string{"orders", "orders-dlt", "payments", "payments-retry", "payments-dlt"} {
		s.create(topic, partitions)
	}
	var want []string
	write := func(topic string, partition int32) (line string) {
		line = fmt.Sprintf("handled %s %d %s", topic, partition, s.write(topic, partition, 1).Value)
		want = append(want, line)
		return line
	}
	expect := func(line string, texts ...string) {
		cmd, err := steleCLI{s.bootstrap}.command(s.timeoutContext(), strings.Fields(line)...)
		s.must(err)
		out, err := cmd.CombinedOutput()
		if err != nil {
			s.t.Fatalf("want stele %s to succeed, got %v:\n%s", line, err, out)
		}
		harness.Contains(s.t, string(out), texts...)
	}
	for _, topic := range topics {
		for i := range int32(perTopic) {
			write(topic, i%partitions)
		}
	}
	repaired := filepath.Join(s.t.TempDir(), "repaired")
	shop := startApp(s.t, "spring", "spring", cp, "SpringShop", s.bootstrap, repaired)
	for _, topic := range topics {
		s.awaitRecordCount(topic+"-dlt", perTopic)
	}
	s.must(os.WriteFile(repaired, nil, 0o644))
	expect("find orders-dlt --from -1h --text database --where .<10", "Found 10 records")
	expect("find orders --last 2 --format %v", "Found 2 records")

	for _, topic := range topics {
		count := int64(perTopic)
		for range 3 {
			cmd, err := steleCLI{s.bootstrap}.command(s.timeoutContext(), "redrive", topic+"-dlt", "--yes", "--rate", "5")
			s.must(err)
			s.must(cmd.Start())
			count = s.awaitRecordCount(topic, count+1)
			s.must(cmd.Process.Kill())
			_ = cmd.Wait()
		}
		expect("redrive --yes "+topic+"-dlt", "continues an unfinished redrive")
		expect("redrive --yes "+topic+"-dlt", "Sent no records", "Left out 30 records")
		// Any duplicate would be handled before these records.
		for p := range int32(partitions) {
			s.must(shop.awaitOutput(s.timeoutContext(), write(topic, p)))
		}
	}
	shop.mu.Lock()
	defer shop.mu.Unlock()
	got := slices.DeleteFunc(slices.Clone(shop.lines),
		func(line string) bool { return !strings.HasPrefix(line, "handled ") })
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		s.t.Errorf("want each record to be handled once, in its partition:\ngot  %q\nwant %q", got, want)
	}
}

// awaitRecordCount waits until a topic has at least a number of records, and returns how many it has.
func (s *stage) awaitRecordCount(topic string, atLeast int64) (count int64) {
	s.t.Helper()
	s.until(fmt.Sprint(atLeast, " records in ", topic), func(ctx context.Context) error {
		ends, err := s.admin.ListEndOffsets(ctx, topic)
		count = 0
		ends.Each(func(o kadm.ListedOffset) { count += o.Offset })
		return unless(err == nil && count >= atLeast, ends)
	})
	return count
}
