package skip

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
)

// transactionTimeout is also how long a killed command can keep a starting consumer waiting for the partition.
const transactionTimeout = 30 * time.Second

// A transaction writes records through its client, and offsets with requests of its own. franz-go adds offsets to a
// transaction only for a group of which the client is a member.
type transaction struct {
	client     *kgo.Client
	id         string
	producerID int64
	epoch      int16
	hasEnded   bool
}

// begin starts the transaction of a plan, with the connection settings of base. Skips in the same partition of a group
// share their transactional id, so this aborts what a killed command has left open.
func begin(ctx context.Context, base *kgo.Client, p *Plan) (*transaction, error) {
	t := &transaction{id: fmt.Sprint(kafka.SkipIDPrefix, p.Group, "-", p.TopicPartition())}
	// These are the last versions before KIP-890, which every cluster accepts. Later ones depend on transaction.version.
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.TxnOffsetCommit), 4)
	versions.SetMaxKeyVersion(int16(kmsg.EndTxn), 4)
	// Batches must have room for the largest record, and otherwise stay below the max.message.bytes of most topics.
	const usualBatchBytes, addedBytes = 256 << 10, 1 << 10
	batchBytes := max(usualBatchBytes, p.largest+len(p.Group)+addedBytes)
	var err error
	t.client, err = kgo.NewClient(append(slices.Clone(base.Opts()),
		kgo.TransactionalID(t.id), kgo.TransactionTimeout(transactionTimeout), kgo.MaxVersions(versions),
		kgo.ProducerBatchMaxBytes(int32(batchBytes)), kgo.MaxBufferedBytes(4*batchBytes),
		kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil)), kgo.RecordDeliveryTimeout(transactionTimeout))...)
	if err != nil {
		return nil, err
	}
	// The client would wait without a limit for an earlier transaction that cannot finish.
	ctx, cancel := context.WithTimeout(ctx, transactionTimeout)
	defer cancel()
	// The first transaction of a cluster has to wait until __transaction_state is created.
	err = admin.Retry(ctx, t.client, func() (err error) {
		t.producerID, t.epoch, err = t.client.ProducerID(ctx)
		return err
	})
	if err == nil {
		err = t.client.BeginTransaction()
	}
	if err != nil {
		t.client.Close()
		reset := groups.GroupCommand("reset-offsets", p.Group, "--topic", groups.SelectionOf(p.TopicPartition()),
			"--to", fmt.Sprint(p.Offset+1))
		return nil, fmt.Errorf("%w; to skip without a transaction and without a copy, stop the consumers and run `%s`",
			admin.WrapError("begin a transaction", err), reset)
	}
	return t, nil
}

// addOffset makes an offset pending, without naming a member of the group.
func (t *transaction) addOffset(
	ctx context.Context, group, topic string, offset kmsg.TxnOffsetCommitRequestTopicPartition,
) error {
	add := &kmsg.AddOffsetsToTxnRequest{TransactionalID: t.id, ProducerID: t.producerID, ProducerEpoch: t.epoch, Group: group}
	commit := &kmsg.TxnOffsetCommitRequest{
		TransactionalID: t.id, ProducerID: t.producerID, ProducerEpoch: t.epoch, Group: group, Generation: -1,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{
			{Topic: topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{offset}},
		},
	}
	return admin.Retry(ctx, t.client, func() error {
		added, err := add.RequestWith(ctx, t.client)
		if err != nil {
			return err
		}
		if err := kerr.ErrorForCode(added.ErrorCode); err != nil {
			return err
		}
		committed, err := commit.RequestWith(ctx, t.client)
		if err != nil {
			return err
		}
		for _, topic := range committed.Topics {
			for _, partition := range topic.Partitions {
				err = cmp.Or(err, kerr.ErrorForCode(partition.ErrorCode))
			}
		}
		return err
	})
}

func (t *transaction) end(ctx context.Context, outcome kgo.TransactionEndTry) error {
	request := &kmsg.EndTxnRequest{
		TransactionalID: t.id, ProducerID: t.producerID, ProducerEpoch: t.epoch, Commit: bool(outcome),
	}
	err := admin.Retry(ctx, t.client, func() error {
		response, err := request.RequestWith(ctx, t.client)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(response.ErrorCode)
	})
	t.hasEnded = err == nil
	return err
}

// close aborts the transaction unless it has ended, also after Ctrl-C.
func (t *transaction) close(ctx context.Context) {
	defer t.client.Close()
	if t.hasEnded {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), admin.QueryTimeout)
	defer cancel()
	// A copy that was sent after the abort could open another transaction. If either step fails, the coordinator aborts
	// at the timeout.
	_ = t.client.AbortBufferedRecords(ctx)
	_ = t.end(ctx, kgo.TryAbort)
}
