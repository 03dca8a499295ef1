//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The consumer's leader epoch cases run on three Stele brokers and on three Kafka brokers.

func TestConsumerEpochsOnStele(t *testing.T) { consumerEpochs(t, false) }
func TestConsumerEpochsOnKafka(t *testing.T) { consumerEpochs(t, true) }

// skews are offsets of the broker's clock from the client's. They are applied to record timestamps, the only place
// where a consumer sees that clock.
var skews = []time.Duration{-45 * time.Minute, 45 * time.Minute}

// assigned is a consumer of partition 0 of a topic, which commits in a group of the same name.
type assigned struct {
	*consumer.Consumer
	at     consumer.TopicPartition
	resets []consumer.ResetEvent // since the last read
}

func (s *stage) assign(topic string, policy consumer.ResetPolicy, with ...func(*consumer.Options)) *assigned {
	a := &assigned{at: consumer.TopicPartition{Topic: topic}}
	o := consumer.Options{BootstrapServers: strings.Split(s.bootstrap, ","), GroupID: topic, Reset: policy,
		DisableAutoCommit: true,
		Logger:            slog.New(slog.DiscardHandler),
		OnReset:           func(e consumer.ResetEvent) { a.resets = append(a.resets, e) }}
	for _, change := range with {
		change(&o)
	}
	var err error
	a.Consumer, err = consumer.New(o)
	s.must(err)
	s.t.Cleanup(func() { s.must(a.Close(s.timeoutContext())) })
	s.must(a.Assign(a.at))
	return a
}

// readTo reads up to an offset, and returns the first record and the events on the way.
func (s *stage) readTo(a *assigned, offset int64) (first *consumer.Record, resets []consumer.ResetEvent) {
	s.t.Helper()
	for r, err := range a.Records(s.timeoutContext()) {
		s.must(err)
		if first == nil {
			first = r.Clone()
		}
		if r.Offset >= offset {
			resets, a.resets = a.resets, nil
			return first, resets
		}
	}
	s.t.Fatalf("%v was not read up to %d; events: %v", a.at, offset, a.resets)
	return nil, nil
}

// firstRecordFrom returns the offset of the first record at or after an offset. On Stele, that skips the gap of an election.
func (s *stage) firstRecordFrom(topic string, offset int64) int64 {
	s.t.Helper()
	client := s.connect(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(offset)}}))
	defer client.Close()
	fetches := client.PollRecords(s.timeoutContext(), 1)
	s.must(fetches.Err())
	return fetches.Records()[0].Offset
}

// hasGaps reports whether the nodes are Stele's, whose logs never use the offset of a lost record again.
func (s *stage) hasGaps() bool {
	_, isStele := s.nodes[0].(*stele)
	return isStele
}

// expectResume checks that the consumer resumes with the first record from offset on, after one reset event with the given
// cause, or none if cause is "".
func (s *stage) expectResume(
	a *assigned, offset int64, cause consumer.Cause,
) (*consumer.Record, []consumer.ResetEvent) {
	s.t.Helper()
	r, resets := s.readTo(a, 0)
	if s.hasGaps() && r.Offset >= extension.MinGap {
		offset = s.firstRecordFrom(a.at.Topic, offset)
	}
	if r.Offset != offset || len(resets) != min(1, len(cause)) || (cause != "" && resets[0].Cause != cause) {
		s.t.Fatalf("went on at %d after %v, not at %d after %q", r.Offset, resets, offset, cause)
	}
	return r, resets
}

// run is a subtest on the same cluster.
func (s *stage) run(name string, skew time.Duration, test func(s *stage)) {
	s.t.Run(name, func(t *testing.T) {
		sub := *s
		sub.t, sub.skew = t, skew
		test(&sub)
	})
}

// fork describes a diverging log. After a common prefix, node 1 writes records that are not consumed. Node 2 is elected
// uncleanly and writes records that are consumed and committed. Node 1 is then elected uncleanly and writes 300 more.
type fork struct {
	name               string
	both, unread, lost int
	policy             consumer.ResetPolicy
	check              func(s *stage, running *assigned)
}

var forks = []fork{
	{"E092_a_position_that_is_still_right_stays", 1000, 0, 0, consumer.ResetLatest, func(s *stage, a *assigned) {
		s.expectResume(a, 1000, "")
	}},
	{"E093_goes_on_where_the_log_was_cut", 900, 0, 100, consumer.ResetLatest, func(s *stage, a *assigned) {
		s.expectResume(a, 900, consumer.CauseTruncated)
	}},
	{"E093_is_an_error_without_a_policy", 900, 0, 100, consumer.ResetNone, func(s *stage, a *assigned) {
		var cut *consumer.LogTruncationError
		_, err := a.Poll(s.timeoutContext())
		s.must(unless(errors.As(err, &cut), err))
		s.must(a.SeekToNearest(a.at))
		r, _ := s.readTo(a, 0)
		s.must(unless(r.Offset == s.firstRecordFrom(a.at.Topic, 900), r))
	}},
	{"E095_moved_as_far_as_was_read_of_the_older_epoch", 650, 50, 350, consumer.ResetLatest,
		func(s *stage, a *assigned) {
			s.expectResume(a, 650, consumer.CauseTruncated)
			_, resets := s.expectResume(s.assign(a.at.Topic, consumer.ResetLatest), 700, consumer.CauseTruncated)
			s.must(unless(resets[0].AtMost, resets))
		}},
	{"E096_a_longer_stranger_is_found_out", 50, 70, 50, consumer.ResetLatest, func(s *stage, a *assigned) {
		s.expectResume(a, 50, consumer.CauseTruncated)
		if s.hasGaps() { // the commit is beyond all 120 records of the older epoch
			s.expectResume(s.assign(a.at.Topic, consumer.ResetLatest), 120, consumer.CauseTruncated)
			return
		}
		s.expectResume(s.assign(a.at.Topic, consumer.ResetLatest), 100, consumer.CauseHistoryDiffers)
	}},
	{"E096_an_epoch_looked_up_in_an_empty_reign_is_no_cut", 1000, 0, 0, consumer.ResetLatest,
		func(s *stage, a *assigned) {
			r, _ := s.expectResume(a, 1000, "")
			current, _ := r.LeaderEpoch.Get()
			s.commit(a.at.Topic, a.at.Topic, 1000, current-1)
			s.expectResume(s.assign(a.at.Topic, consumer.ResetLatest), 1000, "")
		}},
	{"E100_the_log_start_reaches_and_passes_an_old_epoch", 1000, 0, 0, consumer.ResetLatest,
		func(s *stage, a *assigned) {
			s.deleteBelow(a.at.Topic, 0, 1000)
			s.expectResume(s.assign(a.at.Topic, consumer.ResetEarliest), 1000, "")
			start := s.firstRecordFrom(a.at.Topic, 1000) + 200
			s.deleteBelow(a.at.Topic, 0, start)
			s.expectResume(s.assign(a.at.Topic, consumer.ResetEarliest), start, consumer.CauseBelowLogStart)
		}},
	{"E100_beyond_the_end_with_and_without_an_epoch", 500, 0, 500, consumer.ResetLatest, func(s *stage, a *assigned) {
		s.expectResume(s.assign(a.at.Topic, consumer.ResetEarliest), 500, consumer.CauseTruncated)
		s.commit(a.at.Topic, a.at.Topic, s.firstRecordFrom(a.at.Topic, 500)+500, -1)
		s.expectResume(s.assign(a.at.Topic, consumer.ResetEarliest), 0, consumer.CauseAboveLogEnd)
	}},
	{"a_bare_offset_gets_the_epoch_of_the_record_before", 90, 0, 0, consumer.ResetLatest, func(s *stage, a *assigned) {
		for _, offset := range []int64{89, s.firstRecordFrom(a.at.Topic, 90)} { // the last record of one epoch, and the first of another
			s.must(a.Seek(a.at, consumer.Position{Offset: offset}))
			r, _ := s.readTo(a, offset)
			other := s.assign(a.at.Topic, consumer.ResetNone)
			s.must(other.Seek(a.at, consumer.Position{Offset: offset + 1}))
			sought, err := other.Position(s.timeoutContext(), a.at)
			s.must(errors.Join(err, unless(sought == r.Next(), sought)))
			s.awaitOutput(fmt.Sprintf("group reset-offsets %s -t %[1]s --to %d --dry-run --output json", a.at.Topic, offset+1),
				fmt.Sprint(`"leaderEpoch": `, r.LeaderEpoch))
		}
	}},
	{"E103_one_event_and_then_the_new_epoch", 90, 0, 30, consumer.ResetEarliest, func(s *stage, a *assigned) {
		r, resets := s.expectResume(a, 90, consumer.CauseTruncated)
		from, _ := resets[0].From.Get()
		was, _ := from.Epoch.Get()
		is, _ := r.LeaderEpoch.Get()
		s.must(unless(from.Offset%extension.MinGap == 120 && is > was, resets))
		s.awaitOutput("group explain "+a.at.Topic, "the log differs from 90 on")
		s.awaitOutput("partition history "+a.at.Topic+" 0", "[0, 90)", fmt.Sprintf("[90, %d)", r.Offset+300))
	}},
	{"E104_the_current_epoch_in_a_commit_hides_the_cut", 900, 0, 100, consumer.ResetLatest,
		func(s *stage, a *assigned) {
			r, _ := s.expectResume(s.assign(a.at.Topic, consumer.ResetLatest), 900, consumer.CauseTruncated)
			current, _ := r.LeaderEpoch.Get()
			s.commit(a.at.Topic, a.at.Topic, 1000, current)
			s.expectResume(s.assign(a.at.Topic, consumer.ResetLatest), 1000, "")
		}},
}

// unforked are the cases that need no election. Each has a topic of 1000 records that are two hours old by the log's
// time.
var unforked = map[string]func(s *stage, topic string){
	"E100_below_the_log_start": func(s *stage, topic string) {
		s.commit(topic, topic, 1000, 0)
		s.write(topic, 0, 600)
		s.deleteBelow(topic, 0, 1500)
		s.expectResume(s.assign(topic, consumer.ResetEarliest), 1500, consumer.CauseBelowLogStart)
	},
	"E101_by_duration_goes_by_the_clients_clock": func(s *stage, topic string) {
		// negative skew makes 30 minutes look like over an hour
		want := map[bool]int64{true: 1000, false: 1001}[s.skew > 0]
		s.skew -= 30 * time.Minute
		s.write(topic, 0, 1)
		s.skew += 30 * time.Minute
		s.write(topic, 0, 1)
		s.expectResume(s.assign(topic, consumer.ResetByDuration(time.Hour)), want, consumer.CauseNoCommit)
	},
	"E102_a_new_topic_id_is_believed": func(s *stage, topic string) {
		a := s.assign(topic, consumer.ResetEarliest)
		s.readTo(a, 999)
		s.recreate(topic)
		s.write(topic, 0, 1100)
		s.expectResume(a, 0, consumer.CauseTopicRecreated)
	},
	"E105_a_commit_before_any_record_has_an_epoch": func(s *stage, topic string) {
		a := s.assign(topic, consumer.ResetLatest)
		at, err := a.Position(s.timeoutContext(), a.at)
		s.must(err)
		s.must(a.CommitPositions(s.timeoutContext(),
			map[consumer.TopicPartition]consumer.Position{a.at: {Offset: at.Offset}}))
		s.until("the commit", func(ctx context.Context) error {
			committed, _ := s.admin.FetchOffsets(ctx, topic)
			return unless(committed[topic][0].At == 1000 && committed[topic][0].LeaderEpoch >= 0, committed)
		})
	},
}

func consumerEpochs(t *testing.T, kafka bool) {
	if !kafka { // three JVMs need all the CPUs
		t.Parallel()
	}
	s := stageOfThree(t, kafka)
	topicOf := func(name string, skew time.Duration) string { return fmt.Sprintf("%s_skew%v", name, skew) }
	for _, skew := range skews {
		for name, test := range unforked {
			topic := topicOf(name, skew)
			s.create(topic, 1)
			s.skew = skew - 2*time.Hour
			s.write(topic, 0, 1000)
			s.run(topic, skew, func(s *stage) { test(s, topic) })
		}
		for name, test := range throughRelay {
			s.run(topicOf(name, skew), skew, func(s *stage) {
				topic := topicOf(name, skew)
				s.create(topic, 1)
				s.write(topic, 0, 1000)
				s.commit(topic, topic, 900, 0)
				test(s, topic)
			})
		}
	}
	// All forks share the same kills.
	each := func(do func(f fork, topic string)) {
		for _, s.skew = range skews {
			for _, f := range forks {
				do(f, topicOf(f.name, s.skew))
			}
		}
	}
	each(func(_ fork, topic string) { s.create(topic, 1) })
	each(func(f fork, topic string) { s.write(topic, 0, f.both) })
	s.kill(2)
	each(func(f fork, topic string) { s.write(topic, 0, f.unread) })
	s.electUncleanly(2)
	running := map[string]*assigned{}
	each(func(f fork, topic string) {
		last := int64(f.both - 1)
		if written := s.write(topic, 0, f.lost); written != nil {
			last = written.Offset
		}
		a := s.assign(topic, f.policy)
		s.must(a.SeekToBeginning(a.at))
		s.readTo(a, last)
		s.until("a commit", func(ctx context.Context) error { return a.Commit(ctx) })
		running[topic] = a
	})
	s.electUncleanly(1)
	each(func(_ fork, topic string) { s.write(topic, 0, 300) })
	each(func(f fork, topic string) { s.run(topic, s.skew, func(s *stage) { f.check(s, running[topic]) }) })
}
