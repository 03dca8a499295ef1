package txn

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/javahash"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// A month drives the shards of three nodes in virtual time. Every write commits at once.
type month struct {
	t      *testing.T
	now    time.Time
	nodes  [3]Config
	shards []*monthShard
	nextID int64
}

type monthShard struct {
	*Shard
	node int
	log  map[string]*Record // compacted
}

func newMonth(t *testing.T, shards int, limit int64) *month {
	m := &month{t: t, now: time.UnixMilli(1_700_000_000_000)}
	for i := range m.nodes {
		m.nodes[i] = Config{
			NextProducerID: func() (int64, bool) { m.nextID++; return m.nextID, true },
			Memory:         &timeline.Memory{Max: limit}, ActiveMemory: &timeline.Memory{Max: limit / 8},
		}
	}
	for range shards {
		m.shards = append(m.shards, &monthShard{node: -1, log: map[string]*Record{}})
	}
	m.elect(-1)
	return m
}

// elect moves each shard to its preferred node, and those of the node that is down to the other two in turn.
func (m *month) elect(down int) {
	for i, s := range m.shards {
		node := i % 3
		if node == down {
			node = (node + 1 + i/3%2) % 3
		}
		if node == s.node {
			continue
		}
		if s.Shard != nil {
			s.Release()
		}
		s.Shard, s.node = NewShard(m.nodes[node]), node
		s.SetLevel(Version2)
		for _, id := range slices.Sorted(maps.Keys(s.log)) {
			key, value, _ := EncodeRecord(s.log[id])
			rec, _, err := DecodeRecord(key, value)
			if err != nil {
				m.t.Fatal(err)
			}
			s.Replay(s.EndOffset(), -1, rec)
			s.Committed(s.EndOffset())
		}
		s.Loaded(m.now)
	}
}

// apply commits the effects, and returns the response if they have one.
func (m *month) apply(s *monthShard, fx Effects) timeline.Response {
	for _, rec := range fx.Records {
		s.Replay(s.EndOffset(), -1, rec)
		s.log[rec.ID] = rec
		if rec.Value == nil {
			delete(s.log, rec.ID)
		}
	}
	s.Committed(s.EndOffset())
	s.Finish(m.now, fx.Write, nil)
	for _, marker := range s.TakeMarkers() {
		s.MarkersWritten(m.now, marker, marker.Partitions)
	}
	if len(fx.Replies) == 0 {
		return nil
	}
	return fx.Replies[0].Response
}

func (m *month) tick(s *monthShard) {
	for at, _ := s.NextDeadline(); !at.After(m.now); at, _ = s.NextDeadline() {
		m.apply(s, s.Tick(m.now))
	}
}

// transact starts a producer and commits one transaction.
func (m *month) transact(id string, client Client) error {
	s := m.shards[int(javahash.Abs(id))%len(m.shards)]
	p := m.apply(s, s.InitProducerID(m.now, 1, InitRequest{id, 60_000, NoProducerID, NoEpoch, client, timeline.Connection{}})).(*InitReply)
	if p.Err != nil {
		return p.Err
	}
	add := AddRequest{
		ID: id, ProducerID: p.ProducerID, ProducerEpoch: p.ProducerEpoch, Version: Version2,
		Partitions: []kafka.TopicPartition{{Topic: "orders"}},
	}
	if err := m.apply(s, s.AddPartitions(m.now, 1, add)).(*AddReply).Err; err != nil {
		return err
	}
	end := EndRequest{id, p.ProducerID, p.ProducerEpoch, true, Version2, client, timeline.Connection{}}
	defer m.tick(s)
	return m.apply(s, s.EndTxn(m.now, 1, end)).(*EndReply).Err
}

// run runs a Flink job for some days, next to a long-lived producer and an application that takes an id every hour. On
// every third day, a node is down. It returns the job's errors, and the memory of all nodes at the end of each day.
func (m *month) run(days, subtasks int, interval time.Duration) (jobErrors int, daily []int64) {
	job, other := Client{"flink", "/10.0.0.1", "User:flink"}, Client{"billing", "/10.0.0.2", "User:billing"}
	start := m.now
	checkpoint := 0
	for day := 1; day <= days; day++ {
		down := -1
		if day%3 == 0 {
			down = day / 3 % 3
		}
		m.elect(down)
		for ; m.now.Sub(start) < time.Duration(day)*24*time.Hour; m.now = m.now.Add(interval) {
			checkpoint++
			for subtask := range subtasks {
				if m.transact(fmt.Sprintf("orders-enrichment-kafka-sink-%02d-%08d", subtask, checkpoint), job) != nil {
					jobErrors++
				}
			}
			for _, id := range []string{"billing", fmt.Sprint("report-", m.now.Unix()/3600)} {
				if err := m.transact(id, other); err != nil {
					m.t.Fatalf("on day %d, %s of another owner failed with %v, want no error", day, id, err)
				}
			}
			for _, s := range m.shards {
				m.tick(s)
			}
		}
		daily = append(daily, m.nodes[0].Memory.Bytes()+m.nodes[1].Memory.Bytes()+m.nodes[2].Memory.Bytes())
	}
	return jobErrors, daily
}

// defaultLimit is the default of transaction.coordinator.max.bytes on a node with 1 GiB.
const defaultLimit = 256 << 20

// Flink's exactly-once sink takes a new transactional id for each subtask and checkpoint. Unless MONTH=full is set, the
// job and the limit are both scaled down.
func TestAFlinkJobRunsForAMonthAndItsMemoryLevelsOff(t *testing.T) {
	t.Parallel()
	shards, scale := 6, 180
	if os.Getenv("MONTH") == "full" {
		shards, scale = 50, 1
	}
	m := newMonth(t, shards, int64(defaultLimit/scale))
	jobErrors, daily := m.run(30, 32, time.Duration(scale)*10*time.Second)
	if jobErrors > 0 {
		t.Errorf("%d transactions of the job failed, want none", jobErrors)
	}
	if level, most := daily[7], slices.Max(daily); most > level+level/50 {
		t.Errorf("the bytes at the end of each day are %v, want them to stay at those of day 8", daily)
	}
	// A node is down on the last day.
	for i, node := range m.nodes {
		if usage := node.Memory.Usage(""); usage.Fraction() >= 0.8 {
			t.Errorf("node %d has %+v, want less than the 80%% at which doctor warns", i, usage)
		}
	}
}

func TestAFlinkJobThatIsTooLargeFailsAlone(t *testing.T) {
	t.Parallel()
	const scale = 720
	m := newMonth(t, 6, defaultLimit/scale)
	if jobErrors, _ := m.run(9, 128, scale*10*time.Second); jobErrors == 0 {
		t.Error("no transaction of the job failed, want it to be too large")
	}
}
