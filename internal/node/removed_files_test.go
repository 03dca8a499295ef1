package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/test/harness"
)

// removal is a removal of files from a log that has the offsets 0 to 5, two in each segment.
type removal struct {
	name, pattern string
	lost          int64   // one of the removed offsets
	left          []int64 // the offsets of the other records
}

func TestConsumersOfRemovedFilesGetAnErrorUntilTheLossIsAccepted(t *testing.T) {
	t.Parallel()
	for _, removed := range []removal{
		{"the oldest segment", "t-0/*00.log", 1, []int64{2, 3, 4, 5}},
		{"the newest segment", "t-0/*04.*", 5, []int64{0, 1, 2, 3}},
		{"all segments", "t-0/*.log", 3, nil},
		{"the directory", "t-0", 3, nil},
	} {
		for _, policy := range []string{"delete", "compact"} {
			for _, stop := range []string{"clean", "crash"} {
				t.Run(fmt.Sprintf("%s,%s,%s", removed.name, policy, stop), func(t *testing.T) {
					t.Parallel()
					removalTest{T: t, dir: t.TempDir()}.run(removed, policy, stop == "crash")
				})
			}
		}
	}
}

type removalTest struct {
	*testing.T
	dir string
}

func (t removalTest) run(removed removal, policy string, crashes bool) {
	t.writeAndStop(policy, crashes)
	paths, err := filepath.Glob(filepath.Join(t.dir, removed.pattern))
	t.must(err)
	for _, path := range paths {
		t.must(os.RemoveAll(path))
	}

	n := t.start()
	earliest := kgo.NewOffset().AtStart()
	committed := kgo.NewOffset().At(removed.lost).WithEpoch(0)
	for _, from := range []kgo.Offset{earliest, committed} {
		if _, err := t.consume(n, from); !errors.Is(err, kerr.InvalidRecord) {
			t.Fatalf("a default consumer from %v got %v, want INVALID_RECORD", from, err)
		}
	}
	_, err = t.consume(n, committed, kgo.SoftwareNameAndVersion("apache-kafka-java", "4"), kgo.KeepRetryableFetchErrors())
	if !errors.Is(err, kerr.CorruptMessage) {
		t.Fatalf("a consumer with other software got %v, want CORRUPT_MESSAGE", err)
	}

	client := harness.Client(t.T, n)
	harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
		preview, err := call.Salvage.Send(t.Context(), client, extension.Salvage{Topic: "t"})
		return harness.Expect(len(preview.Lost) > 0, "the preview gave %+v and %v, want the lost offsets", preview, err)
	})
	result, err := call.Salvage.Send(t.Context(), client, extension.Salvage{Topic: "t", Execute: true})
	if err != nil || result.Error != "" || len(result.Lost) == 0 {
		t.Fatalf("the salvage gave %+v and %v, want the lost offsets", result, err)
	}
	// The broker cannot know where the lost files have ended, so a gap follows.
	next := int64(6)
	lostEnd := !slices.Contains(removed.left, 5)
	if lostEnd {
		next += 1 + extension.MinGap
	}
	t.produce(n, next)
	n.Kill()

	n = t.start()
	want := append(slices.Clone(removed.left), next)
	if got, err := t.consume(n, earliest); err != nil || !slices.Equal(got, want) {
		t.Errorf("a new consumer got the offsets %v and %v, want %v", got, err, want)
	}
	want = slices.DeleteFunc(want, func(offset int64) bool { return offset < removed.lost })
	if lostEnd {
		_, err := t.consume(n, committed)
		if loss, isLoss := errors.AsType[*kgo.ErrDataLoss](err); !isLoss || loss.ResetTo != int64(len(removed.left)) {
			t.Errorf("a consumer with the leader epoch of a lost record got %v, want a truncation at %d", err, len(removed.left))
		}
		committed = kgo.NewOffset().At(removed.lost)
	}
	got, err := t.consume(n, committed, kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("a consumer at a lost offset got the offsets %v and %v, want %v without a reset", got, err, want)
	}
}

// writeAndStop writes the offsets 0 to 5. After a crash, offset 5 is above the recovery point.
func (t removalTest) writeAndStop(policy string, crashes bool) {
	n := t.start()
	configs := map[string]*string{"cleanup.policy": &policy, "internal.segment.bytes": new("200")}
	_, err := kadm.NewClient(harness.Client(t.T, n)).CreateTopic(t.Context(), 1, 1, configs, "t")
	t.must(err)
	t.produce(n, 0, 1, 2, 3, 4)
	n.Stop()
	n = t.start()
	t.produce(n, 5)
	if !crashes {
		n.Stop()
		return
	}
	harness.Eventually(t, time.Minute, 10*time.Millisecond, func() error {
		text, err := os.ReadFile(filepath.Join(t.dir, log.HighWatermarkCheckpoint))
		return harness.Expect(strings.Contains(string(text), "\nt 0 6\n"), "got %q and %v, want the high watermark 6", text, err)
	})
	n.Kill()
}

func (t removalTest) must(err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (t removalTest) start() *Node {
	n, err := startFor(t.Context(), t.dir, "replica.high.watermark.checkpoint.interval.ms=50", "log.initial.task.delay.ms=0")
	t.must(err)
	t.Cleanup(func() { n.Stop() })
	return n
}

// produce writes one batch for each of the expected offsets.
func (t removalTest) produce(n *Node, offsets ...int64) {
	client := harness.Client(t.T, n)
	for _, want := range offsets {
		record := &kgo.Record{Topic: "t", Key: fmt.Append(nil, want), Value: []byte("value")}
		t.must(client.ProduceSync(t.Context(), record).FirstErr())
		if record.Offset != want {
			t.Fatalf("a new record got the offset %d, want %d", record.Offset, want)
		}
	}
}

// consume reads up to the first offset above 5, or until the client reports an error.
func (t removalTest) consume(n *Node, from kgo.Offset, options ...kgo.Opt) (offsets []int64, err error) {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(n.Addr("PLAINTEXT").String()),
		kgo.MetadataMinAge(20*time.Millisecond), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"t": {0: from}}))...)
	t.must(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for err == nil && !slices.ContainsFunc(offsets, func(offset int64) bool { return offset >= 6 }) {
		fetches := client.PollFetches(ctx)
		fetches.EachRecord(func(r *kgo.Record) { offsets = append(offsets, r.Offset) })
		err = fetches.Err()
	}
	return offsets, err
}
