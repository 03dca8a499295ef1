package applications

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// CheckResults reads the applications' topics while they go on running, and fails the test unless:
//
//   - each transfer, order and job is stored once, and each reading at least once;
//   - the ledger has exactly one debit and one credit for each transfer;
//   - every total that was ever committed is the number of its account's orders until then;
//   - each order was shipped;
//   - a transfer or an order that a restore has removed is neither booked nor counted;
//   - no application has gone back to items that it had finished long before.
func (s *Suite) CheckResults() {
	s.t.Helper()
	if err := s.VerifyResults(); err != nil {
		s.t.Fatal(err)
	}
}

// VerifyResults is like [Suite.CheckResults], but returns wrong results as an error. It still fails the test if an
// application makes no progress.
func (s *Suite) VerifyResults() error {
	s.t.Helper()
	var expected []item
	for it := range s.readHistory().begun {
		expected = append(expected, it)
	}
	s.AwaitProgress()
	// Streams reports an order before it commits the total. Waiting for that commit cannot hide a wrong result, which stays
	// in its topic.
	wrong := harness.PollFor(30*time.Second, time.Second, func() error {
		read := s.readTopics()
		if s.allowsRepeats {
			return read.checkNoneSkipped(expected)
		}
		return errors.Join(read.check(expected), read.checkLost(s.lost))
	})

	h := s.readHistory()
	for _, app := range s.apps {
		repeats, err := h.repeats(app)
		if err != nil && !s.wentBack[app.name] {
			wrong = errors.Join(wrong, err)
		}
		s.t.Logf("%s finished %d items, repeated %d, and recovered from these errors: %v", app.name, len(h.done[app.name]),
			repeats, h.recovered[app.name])
	}
	return wrong
}

type record struct{ key, value string }

// contents has the committed records of each topic. Records with the same key are in order.
type contents map[string][]record

// readTopics reads all topics up to their last stable offsets.
func (s *Suite) readTopics() contents {
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	client := s.connect(s.asAuditor,
		kgo.ConsumeTopics(topics...), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	defer client.Close()
	ends, err := kadm.NewClient(client).ListCommittedOffsets(ctx, topics...)
	s.must("listing the end offsets", errors.Join(err, ends.Error()))
	unread := ends.Offsets()
	unread.DeleteFunc(func(end kadm.Offset) bool { return end.At == 0 })

	read := contents{}
	for len(unread) > 0 {
		fetches := client.PollFetches(ctx)
		s.must("reading the results", fetches.Err())
		for r := range fetches.RecordsAll() {
			if !r.Attrs.IsControl() {
				read[r.Topic] = append(read[r.Topic], record{string(r.Key), string(r.Value)})
			}
			if end, ok := unread.Lookup(r.Topic, r.Partition); ok && r.Offset+1 >= end.At {
				unread.Delete(r.Topic, r.Partition)
			}
		}
	}
	return read
}

// A result is a record that each item of a kind must cause. Its value is the prefix and the item's number.
type result struct {
	topic, prefix string
	mayRepeat     bool
}

var resultsByKind = map[string][]result{
	"transfers": {{topic: "transfers"}, {topic: "ledger", prefix: "debit "}, {topic: "ledger", prefix: "credit "}},
	"orders":    {{topic: "orders"}, {topic: "shipments", mayRepeat: true}},
	"jobs":      {{topic: "jobs"}},
	"readings":  {{topic: "readings", mayRepeat: true}}, // librdkafka is not idempotent by default
}

type valueInTopic struct{ topic, value string }

func (c contents) countValues() map[valueInTopic]int {
	counts := map[valueInTopic]int{}
	for topic, records := range c {
		for _, r := range records {
			counts[valueInTopic{topic, r.value}]++
		}
	}
	return counts
}

// check returns the first wrong result of the expected items.
func (c contents) check(expected []item) error {
	counts := c.countValues()
	lastOrder := int64(0)
	for _, it := range expected {
		for _, want := range resultsByKind[it.kind] {
			value := fmt.Sprint(want.prefix, it.number)
			count := counts[valueInTopic{want.topic, value}]
			isWrongRepeat := count > 1 && !want.mayRepeat
			if count == 0 || isWrongRepeat {
				return fmt.Errorf("the topic %s has %q %d times, want it once", want.topic, value, count)
			}
		}
		if it.kind == "orders" {
			lastOrder = max(lastOrder, it.number)
		}
	}
	return c.checkTotals(lastOrder)
}

// checkTotals compares the totals with the orders. All orders up to lastOrder must have been counted.
func (c contents) checkTotals(lastOrder int64) error {
	wantCount := map[int64]int{} // by the number of an order: how many orders its account had with it
	orders := map[string]int{}   // by account
	due := map[string]int{}      // by account: the orders up to lastOrder
	for _, order := range c["orders"] {
		var number int64
		fmt.Sscan(order.value, &number)
		orders[order.key]++
		wantCount[number] = orders[order.key]
		if number <= lastOrder {
			due[order.key]++
		}
	}
	counted := map[string]int{}
	for _, total := range c["totals"] {
		var count int
		var number int64
		fmt.Sscan(total.value, &count, &number)
		// The topics are read at slightly different times, so the newest total can be ahead of the orders.
		want, wasRead := wantCount[number]
		if wasRead && count != want {
			return fmt.Errorf("the total of %s at order %d is %d, want %d", total.key, number, count, want)
		}
		counted[total.key] = count
	}
	for account, want := range due {
		if counted[account] < want {
			return fmt.Errorf("the last total of %s is %d, want at least %d", account, counted[account], want)
		}
	}
	return nil
}
