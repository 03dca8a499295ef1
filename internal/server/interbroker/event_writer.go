package interbroker

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// AdminClientID is the client ID that a request to produce to an internal topic must have, as in Kafka.
const AdminClientID = "__admin_client"

const (
	ledgerInterval    = time.Second     // between writes; a crash loses the unwritten events
	ledgerTimeout     = 5 * time.Second // for one write
	finalFlushTimeout = 3 * time.Second // for the last write, which delays shutdown
	ledgerBatch       = 64              // events per write; always fits max.message.bytes
	// ledgerTopicAfter is the uptime after which a broker creates the event topic if no reader has, so that short-lived
	// test clusters never get it.
	ledgerTopicAfter = time.Hour
)

// RetainLedger produces l's events to the event topic over the inter-broker listener, with a final flush when ctx is
// done. Events stay in memory while the topic is unavailable. Retries may write duplicates, which readers detect by ID.
// createTopic must not block.
func RetainLedger(ctx context.Context, b *lifecycle.Broker, l *events.Ledger, listener string, createTopic func()) {
	leaders := lifecycle.NewPeers(b, listener, AdminClientID)
	defer leaders.Close()
	var last events.ID
	flush := func(ctx context.Context, timeout time.Duration) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		for {
			topic, ok := b.Image().Topic(events.Topic)
			if !ok {
				return
			}
			page := l.Read(time.Now(), last, ledgerBatch)
			partition, ok := topic.Partition(0)
			if !ok || len(page.Events) == 0 {
				return
			}
			recorded := slices.DeleteFunc(page.Events, func(e *events.Event) bool { return e.Kind.Unprivileged() })
			if err := produceEvents(ctx, leaders, partition.Leader, topic.ID, recorded); err != nil {
				b.Logger().Debug("failed to write events; keeping them in memory", "topic", events.Topic,
					"cause", err)
				return
			}
			last = page.Last
			l.Retained(last)
		}
	}
	write, create := time.NewTicker(ledgerInterval), time.NewTicker(ledgerTopicAfter)
	defer write.Stop()
	defer create.Stop()
	for {
		select {
		case <-write.C:
			flush(ctx, ledgerTimeout)
		case <-create.C:
			createTopic()
		case <-ctx.Done():
			flush(context.WithoutCancel(ctx), finalFlushTimeout)
			return
		}
	}
}

func produceEvents(
	ctx context.Context, leaders *lifecycle.Peers, leader int32, topic [16]byte, recorded []*events.Event,
) error {
	if len(recorded) == 0 {
		return nil
	}
	batch := record.NewBuilder(record.BuilderOptions{})
	for _, e := range recorded {
		value, err := json.Marshal(e)
		if err != nil {
			return err
		}
		if err := batch.Append(e.Time.UnixMilli(), nil, value, nil); err != nil {
			return err
		}
	}
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis = -1, int32(ledgerTimeout.Milliseconds())
	req.Topics = []kmsg.ProduceRequestTopic{
		{
			Topic: events.Topic, TopicID: topic,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch.Bytes()}},
		},
	}
	resp, err := leaders.Do(ctx, leader, req, 0)
	if err != nil {
		return err
	}
	topics := resp.(*kmsg.ProduceResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return kerr.UnknownServerError
	}
	return kerr.ErrorForCode(topics[0].Partitions[0].ErrorCode)
}
