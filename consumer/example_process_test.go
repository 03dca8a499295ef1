package consumer_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"github.com/stelelog/stele/consumer"
)

// This example tries a failing record three times, and then skips it. Without OnFailure, Process would return the
// error.
func ExampleConsumer_Process() {
	broker := written("payments", "12", "oops", "30")
	ctx, stop := context.WithTimeout(context.Background(), time.Minute) // a service uses signal.NotifyContext
	defer stop()
	c, err := consumer.New(consumer.Options{
		BootstrapServers: []string{broker},
		GroupID:          "booking",
		Topics:           []string{"payments"},
		Reset:            consumer.ResetEarliest,
		Logger:           slog.New(slog.DiscardHandler),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(context.Background())

	book := func(_ context.Context, record *consumer.Record) error {
		amount, err := strconv.Atoi(string(record.Value))
		if err != nil {
			return err
		}
		fmt.Println("booked", amount)
		if record.Offset == 2 {
			stop()
		}
		return nil
	}
	err = c.Process(ctx, book, consumer.ProcessOptions{
		OnFailure: func(_ context.Context, failure *consumer.HandlerError) consumer.Decision {
			if failure.Attempts < 3 {
				return consumer.Retry
			}
			fmt.Printf("skipped %q after %d attempts\n", failure.Record.Value, failure.Attempts)
			return consumer.Skip
		},
	})
	if err != nil {
		log.Print(err)
	}
	// Output:
	// booked 12
	// skipped "oops" after 3 attempts
	// booked 30
}

// database stands for the application's own database. Each of its methods is one transaction.
type database struct {
	mu        sync.Mutex
	shipments []string
	positions map[consumer.TopicPartition]positionRow
}

// positionRow is a row of the table of positions.
type positionRow struct {
	offset int64
	epoch  int32 // -1 if unknown
	owner  string
}

// claim makes owner the only instance that may write for the partition, and returns the stored position.
func (db *database) claim(tp consumer.TopicPartition, owner string) consumer.Position {
	db.mu.Lock()
	defer db.mu.Unlock()
	row, found := db.positions[tp]
	if !found {
		row.epoch = -1
	}
	row.owner = owner
	db.positions[tp] = row
	position := consumer.Position{Offset: row.offset}
	if row.epoch >= 0 {
		position.Epoch = consumer.Known(row.epoch)
	}
	return position
}

// ship stores the result of a record together with the position after it.
func (db *database) ship(record *consumer.Record, owner string) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	tp, next := record.TopicPartition(), record.Next()
	// An instance that was frozen may handle a few more records before it learns that it has lost the partition.
	if current := db.positions[tp].owner; current != owner {
		return fmt.Errorf("%s has taken over %s", current, tp)
	}
	epoch, known := next.Epoch.Get()
	if !known {
		epoch = -1
	}
	db.shipments = append(db.shipments, string(record.Value))
	db.positions[tp] = positionRow{next.Offset, epoch, owner}
	return nil
}

// This example stores each position in the application's database, in the same transaction as the record's result, so
// that a crash repeats nothing. The stored leader epoch lets the next instance detect that the log was truncated.
func ExampleConsumer_Process_positionsInADatabase() {
	broker := written("parcels", "books", "shoes", "lamp")
	db := &database{positions: map[consumer.TopicPartition]positionRow{}}

	run := func(instance, lastParcel string) (err error) {
		ctx, stop := context.WithTimeout(context.Background(), time.Minute)
		defer stop()
		var c *consumer.Consumer
		c, err = consumer.New(consumer.Options{
			BootstrapServers:  []string{broker},
			GroupID:           "shipping",
			Topics:            []string{"parcels"},
			Reset:             consumer.ResetEarliest,
			DisableAutoCommit: true, // the group only distributes the partitions
			Logger:            slog.New(slog.DiscardHandler),
			OnAssigned: func(_ context.Context, partitions []consumer.TopicPartition) {
				for _, tp := range partitions {
					position := db.claim(tp, instance)
					fmt.Println(instance, "starts at", position)
					if err := c.Seek(tp, position); err != nil {
						log.Print(err)
					}
				}
			},
			OnReset: func(e consumer.ResetEvent) {
				if offset, truncated := e.Divergent.Get(); truncated {
					log.Printf("the shipments of %s from offset %d on are no longer in the log",
						e.TopicPartition, offset)
				}
			},
		})
		if err != nil {
			return err
		}
		defer c.Close(context.Background())
		return c.Process(ctx, func(_ context.Context, record *consumer.Record) error {
			if string(record.Value) == lastParcel {
				stop()
			}
			return db.ship(record, instance)
		}, consumer.ProcessOptions{})
	}

	if err := run("the first instance", "shoes"); err != nil {
		log.Fatal(err)
	}
	if err := run("the second instance", "lamp"); err != nil {
		log.Fatal(err)
	}
	fmt.Println(db.shipments)
	// Output:
	// the first instance starts at 0
	// the second instance starts at 2@0
	// [books shoes lamp]
}
