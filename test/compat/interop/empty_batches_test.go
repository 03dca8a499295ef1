//go:build interop

package interop

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// writeCompacted creates a topic in which compaction leaves empty batches before the first record, between records, and as
// the only content of segments. It returns the records that are left.
func writeCompacted(ctx context.Context, t *testing.T, target target, topic string) (left []record) {
	t.Helper()
	return writeAndCompact(ctx, t, target, topic, "./.a./././b................c.defghijklmn")
}

// writeAndCompact writes a record for each key. A dot is a record that the last dot supersedes. A slash starts a leader epoch.
func writeAndCompact(ctx context.Context, t *testing.T, target target, topic, keys string) (left []record) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(createTopic(ctx, target.Addr(), topic, 1, map[string]string{
		"cleanup.policy": "compact", "internal.segment.bytes": "700", "min.cleanable.dirty.ratio": "0",
	}))
	for i, key := range keys {
		if key == '/' {
			must(target.Stop())
			must(target.Start(ctx))
			continue
		}
		r := record{Key: []byte{byte(key)}, Value: fmt.Appendf(nil, "%020d", i)}
		opts := []kgo.Opt{kgo.SeedBrokers(target.Addr())}
		// The cleaner keeps the last header of an idempotent producer, so the records between b and c fill segments with headers.
		if i < strings.Index(keys, "b") {
			opts = append(opts, kgo.DisableIdempotentWrite())
		}
		client, err := kgo.NewClient(opts...)
		must(err)
		must(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: r.Key, Value: r.Value}).FirstErr())
		client.Close()
		if i == strings.LastIndex(keys, string(key)) {
			left = append(left, r)
		}
	}
	must(harness.PollWithPause(ctx, 200*time.Millisecond, func() error {
		got, err := franz{target.Addr()}.consume(ctx, query{topic: topic, count: len(left)})
		return cmp.Or(err, differ(topic, compare(left, got, false)))
	}))
	return left
}

func TestEveryClientReadsPastTheEmptyBatchesOfCompaction(t *testing.T) {
	if onKafka() {
		t.Skip("Kafka returns every empty batch, which KafkaJS and kafka-go cannot read")
	}
	const topic = "emptied"
	s := newSuite(t, newTarget(t, "log.cleaner.backoff.ms=50"))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	want := writeCompacted(ctx, t, s.target, topic)
	s.each(t, "read", func(t *testing.T, c client) {
		s.check(t, c, "read-compacted", func(ctx context.Context) error {
			got, err := c.consume(ctx, query{topic: topic, count: len(want)})
			return cmp.Or(err, differ(topic, compare(want, got, false)))
		})
	})
}
