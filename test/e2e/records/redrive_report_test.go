package records

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/redrive"
	"github.com/stelelog/stele/test/harness"
)

// shareLetter returns a dead letter without a copy, as Kafka writes it for an offset of jobs-0.
func shareLetter(group string, offset int) *kgo.Record {
	letter := newRecord("dlq.jobs", 0, "", "__dlq.errors.topic", "jobs", "__dlq.errors.partition", "0",
		"__dlq.errors.offset", fmt.Sprint(offset), "__dlq.errors.group", group)
	letter.Value = nil
	return letter
}

func withKey(key string, r *kgo.Record) *kgo.Record {
	r.Key = []byte(key)
	return r
}

// redrive checks that both the preview and the run of a redrive print the texts.
func (s *site) redrive(status int, arguments string, texts ...string) {
	s.Helper()
	s.stele(status, "redrive --dry-run "+arguments, texts...)
	s.stele(status, "redrive --yes "+arguments, texts...)
}

// interruptRedrive runs a redrive until it has sent a number of records.
func (s *site) interruptRedrive(request redrive.Request, records int) redrive.Report {
	s.Helper()
	ctx, interrupt := context.WithCancel(s.Context())
	defer interrupt()
	const rate = 9 // low enough for one record per round
	report, err := runRedrive(ctx, s.connect(), request, redrive.Options{Rate: rate, Progress: func(sent int) {
		if sent == records {
			interrupt()
		}
	}})
	if !errors.Is(err, context.Canceled) || report.Records != records {
		s.Fatalf("got %+v and %v, want an interruption after %d records", report, err, records)
	}
	return report
}

func TestARecordIsSentOnceToATopicWhetherItsHeaderOrTheUserNamesTheTopic(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create mix mix-dlt jobs dlq.jobs --partitions 1")
	s.write(deadLetter("mix", 0, "a"), deadLetter("mix", 0, "b"), newRecord("mix-dlt", 0, "c"))
	s.redrive(1, "mix-dlt", "2 records from", "--to")
	s.redrive(0, "mix-dlt --to mix", "1 record from", "Left out 2 records")
	s.expectValues("mix", "a b c")

	s.write(newRecord("jobs", 0, "job"), shareLetter("workers", 0))
	s.redrive(0, "dlq.jobs --to jobs", "1 record from")
	s.redrive(0, "dlq.jobs", "no records from")
	s.expectValues("jobs", "job job")
}

func TestADeadLetterWithoutACopyDoesNotReturnARecordOfANewTopicOfTheSameName(t *testing.T) {
	s := start(t, 1, "offsets.topic.num.partitions=1", "share.coordinator.state.topic.num.partitions=1")
	s.stele(0, "topic create jobs --partitions 1")
	s.stele(0, "topic create dlq.jobs --partitions 1 --config errors.deadletterqueue.group.enable=true")
	s.stele(0, "config set --group workers errors.deadletterqueue.topic.name=dlq.jobs share.auto.offset.reset=earliest")
	s.write(newRecord("jobs", 0, "bad"))
	worker := s.connect(kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"), kgo.FetchMaxWait(20*time.Millisecond))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	fetched := worker.PollFetches(ctx)
	s.must(fetched.Err())
	fetched.EachRecord(func(r *kgo.Record) { r.Ack(kgo.AckReject) })
	s.must(worker.FlushAcks(ctx))
	worker.Close()
	harness.Until(t, "the dead letter", func() bool { return len(s.read("dlq.jobs")) == 1 })
	s.stele(0, "redrive dlq.jobs --dry-run --output json", `"records": 1`, `"unverified": 0`)

	s.stele(0, "topic delete jobs --yes")
	s.stele(0, "topic create jobs --partitions 1")
	s.client = s.connect()
	unrelated := newRecord("jobs", 0, "unrelated")
	unrelated.Timestamp = time.Now().Add(-time.Hour)
	s.write(unrelated)
	s.redrive(1, "dlq.jobs", "no records from", "topic jobs was deleted and created again")
	s.expectValues("jobs", "unrelated")
}

func TestARedriveSaysWhatItCannotKnowOfAShareGroupsDeadLetter(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create jobs dlq.jobs --partitions 1")
	s.write(withKey("a", newRecord("jobs", 0, "first")), newRecord("jobs", 0, "second"), shareLetter("workers", 0))
	s.redrive(0, "dlq.jobs --key a", "no records from", "1 dead letter without a copy", "__dlq.errors.offset")
	s.redrive(0, "dlq.jobs --header __dlq.errors.offset=0", "The original of 1 record cannot be verified")

	edited := shareLetter("workers", 1)
	edited.Value = []byte("repaired")
	s.write(edited)
	s.stele(0, "redrive dlq.jobs --dry-run --output json", `"withoutOriginalHeaders": 0`)
	s.redrive(0, "dlq.jobs", "For 1 record, the original offset has another key or value")
	s.expectValues("jobs", "first first repaired second")
}

func TestDeadLettersOfTheSameOriginalAreCountedWithinAndAcrossRuns(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create jobs dlq.jobs --partitions 1")
	s.write(newRecord("jobs", 0, "a"), newRecord("jobs", 0, "b"))
	s.write(shareLetter("billing", 0), shareLetter("shipping", 0), shareLetter("shipping", 1))
	s.redrive(0, "dlq.jobs", "3 records from", "1 record with the same original")
	s.write(newRecord("dlq.jobs", 0, "b", "kafka_dlt-original-topic", "jobs",
		"kafka_dlt-original-partition", "\x00\x00\x00\x00", "kafka_dlt-original-offset", "\x00\x00\x00\x00\x00\x00\x00\x01"))
	s.redrive(0, "dlq.jobs --from 3", "1 record with the same original")
	s.redrive(0, "dlq.jobs --again", "4 records from", "2 records with the same original")
}

// writeLettersOfACompactedTopic writes the dead letters a to e of shop.prices. Only c, at offset 2, has no key.
func (s *site) writeLettersOfACompactedTopic() {
	s.stele(0, "topic create shop.prices-dlt --partitions 1")
	s.stele(0, "topic create shop.prices --partitions 1 --config cleanup.policy=compact")
	var letters []*kgo.Record
	for _, value := range []string{"a", "b", "c", "d", "e"} {
		letters = append(letters, withKey(value, deadLetter("shop.prices", 0, value)))
	}
	letters[2].Key = nil
	s.write(letters...)
}

func TestARedriveWarnsOfACompactedTargetAndLeavesOutRecordsWithoutAKey(t *testing.T) {
	s := start(t, 1)
	s.writeLettersOfACompactedTopic()
	s.redrive(1, "shop.prices-dlt", "4 records from", "Topic shop.prices is compacted",
		"offset 2 of partition 0: it has no key")
	s.expectValues("shop.prices", "a b d e")
}

func TestTheGoodRecordsOfARejectedBatchArriveInOrder(t *testing.T) {
	s := start(t, 1, "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"allow.everyone.if.no.acl.found=true")
	s.writeLettersOfACompactedTopic()
	// Without DESCRIBE_CONFIGS, only the broker's rejection reveals that the topic needs keys.
	s.stele(0, "acl add --allow-principal User:ANONYMOUS --topic shop.prices --operation read --operation write")
	s.stele(0, "redrive shop.prices-dlt --dry-run", "The settings of topic shop.prices could not be read")
	s.stele(1, "redrive shop.prices-dlt --yes", "Sent 4 records", "1 record cannot be sent, such as offset 2 of")
	s.stele(1, "redrive shop.prices-dlt --yes", "Sent no records", "Left out 4 records")
	s.stele(0, "find shop.prices --format %v", "a\nb\nd\ne\nFound 4")
}

func TestARedriveSaysThatItAbandonsAnUnfinishedJob(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders copy other --partitions 1")
	s.fill("orders", 1, 5)
	s.interruptRedrive(redrive.Request{Topic: "orders", To: "copy", Again: true}, 2)
	for _, mode := range []string{"--dry-run", "--yes"} {
		if out := s.stele(0, "redrive orders --to other --key none "+mode); strings.Contains(out, "abandons") {
			t.Errorf("%s: got %q, want a redrive of no records to leave the job alone", mode, out)
		}
	}
	s.redrive(0, "orders --to other", "abandons an unfinished redrive", "has sent 2 records", "starts over")
}

func TestAnInterruptedRunReportsAllThatEarlierRunsHaveSent(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders copy --partitions 3")
	s.fill("orders", 3, 5)
	request := redrive.Request{Topic: "orders", To: "copy"}
	s.interruptRedrive(request, 2)
	s.interruptRedrive(request, 2)
	notes := strings.Join(s.interruptRedrive(request, 1).Notes(), " ")
	if !strings.Contains(notes, "earlier runs have sent 4 records") || strings.Contains(notes, "Left out") {
		t.Errorf("got %q, want the 4 records of the earlier runs, and no partial count", notes)
	}
}
