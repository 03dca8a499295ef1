package queues

import (
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/inprocess"
)

const recording = "testdata/kafka.txt"

// differences has Stele's result for the steps in which it deliberately differs from Kafka.
var differences = map[string]string{
	// Clients stop for good after Kafka's GROUP_ID_NOT_FOUND, and join again after this error.
	"membership: unknown group": "ErrorCode=UNKNOWN_MEMBER_ID",
	// Kafka stores the start offset that applied before an acknowledgement.
	"acknowledgements: start offset": "{{{StartOffset=2 Lag=6}}}",
	"limit: offsets":                 "{{{StartOffset=1 Lag=1}}}",
	// Kafka splits ranges at earlier batches, and its limit on record locks is approximate.
	"modes: record limit across batches": "{{{FirstOffset=23 LastOffset=32 DeliveryCount=1}}}",
	"modes: up to the lock limit":        "{{{FirstOffset=33 LastOffset=99 DeliveryCount=1}}}",
	"modes: at the lock limit":           "ok",
	"modes: batch size": "{{{FirstOffset=100 LastOffset=119 DeliveryCount=1} " +
		"{FirstOffset=120 LastOffset=129 DeliveryCount=1}}}",
	// Kafka delivers deleted records of the batch that contains the log start offset.
	"deletion: from the log start": "{{{FirstOffset=7 LastOffset=9 DeliveryCount=1}}}",
	// Kafka's leader keeps the old state while a former member's connection is open.
	"offsets: fetch after the reset": "{{{FirstOffset=3 LastOffset=9 DeliveryCount=1}}}",
}

func startStele(t *testing.T, dir string, more ...string) *node.Node {
	return inprocess.Run(t, inprocess.Options{Dir: dir, Settings: slices.Concat(settings, more)})
}

// compare checks a transcript against the recording, in which instead replaces the results of some steps.
func compare(t *testing.T, lines []string, instead map[string]string) {
	text, err := os.ReadFile(recording)
	if err != nil {
		t.Fatal(err)
	}
	recorded := strings.Split(strings.TrimSpace(string(text)), "\n")
	if len(recorded) != len(lines) {
		t.Fatalf("%d steps, but %d are recorded", len(lines), len(recorded))
	}
	for i, want := range recorded {
		step := want[:strings.LastIndex(want, ": ")]
		if result, differs := instead[step]; differs {
			if want == step+": "+result {
				t.Errorf("%s is no longer a difference", step)
			}
			want = step + ": " + result
		}
		if lines[i] != want {
			t.Errorf("\n got: %s\nwant: %s", lines[i], want)
		}
	}
}

// Sessions, acknowledgements and their errors are Kafka's: an opening fetch cannot acknowledge, and closing a session
// releases exactly the member's own records.
func TestResponsesMatchKafka(t *testing.T) {
	t.Parallel()
	compare(t, transcript(t, startStele(t, t.TempDir()).Addr("PLAINTEXT").String()), differences)
}

// After a crash, unfinished records are delivered again and accepted ones are not, wherever the gaps are.
func TestACrashKeepsAcknowledgementsAndRedeliversTheRest(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n := startStele(t, dir)
	q := newQueue(t, n.Addr("PLAINTEXT").String(), "crash")
	q.produce(10)
	for _, round := range []struct {
		want   string
		accept batch
	}{
		{"{FirstOffset=0 LastOffset=9 DeliveryCount=1}", ack(5, 9, accept)},
		{"{FirstOffset=0 LastOffset=4 DeliveryCount=2}", ack(1, 2, accept)},
		{
			"{FirstOffset=0 LastOffset=0 DeliveryCount=3} {FirstOffset=3 LastOffset=4 DeliveryCount=3}",
			ack(0, 0, accept),
		},
		{"{FirstOffset=3 LastOffset=4 DeliveryCount=4}", ack(3, 3, accept)},
	} {
		a := q.session("a")
		if got := a.send(a.request(100)); got != "{{"+round.want+"}}" {
			t.Fatalf("acquired %s, want %s", got, round.want)
		}
		if got := a.send(a.acknowledgement(round.accept)); got != "ok" {
			t.Fatal(got)
		}
		n.Kill()
		n = startStele(t, dir)
		q.addr = n.Addr("PLAINTEXT").String()
	}
}

func TestLostStateIsInitializedAgain(t *testing.T) {
	t.Parallel()
	var ahead atomic.Int64
	var log harness.LockedBuffer
	n := inprocess.Run(t, inprocess.Options{
		Dir: t.TempDir(), Settings: settings, Logger: slog.New(slog.NewTextHandler(&log, nil)),
		Node: node.Options{Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }},
	})
	q := newQueue(t, n.Addr("PLAINTEXT").String(), "lost")
	q.produce(3)
	q.must(&kmsg.DeleteShareGroupStateRequest{GroupID: q.name, Topics: []kmsg.DeleteShareGroupStateRequestTopic{
		{TopicID: q.id, Partitions: []kmsg.DeleteShareGroupStateRequestTopicPartition{{}}},
	}})
	a := q.session("a")
	if got := a.send(a.request(10)); !strings.Contains(got, "UNKNOWN_SERVER_ERROR") {
		t.Fatal("without state:", got)
	}
	ahead.Store(int64(31 * time.Second))
	q.must(q.heartbeat("first", 0))
	if got := a.send(a.request(10)); got != "{{{FirstOffset=0 LastOffset=2 DeliveryCount=1}}}" {
		t.Error("after the check:", got)
	}
	if !strings.Contains(log.String(), "share-state-lost") {
		t.Error("no event reports the loss")
	}
}

// Acquiring the records between many accepted ones needs more memory than the share coordinator has left.
func TestDeliveryContinuesWhileTheCoordinatorMemoryIsFull(t *testing.T) {
	t.Parallel()
	const records = 1000
	n := startStele(t, t.TempDir(), "group.coordinator.max.bytes=500000")
	q := newQueue(t, n.Addr("PLAINTEXT").String(), "full")
	q.produce(records)
	key := share.Key{Group: q.name, TopicID: q.id}
	read := q.must(share.EncodeRequests([]share.Request{{Op: share.Read, Key: key}}))
	write := share.Request{
		Op: share.Write, Key: key,
		StateEpoch: read.(*kmsg.ReadShareGroupStateResponse).Topics[0].Partitions[0].StateEpoch,
	}
	for offset := int64(1); offset < records; offset += 2 {
		write.Ranges = append(write.Ranges, share.Range{First: offset, Last: offset, State: share.Acknowledged})
	}
	q.must(share.EncodeRequests([]share.Request{write}))
	for i, got := 0, "ok"; got == "ok"; i++ {
		key.Group = fmt.Sprintf("%01000d", i)
		// The owner is that of the queue, whose share must be used up.
		initialize := share.Request{Op: share.Initialize, Key: key, Owner: "127.0.0.1"}
		got = summary(q.sendOn(q.conn, share.EncodeRequests([]share.Request{initialize})))
	}

	a, next, emptyFetches := q.session("a"), int64(0), 0
	for acks := []batch(nil); next < records; a.epoch++ {
		p := a.sendOn(a.conn, a.request(records, acks...)).(*kmsg.ShareFetchResponse)
		if acks = nil; strings.Contains(summary(p), "ErrorCode") || emptyFetches > 3 {
			t.Fatalf("at offset %d, after %d empty fetches: %s", next, emptyFetches, summary(p))
		}
		for _, topic := range p.Topics {
			for _, r := range topic.Partitions[0].AcquiredRecords {
				if r.FirstOffset != next || r.LastOffset != next {
					t.Fatalf("acquired %+v, want offset %d", r, next)
				}
				acks, next = append(acks, ack(next, next, accept)), next+2
			}
		}
		if acks == nil {
			emptyFetches++
		}
	}
	if emptyFetches == 0 {
		t.Error("no write was rejected")
	}
}

// State has a higher epoch than its group if the group's records were lost.
func TestAFencedDeletionFailsAndItsRetrySucceeds(t *testing.T) {
	t.Parallel()
	q := newQueue(t, startStele(t, t.TempDir()).Addr("PLAINTEXT").String(), "fenced")
	q.must(q.heartbeat("first", -1))
	key := share.Key{Group: q.name, TopicID: q.id}
	q.must(share.EncodeRequests([]share.Request{{Op: share.Initialize, Key: key, StateEpoch: 100, StartOffset: 7}}))
	for _, want := range []struct{ result, state string }{
		{"{ErrorCode=FENCED_STATE_EPOCH}", "StartOffset=7"}, {"ok", "StartOffset=-1"},
	} {
		result := summary(q.sendOn(q.conn, &kmsg.DeleteShareGroupOffsetsRequest{
			GroupID: q.name, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: q.name}},
		}))
		state := summary(q.must(share.EncodeRequests([]share.Request{{Op: share.Summarize, Key: key}})))
		if result != want.result || !strings.Contains(state, want.state) {
			t.Fatalf("got %s and %s, want %+v", result, state, want)
		}
	}
}
