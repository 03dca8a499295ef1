package docs

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// place is the position of a record.
type place struct {
	topic     string
	partition int32
	offset    int64
}

// records writes numbered records with acks=all, and checks each acknowledged one later.
type records struct {
	h *hosts

	mu           sync.Mutex
	next         int
	acknowledged map[place]string
	// The highest numbers in the records that verify has read.
	leaderEpoch int32
	producerID  int64
}

func newRecords(h *hosts) *records { return &records{h: h, acknowledged: map[place]string{}} }

func (r *records) client(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(r.h.brokers...),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.MetadataMinAge(50*time.Millisecond),
		kgo.UnknownTopicRetries(-1), kgo.ProducerLinger(0), kgo.FetchMaxWait(100*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }))...)
	r.h.check(err)
	r.h.t.Cleanup(client.Close)
	return client
}

// send writes count records to each topic and waits for their acknowledgements.
func (r *records) send(client *kgo.Client, count int, topics ...string) ([]*kgo.Record, error) {
	ctx, cancel := context.WithTimeout(r.h.t.Context(), waitTimeout)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	var batch []*kgo.Record
	for _, topic := range topics {
		for range count {
			r.next++
			batch = append(batch, &kgo.Record{Topic: topic, Value: fmt.Appendf(nil, "record %0100d", r.next)})
		}
	}
	if err := client.ProduceSync(ctx, batch...).FirstErr(); err != nil {
		return nil, err
	}
	for _, record := range batch {
		at := place{record.Topic, record.Partition, record.Offset}
		if _, taken := r.acknowledged[at]; taken {
			return nil, fmt.Errorf("%v was acknowledged twice", at)
		}
		r.acknowledged[at] = string(record.Value)
	}
	return batch, nil
}

// write sends records to each topic from a new producer.
func (r *records) write(topics ...string) []*kgo.Record {
	r.h.t.Helper()
	client := r.client()
	defer client.Close()
	written, err := r.send(client, 30, topics...)
	r.h.check(err)
	return written
}

// uncommitted is the value of a record that verify must not see.
const uncommitted = "uncommitted"

// transact starts a new instance of a transactional producer, and commits records with it.
func (r *records) transact(topic string) *kgo.Client {
	r.h.t.Helper()
	client := r.client(kgo.TransactionalID("biller"), kgo.TransactionTimeout(10*time.Minute))
	r.h.check(client.BeginTransaction())
	_, err := r.send(client, 3, topic)
	r.h.check(err)
	r.h.check(client.EndTransaction(r.h.t.Context(), kgo.TryCommit))
	return client
}

// writeDuring writes to a topic while f runs. The producer must see no error.
func (r *records) writeDuring(topic string, f func()) {
	r.h.t.Helper()
	client := r.client()
	defer client.Close()
	done, result := make(chan struct{}), make(chan error, 1)
	go func() {
		for tick := time.Tick(50 * time.Millisecond); ; {
			if _, err := r.send(client, 3, topic); err != nil {
				result <- err
				return
			}
			select {
			case <-tick:
			case <-done:
				result <- nil
				return
			}
		}
	}()
	f()
	close(done)
	r.h.check(<-result)
}

// verify reads the topics from their start. Each acknowledged record must be at its offset, and nowhere else.
func (r *records) verify() map[place]*kgo.Record {
	t := r.h.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	missing := maps.Clone(r.acknowledged)
	client := r.client(kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer client.Close()
	topics := map[string]bool{}
	for at := range missing {
		if !topics[at.topic] {
			topics[at.topic] = true
			client.AddConsumeTopics(at.topic)
		}
	}
	read, values := map[place]*kgo.Record{}, map[string]bool{}
	for len(missing) > 0 {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			t.Fatalf("%d of %d acknowledged records are missing", len(missing), len(r.acknowledged))
		}
		for record := range fetches.RecordsAll() {
			at, value := place{record.Topic, record.Partition, record.Offset}, string(record.Value)
			if want, ok := r.acknowledged[at]; (ok && want != value) || values[value] || value == uncommitted {
				t.Fatalf("%v holds %q (a duplicate: %t), want %q", at, value, values[value], want)
			}
			delete(missing, at)
			read[at], values[value] = record, true
			r.leaderEpoch, r.producerID = max(r.leaderEpoch, record.LeaderEpoch), max(r.producerID, record.ProducerID)
		}
	}
	return read
}

// verifyAfterRecovery is like write and verify. The new records must also have a higher leader epoch and producer id
// than any that an earlier verify has read.
func (r *records) verifyAfterRecovery(topics ...string) {
	r.h.t.Helper()
	epoch, producer := r.leaderEpoch, r.producerID
	written := r.write(topics...)
	read := r.verify()
	for _, record := range written {
		at := place{record.Topic, record.Partition, record.Offset}
		if got := read[at]; got.LeaderEpoch <= epoch || got.ProducerID <= producer {
			r.h.t.Fatalf("%v has leader epoch %d and producer id %d; the old cluster reached %d and %d", at,
				got.LeaderEpoch, got.ProducerID, epoch, producer)
		}
	}
}
