package consumers

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/consumer"
)

// BenchmarkSlowHandler compares Process with a loop over Records, for 32 partitions and a handler that waits for 10 ms.
// Both run in a group with default settings. Joining is not measured.
func BenchmarkSlowHandler(b *testing.B) {
	const partitions, perPartition = 32, 300
	const total = partitions * perPartition
	broker, _ := prepare(b)
	// rate returns the records per second with which read handles count records of a new topic.
	rate := func(count int64, read func(ctx context.Context, c *consumer.Consumer, handle func()) error) float64 {
		topic, err := fill(broker, partitions, total)
		if err != nil {
			b.Fatal(err)
		}
		var assignedAt time.Time
		c, err := consumer.New(consumer.Options{
			BootstrapServers: []string{broker}, GroupID: topic, Topics: []string{topic}, Reset: consumer.ResetEarliest,
			Logger:     slog.New(slog.DiscardHandler),
			OnAssigned: func(context.Context, []consumer.TopicPartition) { assignedAt = time.Now() },
		})
		if err != nil {
			b.Fatal(err)
		}
		defer c.Close(context.Background())
		ctx, stop := context.WithTimeout(b.Context(), time.Minute)
		defer stop()
		var handled atomic.Int64
		err = read(ctx, c, func() {
			time.Sleep(10 * time.Millisecond)
			if handled.Add(1) == count {
				stop()
			}
		})
		if err != nil || handled.Load() != count {
			b.Fatalf("handled %d of %d records: %v", handled.Load(), count, err)
		}
		return float64(count) / time.Since(assignedAt).Seconds()
	}
	var serial, concurrent float64
	for b.Loop() {
		serial += rate(perPartition, func(ctx context.Context, c *consumer.Consumer, handle func()) error {
			for _, err := range c.Records(ctx) {
				if err != nil {
					return err
				}
				handle()
			}
			return nil
		})
		concurrent += rate(total, func(ctx context.Context, c *consumer.Consumer, handle func()) error {
			return c.Process(ctx, func(context.Context, *consumer.Record) error {
				handle()
				return nil
			}, consumer.ProcessOptions{})
		})
	}
	b.ReportMetric(serial/float64(b.N), "serial-records/s")
	b.ReportMetric(concurrent/float64(b.N), "process-records/s")
	b.ReportMetric(concurrent/serial, "times-serial")
}
