package transactions_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// beginTransaction leaves a transaction open in partition 0 of a new topic. The topic and the transaction have the name.
func beginTransaction(c *virtual.Trio, name string) (producerID int64) {
	c.CreateTopic(name, 0)
	producer, err := kgo.NewClient(kgo.SeedBrokers(c.Bootstrap()...), kgo.Dialer(c.Network.Attach(0).Dial),
		kgo.TransactionalID(name), kgo.TransactionTimeout(10*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	c.Must(err)
	defer producer.Close()
	c.Must(producer.BeginTransaction())
	producerID, _, err = producer.ProducerID(c.T.Context())
	c.Must(err)
	c.Must(producer.ProduceSync(c.T.Context(), &kgo.Record{Topic: name}).FirstErr())
	return producerID
}

func expectNoOpenTransaction(c *virtual.Trio, topic string) error {
	open, err := transactions.DescribeProducers(c.T.Context(), c.Client, topic, nil, true)
	return errors.Join(err, harness.Expect(len(open.Producers) == 0, "want no open transaction, got %+v", open.Producers))
}

func TestDescribeProducersWaitsForAFailover(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		producerID := beginTransaction(c, name)
		var view transactions.TopicProducers
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				view, err = transactions.DescribeProducers(ctx, client, name, nil, true)
				return err
			},
			Check: func() error {
				isFound := len(view.Producers) == 1 && view.Producers[0].ProducerID == producerID
				return harness.Expect(isFound, "want the producer %d, got %+v", producerID, view.Producers)
			},
		}
	})
}

// An operator would abort a transaction that is called hanging, and so tear one that its coordinator goes on to commit.
func TestATransactionOfACoordinatorThatFailsOverIsNotCalledHanging(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		beginTransaction(c, name)
		var open []transactions.OpenTransaction
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				open, err = transactions.New(client).ListOpen(ctx, []string{name}, 0)
				return err
			},
			Check: func() error {
				isOwned := len(open) == 1 && open[0].ID == name && !open[0].Hanging
				return harness.Expect(isOwned, "want one transaction, of %s and not hanging, got %+v", name, open)
			},
		}
	})
}

func TestATerminatedTransactionHasEnded(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		beginTransaction(c, name)
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				described, err := transactions.New(client).Describe(ctx, name)
				if err != nil {
					return err
				}
				return transactions.New(client).Terminate(ctx, described)
			},
			Check: func() error { return expectNoOpenTransaction(c, name) },
		}
	})
}

func TestAnAbortedTransactionHasEnded(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		producerID := beginTransaction(c, name)
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				return transactions.New(client).Abort(ctx, kafka.TopicPartition{Topic: name}, producerID, true)
			},
			Check: func() error { return expectNoOpenTransaction(c, name) },
		}
	})
}
