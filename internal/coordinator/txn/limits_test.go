package txn

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

func TestStatsAndClients(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	client := func(id string) string { return r.s.Describe(id).Client.ID }
	for _, id := range []string{"a", "b", "c"} {
		r.apply(r.s.InitProducerID(r.now, 0, InitRequest{id, 60000, NoProducerID, NoEpoch, Client{ID: "init"}, timeline.Connection{}}))
	}
	r.add("a", 4000, 0, Version2, "t0", "t1")
	r.want("client after a broker's request", client("a"), "init")
	r.request(AddRequest{ID: "b", ProducerID: 5000, Client: Client{ID: "add"}}, []string{"t0"})
	r.apply(r.s.EndTxn(r.now, 0, EndRequest{"a", 4000, 0, true, Version2, Client{ID: "end"}, timeline.Connection{}}))
	r.want("clients", client("a")+" "+client("b"), "end add")
	r.s.MarkersWritten(r.now, r.markers[0], []kafka.TopicPartition{tp("t1")})
	r.want("partitions without a marker", fmt.Sprint(len(r.s.Describe("a").Partitions)), "1")
	r.want("stats", fmt.Sprint(r.s.Stats()), "{map[Empty:1 Ongoing:1 PrepareCommit:1] 0 0 0 1}")
	r.at(70 * second)
	r.mark()
	r.want("stats", fmt.Sprint(r.s.Stats()), "{map[CompleteAbort:1 CompleteCommit:1 Empty:1] 1 1 1 0}")
	r.s.Unload()
	_, scheduled := r.s.NextDeadline()
	r.want("deadline after unloading", fmt.Sprint(scheduled), "false")
}

func TestListFiltersByExactAge(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	r.put("a", Metadata{ProducerID: 1, State: Ongoing})
	for _, c := range []struct {
		age, filter time.Duration
		want        string
	}{{0, 0, "0"}, {0, -1, "1"}, {second, second, "0"}, {second + time.Millisecond, second, "1"}} {
		r.want(fmt.Sprint(c), fmt.Sprint(len(r.s.List(r.now.Add(c.age), Filter{Duration: c.filter}))), c.want)
	}
	for name, want := range map[string]string{"Empty": "Empty true", "Dead": "Dead true", "empty": "Unknown false"} {
		r.want(name, fmt.Sprint(ParseState(name)), want)
	}
}

// Without a free producer id, an exhausted one is neither replaced nor fenced, and the request can be repeated.
func TestExhaustedEpochWaitsForAProducerID(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	r.put("idle", Metadata{ProducerID: 1, ProducerEpoch: lastEpoch})
	r.put("open", Metadata{ProducerID: 2, ProducerEpoch: lastEpoch, State: Ongoing})
	r.noIDs, r.held = true, true
	r.want("init", r.init("idle", -1, -1), "14")
	r.want("fence", r.init("open", -1, -1), "14")
	r.want("end", r.end("open", 2, lastEpoch, Version2, true), "14")
	r.at(70 * second)
	r.want("records", fmt.Sprint(len(r.log), r.s.Stats().TimedOut), "2 0")
	r.noIDs, r.held = false, false
	r.want("wrong epoch", r.init("idle", 1, 5), "90")
	r.want("init", r.init("idle", 1, lastEpoch), "(4000,0)")
	for range 2 {
		r.want("retry", r.init("idle", 1, lastEpoch), "(4000,0)")
	}
	r.want("a newer producer", r.init("idle", -1, -1), "(4000,1)")
	r.want("late retry", r.init("idle", 1, lastEpoch), "90")
	r.at(80 * second)
	r.want("timed out", r.newest(), "CompleteAbort (5000,0) previous 2")
}

func TestEmptyIDAndTimeoutLimits(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	r.want("requests", r.add("", 1, 0, Version2)+r.verify("", 1, 0)+r.end("", 1, 0, Version2, true), "424242")
	r.want("unknown id", r.verify("a", 1, 0), "49")
	for timeout, want := range map[int32]error{
		0: ErrInvalidTransactionTimeout, 1: nil, 900_000: nil, 900_001: ErrInvalidTransactionTimeout,
	} {
		if err := (Config{}).Validate(InitRequest{ID: "a", TimeoutMs: timeout}); err != want {
			t.Errorf("timeout %d: %v", timeout, err)
		}
	}
}

func TestClientStringsAreCharged(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 30_000)
	r := newRig(t, Version2)
	r.config.Memory = &timeline.Memory{Max: int64(len(long))}
	r.config.ActiveMemory = &timeline.Memory{Max: int64(len(long))}
	r.load()
	r.want("a long id", r.init(long, -1, -1), ErrTooManyIDs.Error())
	r.init("b", -1, -1)
	r.want("a long topic", r.add("b", 4000, 0, 2, long+"0"), "51")
	r.want("a long client id", r.request(AddRequest{ID: "b", ProducerID: 4000, Client: Client{ID: long}},
		[]string{"t0"}), "51")
}

func TestDamagedAndOversizedRecords(t *testing.T) {
	t.Parallel()
	encode := func(id, topic string, state State) (key, value []byte, err error) {
		return EncodeRecord(&Record{ID: id, Value: &Metadata{State: state,
			Partitions: []kafka.TopicPartition{{Topic: topic}}}})
	}
	for size, want := range map[int]error{32767: nil, 32768: ErrRecordField} {
		long := strings.Repeat("x", size)
		_, _, idErr := encode(long, "t", Ongoing)
		if _, _, topicErr := encode("a", long, Ongoing); idErr != want || topicErr != want {
			t.Errorf("%d bytes: %v, %v", size, idErr, topicErr)
		}
	}
	key, value, _ := encode("a", "t", Ongoing)
	_, above, _ := encode("a", "t", PrepareEpochFence+1)
	_, below, _ := encode("a", "t", -1)
	damaged := [][2][]byte{{key, above}, {key, below}, {key, append([]byte{255, 255}, value[2:]...)}}
	for n := range key {
		damaged = append(damaged, [2][]byte{key[:n], value})
	}
	for n := range value {
		damaged = append(damaged, [2][]byte{key, value[:n]})
	}
	for _, d := range damaged {
		if _, known, err := DecodeRecord(d[0], d[1]); known || !errors.As(err, new(*CorruptRecordError)) {
			t.Errorf("%x: %t, %v", d, known, err)
		}
	}
	if _, known, err := DecodeRecord([]byte{0, 1}, value); known || err != nil {
		t.Errorf("an unknown key type: %t, %v", known, err)
	}
}

// Only the last epoch of the previous producer id, before the new id is used, counts as a retry of the rotation.
func TestRetryAfterProducerIDRotation(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		stored, epoch int16
		id            int64
		want          string
	}{{0, lastEpoch, 1, "(2,0)"}, {1, lastEpoch, 1, "49"}, {0, 5, 1, "49"}, {0, lastEpoch, 3, "49"},
		{0, lastEpoch, 2, "90"}} {
		r := newRig(t, Version2)
		r.put("a", Metadata{ProducerID: 2, PreviousProducerID: 1, ProducerEpoch: c.stored, State: CompleteCommit})
		r.want(fmt.Sprint(c), r.end("a", c.id, c.epoch, Version2, true), c.want)
	}
}

// A shard that loads a committed decision resumes it, and ids expire on their own schedule, to the millisecond.
func TestLoadedShardResumesAndExpires(t *testing.T) {
	t.Parallel()
	s := NewShard(Config{IDExpiration: 2 * second, ExpiryInterval: second})
	for i, m := range []Metadata{{State: PrepareCommit, Partitions: []kafka.TopicPartition{tp("t0")}}, {State: Empty}} {
		s.Replay(int64(i), -1, &Record{ID: fmt.Sprint(i), Value: &m})
	}
	s.Committed(2)
	s.Loaded(time.UnixMilli(0))
	got := fmt.Sprint(len(s.TakeMarkers()))
	for range 2 {
		at, _ := s.NextDeadline()
		got += fmt.Sprint(" ", at.UnixMilli(), len(s.Tick(at).Records))
	}
	if want := "1 1000 0 2000 1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Kafka stores a transaction's partitions in hash order. All of them are part of the transaction after a load.
func TestUnsortedPartitionsLoad(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	r.put("a", Metadata{ProducerID: 1, State: Ongoing,
		Partitions: []kafka.TopicPartition{tp("u0"), tp("t1"), tp("t0")}})
	r.load()
	r.want("verified", r.verify("a", 1, 0, "t0", "t1", "u0"), "0 0 0")
}

// InitProducerID with a producer id that the transactional id has never had is fenced and leaves the transaction open.
// For an unknown transactional id, it starts a new producer.
func TestInitWithAForeignProducerID(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	r.want("unknown id", r.init("a", 77, 5), "(4000,0)")
	r.want("add", r.add("a", 4000, 0, Version2, "t0"), "0")
	r.want("known id", r.init("a", 77, 0), "90")
	r.want("record", r.newest(), "Ongoing (4000,0) t0")
}

// A completion that is retried later does not delay others, and is not written early with them.
func TestFailedCompletionWaitsForItsRetry(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	prepared := Metadata{ProducerID: 1, State: PrepareCommit, Partitions: []kafka.TopicPartition{tp("t0")}}
	r.put("a", prepared)
	r.fail = timeline.ErrCoordinatorNotAvailable
	r.mark()
	r.put("b", prepared)
	r.mark()
	r.want("before the retry", fmt.Sprint(r.s.Stats().IDs), "map[CompleteCommit:1 PrepareCommit:1]")
	r.at(retryPause)
	r.want("after the retry", fmt.Sprint(r.s.Stats().IDs), "map[CompleteCommit:2]")
}

// The retry of a completion that timed out but was committed does not complete the id's next transaction, which needs
// its own markers.
func TestStaleCompletionRetryIsDropped(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version1)
	prepared := Metadata{ProducerID: 1, State: PrepareCommit, Partitions: []kafka.TopicPartition{tp("t0")}}
	r.put("a", prepared)
	r.held = true
	r.mark()
	r.apply(r.s.Finish(r.now, r.writes[0].id, timeline.ErrCoordinatorNotAvailable))
	r.commit()
	r.put("a", prepared)
	r.now = r.now.Add(retryPause)
	r.mark() // the retry and the new completion are due together
	r.want("records", fmt.Sprint(len(r.log), " ", r.newest()), "4 CompleteCommit (1,0)")
}

func TestListIsSortedByID(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	for id := range strings.SplitSeq("hcfadgbe", "") {
		r.init(id, -1, -1)
	}
	got := ""
	for _, listed := range r.s.List(r.now, Filter{Duration: -1}) {
		got += listed.ID
	}
	r.want("order", got, "abcdefgh")
}

func TestControlBatchAdvancesTheEndOffset(t *testing.T) {
	t.Parallel()
	s := NewShard(Config{})
	if s.ReplayEndTxn(7, 1, true); s.EndOffset() != 8 {
		t.Errorf("end offset %d, want 8", s.EndOffset())
	}
}
