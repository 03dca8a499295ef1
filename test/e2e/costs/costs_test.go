package costs

import (
	"debug/elf"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

var update = flag.Bool("update", false, "record the measured costs")

const recordedFile = "testdata/recorded.json"

// costs has counts by their names.
type costs map[string]float64

// tolerances are the fractions by which a count may differ from the recorded one. All other counts must be equal.
// Allocations and sizes change a little with Go's release.
var tolerances = costs{"allocations": 0.1, "allocated KiB": 0.15, "MB": 0.05}

// compare also rejects a count that has fallen, because the next rise would otherwise go unnoticed.
func compare(subject string, measured, recorded costs) (problems []string) {
	for _, name := range slices.Sorted(maps.Keys(measured)) {
		if math.Abs(measured[name]-recorded[name]) > tolerances[name]*recorded[name] {
			problems = append(problems, fmt.Sprintf("%s: %v %s, want the recorded %v", subject, measured[name], name, recorded[name]))
		}
	}
	return problems
}

func expectRecorded(t *testing.T, subject string, measured costs) {
	t.Helper()
	recorded := map[string]costs{}
	text, err := os.ReadFile(recordedFile)
	if err == nil {
		err = json.Unmarshal(text, &recorded)
	}
	if err == nil && *update {
		recorded[subject] = measured
		text, _ = json.MarshalIndent(recorded, "", "  ")
		err = os.WriteFile(recordedFile, append(text, '\n'), 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
	if problems := compare(subject, measured, recorded[subject]); len(problems) > 0 {
		t.Errorf("%s\nIf that is intended, run this test with -update.", strings.Join(problems, "\n"))
	}
}

func TestOneMoreSyncOrManyMoreAllocationsAreNoticed(t *testing.T) {
	recorded := costs{"syncs": 3, "allocations": 100}
	for _, c := range []struct {
		measured costs
		want     int
	}{
		{costs{"syncs": 3, "allocations": 109}, 0},
		{costs{"syncs": 4, "allocations": 100}, 1},
		{costs{"syncs": 3, "allocations": 111}, 1},
		{costs{"syncs": 2, "allocations": 50}, 2},
	} {
		if problems := compare("a write", c.measured, recorded); len(problems) != c.want {
			t.Errorf("%v against %v: want %d problems, got %q", c.measured, recorded, c.want, problems)
		}
	}
}

// The loaded segments leave out the debugging information, as a release does.
func TestTheBinaryHasItsRecordedSize(t *testing.T) {
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		t.Skip("the size is recorded for Linux on amd64")
	}
	file, err := elf.Open(harness.MustBinary(t))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	size := uint64(0)
	for _, segment := range file.Progs {
		if segment.Type == elf.PT_LOAD {
			size += segment.Filesz
		}
	}
	expectRecorded(t, "the binary", costs{"MB": math.Round(float64(size)/1e5) / 10})
}

// meter counts what three nodes do. Node 1 leads all partitions of the topic "costs", and syncs every write like the others.
type meter struct {
	*virtual.Trio
	conn                   *harness.Conn
	syncs, writes, fileOps atomic.Int64
	// response is reused, so that the test's own allocations are few and constant.
	response []byte
}

const partitions = 16

func startMeter(t *testing.T) *meter {
	m := &meter{Trio: virtual.NewTrio(t), response: make([]byte, 2<<20)}
	topic := kmsg.CreateTopicsRequestTopic{Topic: "costs", NumPartitions: -1, ReplicationFactor: -1}
	for p := range int32(partitions) {
		replicas := kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: p, Replicas: []int32{1, 2, 3}}
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, replicas)
	}
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = append(create.Topics, topic)
	created, err := create.RequestWith(t.Context(), m.Client)
	m.Must(err)
	m.Must(kerr.ErrorForCode(created.Topics[0].ErrorCode))
	m.Heal()
	conn, err := m.Network.Attach(0).Dial(t.Context(), "tcp", virtual.Address(1))
	m.Must(err)
	t.Cleanup(func() { conn.Close() })
	m.conn = &harness.Conn{Conn: conn, ClientID: "costs"}
	// The first write to a partition creates files.
	m.Eventually(func() error { return m.check(produce(t, partitions, 1)) })
	for _, id := range m.IDs {
		m.Node(id).FS.Watch(m.count)
	}
	return m
}

func (m *meter) count(op vfs.Operation) *vfs.Failure {
	switch op.Kind {
	case vfs.OpSync, vfs.OpSyncDir:
		m.syncs.Add(1)
	case vfs.OpWrite:
		m.writes.Add(1)
	default:
		m.fileOps.Add(1)
	}
	return nil
}

// check sends a request, and returns the error of the response's first partition.
func (m *meter) check(req kmsg.Request) error {
	response, err := m.conn.Request(req)
	switch response := response.(type) {
	case *kmsg.ProduceResponse:
		return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
	case *kmsg.FetchResponse:
		return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
	}
	return err
}

// totals returns the counts since the start. Allocations are those of the whole process, with the simulated disks and network.
func (m *meter) totals() costs {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	networkWrites, _ := m.Network.Traffic()
	return costs{
		"allocations": float64(memory.Mallocs), "allocated KiB": float64(memory.TotalAlloc) / 1024,
		"network writes": float64(networkWrites), "syncs": float64(m.syncs.Load()),
		"file writes": float64(m.writes.Load()), "other file operations": float64(m.fileOps.Load()),
	}
}

// measure returns what a request usually costs, until all followers have fetched again. Heartbeats and other background work
// fall into some of the repetitions, and only ever add to a count, so the result is the lower quartile.
func (m *meter) measure(req kmsg.Request) costs {
	const repetitions = 40
	m.Must(m.check(req))
	frame := kmsg.NewRequestFormatter(kmsg.FormatterClientID("costs")).AppendRequest(nil, req, 1)
	samples := map[string][]float64{}
	for range repetitions {
		before := m.totals()
		m.exchange(frame)
		time.Sleep(5 * time.Millisecond)
		for name, total := range m.totals() {
			samples[name] = append(samples[name], total-before[name])
		}
	}
	usual := costs{}
	for name, values := range samples {
		slices.Sort(values)
		usual[name] = math.Ceil(values[repetitions/4])
	}
	return usual
}

func (m *meter) exchange(frame []byte) {
	_, err := m.conn.Write(frame)
	m.Must(err)
	_, err = io.ReadFull(m.conn, m.response[:4])
	m.Must(err)
	_, err = io.ReadFull(m.conn, m.response[:binary.BigEndian.Uint32(m.response)])
	m.Must(err)
}

// produce returns a request with a batch of records of 1 KiB for each of the first partitions.
func produce(t *testing.T, partitions int32, records int) kmsg.Request {
	builder := record.NewBuilder(record.BuilderOptions{Level: record.DefaultLevel})
	for range records {
		if err := builder.Append(time.Now().UnixMilli(), nil, make([]byte, 1024), nil); err != nil {
			t.Fatal(err)
		}
	}
	batch := builder.Bytes()
	topic := kmsg.ProduceRequestTopic{Topic: "costs"}
	for p := range partitions {
		topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: p, Records: batch})
	}
	return &kmsg.ProduceRequest{Version: 12, Acks: -1, TimeoutMillis: 10_000, Topics: []kmsg.ProduceRequestTopic{topic}}
}

// fetch returns a request for up to 512 KiB from the start of the first partition.
func fetch() kmsg.Request {
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.PartitionMaxBytes = 512 << 10
	req := kmsg.NewPtrFetchRequest()
	req.Version = 12
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "costs", Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
	return req
}

// One record needs six network writes: the request, its response, and for each follower a response with the record and the
// next fetch, which acknowledges it. No message carries only the high watermark.
func TestEachRequestHasItsRecordedCosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMeter(t)
		expectRecorded(t, "a Produce of one record", m.measure(produce(t, 1, 1)))
		expectRecorded(t, "a Produce of 500 records", m.measure(produce(t, 1, 500)))
		expectRecorded(t, "a Fetch of 512 KiB", m.measure(fetch()))
		expectRecorded(t, "a Metadata request", m.measure(&kmsg.MetadataRequest{Version: 12}))
	})
}
