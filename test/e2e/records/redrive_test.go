package records

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/redrive"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/test/harness"
)

// read returns all records of a topic without gaps, as a read_uncommitted consumer gets them.
func (s *site) read(topic string) (records []*kgo.Record) {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	ends, err := admin.ListOffsets(ctx, kadm.NewClient(s.client).ListEndOffsets, topic)
	s.must(errors.Join(err, ends.Error()))
	total := 0
	ends.Each(func(o kadm.ListedOffset) { total += int(o.Offset) })
	consumer := s.connect(kgo.ConsumeTopics(topic), kgo.FetchMaxWait(20*time.Millisecond))
	defer consumer.Close()
	for len(records) < total {
		records = append(records, consumer.PollFetches(ctx).Records()...)
		s.must(ctx.Err())
	}
	return records
}

func (s *site) expectValues(topic, want string) {
	s.Helper()
	got := ""
	for _, r := range s.read(topic) {
		got += " " + string(r.Value)
	}
	if sortedWords(got) != want {
		s.Fatalf("%s has the values %q, want %q", topic, sortedWords(got), want)
	}
}

// deadLetter returns a record as Kafka Connect writes it to partition 0 of the topic origin+"-dlt".
func deadLetter(origin string, partition int, value string) *kgo.Record {
	return newRecord(origin+"-dlt", 0, value,
		"__connect.errors.topic", origin, "__connect.errors.partition", fmt.Sprint(partition))
}

func TestDeadLettersReturnIntactToThePartitionThatTheirHeadersName(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders orders-dlt --partitions 4")
	letters := []*kgo.Record{ // by original partition
		deadLetter("orders", 0, "\x00\xff"),
		newRecord("orders-dlt", 0, "",
			"kafka_dlt-original-topic", "upstream", "kafka_dlt-original-partition", "\x00\x00\x00\x00",
			"kafka_dlt-original-topic", "orders", "kafka_dlt-original-partition", "\x00\x00\x00\x01"),
		newRecord("orders-dlt", 1, "retried",
			"kafka_original-topic", "orders", "kafka_original-partition", "\x00\x00\x00\x02",
			"kafka_original-topic", "orders-retry", "kafka_original-partition", "\x00\x00\x00\x00"),
		newRecord("orders-dlt", 2, "", "kafka_dlt-original-topic", "upstream", "__connect.errors.topic", "orders",
			"__connect.errors.partition", "3"),
	}
	letters[0].Key = []byte{}
	letters[3].Key, letters[3].Value = []byte("\xfe"), nil
	letters[3].Headers = append(letters[3].Headers, kgo.RecordHeader{Key: "null"})
	s.write(letters...)
	s.stele(2, "redrive orders-dlt", "Would send 4 records from orders-dlt to orders.", "pass --yes")
	s.stele(1, "topic describe stele-redrive-orders-dlt-journal")
	s.stele(0, "redrive orders-dlt --yes --output json", `"records": 4`, `"finished": true`)
	returned := s.read("orders")
	for _, r := range returned {
		want := letters[r.Partition]
		if len(returned) != 4 ||
			!reflect.DeepEqual([]any{r.Key, r.Value, r.Headers}, []any{want.Key, want.Value, want.Headers}) {
			t.Errorf("got %d records with %+v, want 4 with %+v", len(returned), r, want)
		}
	}
	s.stele(1, "redrive orders --yes", "Sent no records", "already in its original topic")

	s.write(newRecord("orders-dlt", 0, "a"), newRecord("orders-dlt", 1, "b", "__connect.errors.topic", "later"))
	s.stele(1, "redrive orders-dlt --yes -p 0", "no header names its original topic")
	s.stele(1, "redrive orders-dlt --yes -p 1", `topic "later" does not exist`)
	s.stele(0, "topic create later")
	s.stele(0, "redrive orders-dlt --yes -p 1", "Sent 1 record from orders-dlt to later.")
}

func TestTheDeadLetterOfAShareGroupIsReplacedByItsOriginal(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create jobs dlq.jobs --partitions 1")
	for offset, copied := range [][]byte{nil, []byte("job1"), nil, []byte("job3"), nil} {
		s.write(newRecord("jobs", 0, fmt.Sprint("job", offset), "trace", "7"))
		letter := newRecord("dlq.jobs", 0, "", "__dlq.errors.topic", "jobs", "__dlq.errors.partition", "0",
			"__dlq.errors.offset", fmt.Sprint(offset))
		letter.Value = copied
		if offset == 4 {
			letter.Timestamp = time.Now().Add(-time.Hour) // as if it came from an earlier topic of this name
		}
		s.write(letter)
	}
	s.deleteBelow("jobs", 2)
	s.stele(1, "redrive dlq.jobs --yes", "Sent 3 records", "The original of 1 record is gone", "2 records cannot be sent")
	s.stele(0, "find jobs --from 5 --format %v:%h", "job1:__dlq", "job2:trace=7\njob3:trace=7\nFound 3")
}

func TestTheDeadLetterOfAnAbortedRecordIsNotSent(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create jobs dlq.jobs --partitions 1")
	producer := s.connect(kgo.TransactionalID("shop"))
	s.must(producer.BeginTransaction())
	s.must(producer.ProduceSync(t.Context(), newRecord("jobs", 0, "withdrawn")).FirstErr())
	s.must(producer.EndTransaction(t.Context(), kgo.TryAbort))
	s.write(newRecord("dlq.jobs", 0, "withdrawn",
		"__dlq.errors.topic", "jobs", "__dlq.errors.partition", "0", "__dlq.errors.offset", "0"))
	s.stele(1, "redrive dlq.jobs --yes", "Sent no records", "a transaction that was aborted")
}

func TestAForgedJournalCannotCopyRecordsToATopicThatTheUserHasNotNamed(t *testing.T) {
	s := start(t, 1)
	const journal = "stele-redrive-orders-dlt-journal"
	s.stele(0, "topic create orders orders-dlt leak "+journal+" --partitions 1")
	s.write(deadLetter("orders", 0, "secret"), newRecord("orders-dlt", 0, "{}", "__connect.errors.topic", journal))
	source, err := admin.DescribeTopicState(t.Context(), s.client, "orders-dlt")
	s.must(err)
	leak, err := admin.DescribeTopicState(t.Context(), s.client, "leak")
	s.must(err)
	claim := fmt.Sprintf(`{"kind":"claim","run":900,"topicId":%q}`, source.ID)
	round := fmt.Sprintf(`{"kind":"round","run":900,"round":{"namedTarget":true,"producerId":900,"epoch":1,`+
		`"batches":[{"topic":"leak","topicId":%q,"offsets":[0]}]}}`, leak.ID)
	s.write(newRecord(journal, 0, claim), newRecord(journal, 0, round))

	const complete = "redrive orders-dlt --to leak --until 0"
	s.stele(1, "redrive orders-dlt --dry-run", complete)
	s.stele(1, "redrive orders-dlt --yes", complete)
	s.expectValues("leak", "")
	s.stele(0, complete+" --yes", "Sent 1 record from orders-dlt to leak.")
	s.stele(1, "redrive orders-dlt --yes", "Sent 1 record from orders-dlt to orders.", "is the journal of a redrive")
}

func TestALaterRedriveSendsOnlyWhatNoEarlierSelectionHasSent(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders orders-dlt copy --partitions 1")
	s.write(deadLetter("orders", 0, "v1"), deadLetter("orders", 0, "v2"), deadLetter("orders", 0, "v3"))
	s.stele(0, "redrive orders-dlt --yes --text v2", "Sent 1 record")
	s.stele(0, "redrive orders-dlt --yes", "Sent 2 records", "Left out 1 record that an earlier run has sent")
	s.stele(0, "redrive orders-dlt", "Would send no records")
	s.stele(0, "redrive orders-dlt --yes --last 1 --again", "Sent 1 record")
	s.expectValues("orders", "v1 v2 v3 v3")
	s.stele(0, "redrive orders-dlt --yes --to copy", "Sent 3 records")

	s.stele(0, "topic delete orders-dlt --yes")
	s.stele(0, "topic create orders-dlt --partitions 1")
	s.client = s.connect()
	s.write(deadLetter("orders", 0, "v4"))
	s.stele(0, "redrive orders-dlt --yes", "Sent 1 record")
	s.deleteBelow("stele-redrive-orders-dlt-journal", 1)
	s.stele(1, "redrive orders-dlt --yes", "it is unknown which records were sent before")
}

func TestARejectedRecordIsSentOnceItsTopicAcceptsIt(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders-dlt")
	s.stele(0, "topic create orders --partitions 2 --config max.message.bytes=1000")
	large := strings.Repeat("x", 2000)
	s.write(deadLetter("orders", 0, "a"), deadLetter("orders", 1, large), deadLetter("orders", 1, "b"))
	s.stele(1, "redrive orders-dlt --yes", "Sent 2 records", "1 record cannot be sent, such as offset 1 of partition 0",
		"MESSAGE_TOO_LARGE")
	s.stele(0, "config set --topic orders max.message.bytes=9000")
	s.stele(0, "redrive orders-dlt --yes", "Sent 1 record", "Left out 2 records")
	s.expectValues("orders", "a b "+large)
}

func runRedrive(
	ctx context.Context, client *kgo.Client, request redrive.Request, o redrive.Options,
) (redrive.Report, error) {
	planned, err := redrive.Plan(ctx, client, request, o)
	if err != nil {
		return redrive.Report{}, err
	}
	return planned.Run(ctx)
}

// watchedConn calls beforeProduce before it sends a Produce request.
type watchedConn struct {
	net.Conn
	beforeProduce func()
}

func (c watchedConn) Write(request []byte) (int, error) {
	if kmsg.Key(binary.BigEndian.Uint16(request[4:])) == kmsg.Produce {
		c.beforeProduce()
	}
	return c.Conn.Write(request)
}

// The Produce requests of the job of freezeRedrive: claim, begin, twice a round with two batches and its settlement, end.
const firstSettlement, requestsOfJob = 6, 11

// freezeRedrive starts to return the values a to d to a new topic, and freezes the run before its nth Produce request.
// To the cluster, the run has been killed. thaw sends that request after all, and returns the error of the run.
func (s *site) freezeRedrive(topic string, nth int32) (thaw func() error) {
	s.stele(0, fmt.Sprintf("topic create %s %[1]s-dlt --partitions 2", topic))
	for i, value := range []string{"a", "b", "c", "d"} {
		letter := deadLetter(topic, i%2, value)
		letter.Partition = int32(i / 2)
		s.write(letter)
	}
	var requests atomic.Int32
	frozen, result := make(chan struct{}), make(chan error, 1)
	thawed, release := context.WithCancel(s.Context())
	s.Cleanup(release)
	client := s.connect(kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return watchedConn{conn, func() {
			if requests.Add(1) == nth {
				close(frozen)
				<-thawed.Done()
			}
		}}, err
	}))
	go func() {
		_, err := runRedrive(s.Context(), client, redrive.Request{Topic: topic + "-dlt"}, redrive.Options{})
		result <- err
	}()
	select {
	case <-frozen:
	case err := <-result:
		s.Fatalf("the run ended with %v after %d Produce requests, want at least %d", err, requests.Load(), nth)
	}
	return func() error {
		release()
		return <-result
	}
}

func TestEachRecordArrivesOnceWhereverARunStopsAndEvenIfItWakesUp(t *testing.T) {
	s := start(t, 1)
	for nth := int32(1); nth <= requestsOfJob; nth++ {
		topic := fmt.Sprint("stopped-at-", nth)
		thaw := s.freezeRedrive(topic, nth)
		s.stele(0, "redrive --yes "+topic+"-dlt")
		s.expectValues(topic, "a b c d")
		// A run that was frozen before its claim takes over, and finds nothing left to send.
		if err := thaw(); err != nil && !errors.Is(err, redrive.ErrTakenOver) {
			t.Errorf("%s: the first run ended with %v, want it to be taken over", topic, err)
		}
		s.stele(0, "redrive --yes "+topic+"-dlt", "Sent no records")
		s.expectValues(topic, "a b c d")
	}
}

func TestAResumeEndsAtTheSameOffsetsAndRepeatsNothingAfterTheProducerHasExpired(t *testing.T) {
	s := start(t, 1, "producer.id.expiration.ms=500", "producer.id.expiration.check.interval.ms=100")
	thaw := s.freezeRedrive("orders", firstSettlement)
	s.write(deadLetter("orders", 0, "new"))
	harness.Until(t, "the expiry of the producer", func() bool {
		described, err := transactions.DescribeProducers(t.Context(), s.client, "orders", nil, false)
		return err == nil && len(described.Producers) == 0
	})
	s.stele(0, "redrive orders-dlt --dry-run", "that an interrupted run was writing")
	s.stele(0, "redrive orders-dlt --yes", "continues an unfinished redrive")
	s.expectValues("orders", "a b c d")
	if err := thaw(); !errors.Is(err, redrive.ErrTakenOver) {
		t.Errorf("the first run ended with %v, want it to be taken over", err)
	}
	s.stele(0, "redrive orders-dlt --yes", "Sent 1 record", "Left out 4 records")
}

func TestARedriveKeepsItsRateAndTheOrderThroughAnInterruptAndABrokerCrash(t *testing.T) {
	s := start(t, 3, "broker.session.timeout.ms=3000", "broker.heartbeat.interval.ms=300")
	s.stele(0, "topic create orders copy --partitions 3 --replication-factor 3")
	s.fill("orders", 3, 2000)
	request := redrive.Request{Topic: "orders", To: "copy"}
	const rate = 50
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	began := time.Now()
	first, err := runRedrive(ctx, s.connect(), request, redrive.Options{Rate: rate, Progress: func(sent int) {
		if sent > rate {
			interrupt()
		}
	}})
	if took := time.Since(began); !errors.Is(err, context.Canceled) || first.Finished || took < 800*time.Millisecond {
		t.Fatalf("got %+v and %v after %v, want an interruption after about a second", first, err, took)
	}
	kill := sync.OnceFunc(s.nodes[2].Kill)
	second, err := runRedrive(t.Context(), s.connect(), request, redrive.Options{Progress: func(int) { kill() }})
	s.must(err)
	copied := s.read("copy")
	if first.Records+second.Records != 6000 || len(copied) != 6000 {
		t.Fatalf("the runs report %d and %d records, and %d arrived; want 6000", first.Records, second.Records, len(copied))
	}
	for _, r := range copied {
		if want := 3*r.Offset + int64(r.Partition); string(r.Value) != fmt.Sprintf("%01000d", want) {
			t.Fatalf("want record %d at offset %d of partition %d", want, r.Offset, r.Partition)
		}
	}
}

func TestADeniedRedriveNamesTheACLThatItNeeds(t *testing.T) {
	s := start(t, 1, "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"allow.everyone.if.no.acl.found=true")
	s.stele(0, "topic create orders orders-dlt")
	s.write(deadLetter("orders", 0, "a"))
	const allow = "acl add --allow-principal User:ANONYMOUS --topic "
	s.stele(0, allow+"orders --topic orders-dlt --topic stele-redrive-orders-dlt-journal --operation describe")
	s.stele(1, "redrive orders-dlt --yes", "needs READ on topic orders-dlt")
	s.stele(0, allow+"orders-dlt --operation read")
	s.stele(1, "redrive orders-dlt --yes", "needs CREATE, READ and WRITE on topic stele-redrive-orders-dlt-journal")
	s.stele(0, allow+"stele-redrive-orders-dlt-journal --operation create --operation read --operation write")
	s.stele(1, "redrive orders-dlt --yes", "needs WRITE on topic orders")
	s.stele(0, allow+"orders --operation write")
	s.stele(0, "redrive orders-dlt --yes", "Sent 1 record")
}
