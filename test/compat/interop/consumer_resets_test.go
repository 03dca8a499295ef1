//go:build interop

package interop

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
)

// TestKAFKA19902 is docs/tutorial/why-did-my-consumer-jump.md: the Java consumer and ours, each with a rebalance
// listener that commits epochs and with one that does not, are restarted after leader changes, after retention, and
// after a truncation.
func TestKAFKA19902(t *testing.T) {
	s := incident(t, 3, 1)
	java, transcript := s.jvm(), []string{}
	apps := []*application{
		s.application(java, "java-bare", "orders", commitsBare),
		s.application(java, "java-epochs", "orders", commitsEpochs),
		s.application(nil, "go-bare", "orders", commitsBare), s.application(nil, "go-epochs", "orders", commitsEpochs),
	}
	// restart runs each application up to last and checks its starting offset. The Go consumer must also report cause,
	// if set.
	restart := func(last *kgo.Record, cause consumer.Cause, from ...int64) {
		t.Helper()
		for i, a := range apps {
			before, known := a.delivered()
			a.readsOnce(last)
			records, resets := a.delivered()
			records, resets = records[len(before):], resets[len(known):]
			transcript = append(transcript,
				fmt.Sprintf("%-11s read %d to %d %v\n", a.group, records[0].Offset, last.Offset,
					resets))
			if records[0].Offset != from[i] || int64(len(records)) != last.Offset+1-from[i] {
				t.Errorf("%s read %d records from %d on, not those from %d to %d", a.group, len(records),
					records[0].Offset, from[i], last.Offset)
			}
			if a.java == nil && (len(resets) != min(1, len(cause)) || (cause != "" && resets[0].Cause != cause)) {
				t.Errorf("%s received the reset events %v, want cause %q", a.group, resets, cause)
			}
		}
	}
	expectOutput := func(command string, words ...string) {
		transcript = append(transcript, s.awaitOutput(command, words...))
	}
	s.awaitOutput("events") // events are retained from now on
	s.skew = -2 * time.Hour
	restart(s.write("orders", 0, 100), consumer.CauseNoCommit, 0, 0, 0, 0)

	// Leader changes alone cause no reset, even with an old committed epoch.
	for id := 1; id <= 2; id++ {
		s.kill(id)
		s.start(id)
	}
	expectOutput("group explain java-epochs", "all is well")
	expectOutput("group explain java-bare", "unchecked")
	restart(s.write("orders", 0, 50), "", 100, 100, 100, 100)

	// Retention resets every consumer, regardless of the committed epoch.
	s.write("orders", 0, 50)
	s.retainAnHour("orders", 200)
	s.skew = 0
	last := s.write("orders", 0, 700)
	expectOutput("group explain java-epochs", "50 records from 150 to 199 were deleted", "offset 150 was deleted at")
	s.kill(2)
	restart(last, consumer.CauseBelowLogStart, 200, 200, 200, 200)

	// On Kafka, a truncation would reset the consumer that has committed no epoch to the log start.
	restart(s.write("orders", 0, 100), "", 900, 900, 900, 900)
	s.electUncleanly(2)
	last = s.write("orders", 0, 40)
	s.start(1)
	expectOutput("group explain java-epochs", "the log differs from 900 on")
	expectOutput("group explain java-bare", "the commit is in a gap", "whose log ended at 900")
	first := last.Offset - 39
	restart(last, consumer.CauseTruncated, first, first, first, first)
	expectOutput("events --topic orders --kind gap", "from=900")
	expectOutput("partition history orders 0", "[200, 900)", fmt.Sprintf("[900, %d)", last.Offset+1), "UNCLEAN")

	// Retention waits for an application that is declared.
	s.stele(`config set --all-brokers application.java={"reads":["orders"],"groups":["java-bare"]}`)
	s.stele("topic alter orders --config retention.ms=1000 --config retention.reader.wait.ms=604800000 --yes")
	last = s.write("orders", 0, 50)
	expectOutput("topic describe orders", "are kept for application java (group java-bare)")
	expectOutput("doctor", "application java has not read")
	apps = apps[:1]
	restart(last, "", last.Offset-49)
	s.keep("KAFKA-19902", transcript...)
}

// schedule applies the same steps to a Java group and a Go group on a two-partition topic.
type schedule struct {
	*stage
	rand       *rand.Rand
	java, ours *application
}

// produce writes more than the given number of records to each partition and returns the last of each.
func (s schedule) produce(some int) []*kgo.Record {
	return []*kgo.Record{s.write("orders", 0, some+1+s.rand.IntN(40)), s.write("orders", 1, some+1+s.rand.IntN(40))}
}

func (s schedule) consume(lasts []*kgo.Record) {
	for _, last := range lasts {
		s.java.reaches(last)
		s.ours.reaches(last)
	}
}

// members brings both groups to a size, and waits for their rebalances.
func (s schedule) members(n int) {
	for _, a := range []*application{s.java, s.ours} {
		a.scale(n)
		s.until(a.group+" to rebalance", func(ctx context.Context) error {
			groups, err := s.admin.DescribeGroups(ctx, a.group)
			g := groups[a.group]
			return unless(err == nil && len(g.Members) == n && (n == 0 || g.State == "Stable"), g)
		})
	}
}

// do runs one step, which leaves all nodes and some members running. a and b are the replicas.
func (s schedule) do(step string, a, b int) {
	switch step {
	case "rebalance":
		s.produce(0)
		s.members(len(s.ours.leave)%3 + 1)
	case "restart":
		s.produce(0)
		s.members(0)
	case "election":
		s.produce(0)
		s.kill(a)
		s.produce(0)
		s.start(a)
	case "retention":
		s.members(0)
		for _, last := range s.produce(20) {
			s.deleteBelow("orders", last.Partition, last.Offset-s.rand.Int64N(20))
		}
	case "truncation", "truncation while away":
		s.kill(a)
		s.consume(s.produce(0))
		if step != "truncation" {
			s.members(0)
		}
		s.electUncleanly(a)
		s.start(b)
	case "truncation and back": // b's unread records replace a's consumed ones
		s.members(0)
		s.kill(a)
		s.produce(0)
		s.electUncleanly(a)
		s.members(1)
		s.consume(s.produce(0))
		s.electUncleanly(b)
		s.start(a)
	}
	lasts := s.produce(0)
	s.members(max(1, len(s.ours.leave)))
	s.consume(lasts)
}

// TestBesideTheJavaConsumer: under a random fault schedule, the Go consumer delivers every record that the Java
// consumer does, without duplicates, and reports every position jump (see joinOurs). SEED selects the schedule.
func TestBesideTheJavaConsumer(t *testing.T) {
	t.Parallel()
	seed, _ := strconv.ParseUint(os.Getenv("SEED"), 10, 64)
	s := schedule{stage: stageOfThree(t, onKafka()), rand: rand.New(rand.NewPCG(seed, 0))}
	s.create("orders", 2)
	s.java, s.ours = s.application(s.jvm(), "java", "orders", commitsEpochs),
		s.application(nil, "ours", "orders", commitsEpochs)
	s.members(1)
	s.consume(s.produce(0))
	steps := slices.Repeat([]string{
		"rebalance", "rebalance", "restart", "election", "retention", "truncation", "truncation while away",
		"truncation and back",
	}, 2)
	for _, i := range s.rand.Perm(len(steps)) {
		a := 1 + s.rand.IntN(2)
		t.Log(steps[i], a)
		s.do(steps[i], a, 3-a)
	}
	s.members(0)
	theirs, _ := s.java.delivered()
	ours, resets := s.ours.delivered()
	read := map[string]bool{}
	for _, r := range ours {
		if read[string(r.Value)] {
			t.Errorf("offset %d of partition %d was delivered again", r.Offset, r.Partition)
		}
		read[string(r.Value)] = true
	}
	for _, r := range theirs {
		if !read[string(r.Value)] {
			t.Errorf("offset %d of partition %d was delivered by the Java consumer only", r.Offset, r.Partition)
		}
	}
	t.Logf("seed %d: %d records written, Java's delivered %d, ours %d with %d events", seed, s.written, len(theirs),
		len(ours), len(resets))
}
