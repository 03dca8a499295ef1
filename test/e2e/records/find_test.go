package records

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/test/harness"
)

// site is a cluster with a client. Its first node is the only controller.
type site struct {
	*testing.T
	nodes  []*harness.Server
	client *kgo.Client
}

func start(t *testing.T, brokers int, settings ...string) *site {
	t.Parallel()
	c := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: brokers, Combined: 1, Timeout: time.Minute,
		Settings: append(settings, "cluster.id=records", "transaction.state.log.num.partitions=1"),
	})
	c.Run(t)
	s := &site{T: t, nodes: c.Brokers}
	s.client = s.connect()
	return s
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.nodes[0].Addr), kgo.UnknownTopicRetries(-1),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(10*time.Millisecond),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(100_000))...)
	s.must(err)
	s.Cleanup(client.Close)
	return client
}

// stele runs a command, checks its exit status and that it prints the texts, and returns its standard output.
func (s *site) stele(status int, line string, texts ...string) string {
	s.Helper()
	cmd := exec.CommandContext(s.Context(), harness.MustBinary(s), append(strings.Fields(line), "-b", s.nodes[0].Addr)...)
	var notes strings.Builder
	cmd.Stderr = &notes
	out, _ := cmd.Output()
	if got := cmd.ProcessState.ExitCode(); got != status {
		s.Fatalf("stele %s: got status %d, want %d:\n%s%s", line, got, status, out, &notes)
	}
	harness.Contains(s.T, string(out)+notes.String(), texts...)
	return string(out)
}

func (s *site) write(records ...*kgo.Record) {
	s.Helper()
	s.must(s.client.ProduceSync(s.Context(), records...).FirstErr())
}

// newRecord returns a record without a key. headers alternates names and values.
func newRecord(topic string, partition int, value string, headers ...string) *kgo.Record {
	r := &kgo.Record{Topic: topic, Partition: int32(partition), Value: []byte(value)}
	for pair := range slices.Chunk(headers, 2) {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: pair[0], Value: []byte(pair[1])})
	}
	return r
}

// fill writes count records of 1 kB to each partition.
func (s *site) fill(topic string, partitions, count int) {
	var records []*kgo.Record
	for i := range partitions * count {
		records = append(records, newRecord(topic, i%partitions, fmt.Sprintf("%01000d", i)))
	}
	s.write(records...)
}

func (s *site) deleteBelow(topic string, offset int64) {
	deleted, err := kadm.NewClient(s.client).DeleteRecords(s.Context(),
		kadm.Offsets{topic: {0: {Topic: topic, At: offset}}})
	s.must(err)
	s.must(deleted.Error())
}

// sortedWords returns the words of a text in alphabetical order.
func sortedWords(text string) string {
	return strings.Join(slices.Sorted(strings.FieldsSeq(text)), " ")
}

func TestFindSelectsByEachCondition(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders --partitions 2")
	// The clock of the producer of k4 was late.
	for i, minutesAgo := range []time.Duration{50, 40, 30, 20, 90, 10, 5, 1} {
		r := newRecord("orders", i%2, fmt.Sprintf(`{"n":%d,"name":"Item%d"}`, i, i), fmt.Sprint("h", i%3), fmt.Sprint(i))
		r.Key, r.Timestamp = fmt.Append(nil, "k", i), time.Now().Add(-minutesAgo*time.Minute)
		s.write(r)
	}
	for flags, want := range map[string]string{
		"--key k3": "k3", "--key k": "", "--header h0": "k0 k3 k6", "--header h0=3": "k3", "--text ITEM5": "k5",
		"--where .n>5": "k6 k7", "--partition 1 --from 1 --until 3": "k3 k5", "--from -35m --until -7m": "k2 k3 k5",
		"--until -45m": "k0 k4", "--from 2100-01-01": "", "--last 2 --header h0": "k3 k6", "-p 0 --count 2": "k0 k2",
	} {
		if got := sortedWords(s.stele(0, "find orders --format %k "+flags)); got != want {
			t.Errorf("%s: got the keys %q, want %q", flags, got, want)
		}
	}
	s.stele(0, "find orders --format %k --last 3", "k5\nk6\nk7\n", "Found 3 records in orders")
	s.stele(0, "find orders --key k3 --output json", `"offset":1`, `"found":1,"complete":true`, `"read":8`)
	s.stele(0, "find orders --count 1 --output json", `"complete":false,"stoppedAtCount":true`)
	s.stele(1, "find orders --partition 2", "only 0 to 1")
	s.stele(2, "find orders --key=", "has no effect")
	s.stele(2, "find orders --where .n=5", "compare with ==")
	s.stele(2, "find orders --from 5 --until 5", "is empty")

	s.write(newRecord("orders", 0, "not JSON"), newRecord("orders", 0, `{"n":"text"}`))
	s.stele(1, "find orders --where .n+1==3", "Found 1 record in orders, of 10 searched",
		"1 record could not be decoded, such as offset 4 of partition 0", "the expression failed on 1 record")
	s.stele(1, "find orders --where .n==2 --output json", `"complete":false`, `"undecoded":{"count":1`)
}

func TestConditionsApplyToDecodedRecordsAndARegistryThatIsDownIsReported(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders copy registered")
	schema := filepath.Join(t.TempDir(), "order.avsc")
	s.must(os.WriteFile(schema, []byte(`{"type":"record","name":"Order","fields":[{"name":"id","type":"int"}]}`), 0o644))
	s.write(newRecord("orders", 0, "\x02"), newRecord("orders", 0, "\x54")) // the IDs 1 and 42
	s.stele(0, "find orders --where .id==42 --value-schema "+schema, `{"id":42}`, "Found 1 record")
	s.stele(0, "redrive orders --to copy --yes --text 42 --value-schema "+schema, "Sent 1 record")
	s.expectValues("copy", "\x54")

	s.write(newRecord("registered", 0, "\x00\x00\x00\x00\x01\x54"))
	s.stele(1, "find registered --where .id==42", "no schema registry is in use")
	s.stele(1, "find registered --text 42", "1 record could not be decoded", "no schema registry is in use")
	s.stele(1, "find registered --text 42 --schema-registry http://"+harness.FreeAddr(t), "1 record could not be decoded")
}

func TestAbortedAndOpenTransactionsAreLeftOutAndCounted(t *testing.T) {
	s := start(t, 1, "transaction.state.log.replication.factor=1", "transaction.state.log.min.isr=1")
	s.stele(0, "topic create orders copy --partitions 1")
	producer := s.connect(kgo.TransactionalID("shop"))
	for _, value := range []string{"aborted", "committed", "open"} {
		s.must(producer.BeginTransaction())
		s.must(producer.ProduceSync(t.Context(), newRecord("orders", 0, value)).FirstErr())
		if value != "open" {
			s.must(producer.EndTransaction(t.Context(), value == "committed"))
		}
	}
	s.stele(0, "find orders", "committed\nFound 1 record", "1 record of aborted", "1 record of transactions that are still open")
	s.stele(0, "find orders --isolation read_uncommitted", "Found 3 records")
	s.stele(0, "redrive orders --to copy --yes", "Sent 1 record", "still open")
	s.must(producer.EndTransaction(t.Context(), kgo.TryCommit))
	harness.Until(t, "the commit marker", func() bool { return strings.Contains(s.stele(0, "find orders"), "open") })
	s.stele(0, "redrive orders --to copy --yes", "Sent 1 record")
	s.expectValues("copy", "committed open")
}

// findAll searches a topic, calls disturb at the first match, and returns the offsets that were found.
func (s *site) findAll(name string, timeout time.Duration, disturb func()) (map[int32][]int64, search.Report) {
	retrier := &admin.Retrier{Client: s.connect(), Timeout: timeout}
	topic, err := admin.DescribeTopicState(s.Context(), retrier.Client, name)
	s.must(err)
	all, err := search.New(search.Selection{}, search.Options{})
	s.must(err)
	found := map[int32][]int64{}
	s.must(all.Find(s.Context(), retrier, topic, func(records []*records.ScannedRecord) error {
		if len(found) == 0 {
			disturb()
		}
		for _, r := range records {
			found[r.Partition] = append(found[r.Partition], r.Offset)
		}
		return nil
	}))
	return found, all.Report()
}

func TestFindOutlastsALeaderAndNamesWhatItCouldNotRead(t *testing.T) {
	s := start(t, 3, "broker.session.timeout.ms=3000", "broker.heartbeat.interval.ms=300")
	s.stele(0, "topic create orders --partitions 3 --replication-factor 3")
	s.stele(0, "topic create single --partitions 60 --replication-factor 1")
	const count = 15_000 // more than the workers can fetch ahead
	s.fill("orders", 3, count)
	s.fill("single", 60, 1)
	found, report := s.findAll("orders", time.Minute, s.nodes[2].Kill)
	for p := range int32(3) {
		if got := found[p]; len(got) != count || !slices.IsSorted(got) || len(slices.Compact(got)) != count {
			t.Errorf("partition %d: got %d records, want each of %d once and in order: %+v", p, len(got), count, report)
		}
	}

	found, report = s.findAll("single", time.Second, func() {})
	if len(found) != 40 || len(report.Unread) != 1 ||
		!strings.Contains(report.Unread[0], "nothing was read of partitions") {
		t.Errorf("got records of %d partitions and %q, want 40, and one line for the others", len(found), report.Unread)
	}

	found, report = s.findAll("orders", time.Minute, func() { s.deleteBelow("orders", count-1) })
	if !slices.Contains(found[0], count-1) || !strings.Contains(fmt.Sprint(report.Unread), "have been deleted") {
		t.Errorf("got %q, want the search to name the deleted records and continue after them", report.Unread)
	}
}
