package transactions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Transactions lists, describes and aborts transactions (KIP-664).
type Transactions struct {
	adm    *kadm.Client
	client *kgo.Client
}

// New returns a Transactions that uses client.
func New(client *kgo.Client) Transactions {
	return Transactions{kadm.NewClient(client), client}
}

// ListedTransaction is one transactional id in a list.
type ListedTransaction struct {
	ID          string `json:"transactionalId"`
	State       string `json:"state"`
	ProducerID  int64  `json:"producerId"`
	Coordinator int32  `json:"coordinator"`
}

// List returns the transactional ids of all coordinators. missing is why some may be absent.
func (a Transactions) List(
	ctx context.Context, req *kmsg.ListTransactionsRequest,
) (rows []ListedTransaction, missing, err error) {
	extension.AskForCoverage(&req.UnknownTags)
	outcome := func(resp kmsg.Response) (int16, *kmsg.Tags) {
		listed := resp.(*kmsg.ListTransactionsResponse)
		return listed.ErrorCode, &listed.UnknownTags
	}
	shards, missing, err := admin.RequestCoordinators(ctx, a.client, "list transactions", kafka.TransactionTopic, req, outcome)
	rows = []ListedTransaction{}
	for _, shard := range shards {
		for _, s := range shard.Resp.(*kmsg.ListTransactionsResponse).TransactionStates {
			rows = append(rows, ListedTransaction{
				s.TransactionalID, s.TransactionState, s.ProducerID, shard.Meta.NodeID,
			})
		}
	}
	slices.SortFunc(rows, func(a, b ListedTransaction) int { return strings.Compare(a.ID, b.ID) })
	return rows, missing, err
}

// Transaction is the coordinator's state for one transactional ID. Unknown values are -1 or "".
type Transaction struct {
	ID            string             `json:"transactionalId"`
	State         string             `json:"state"`
	ProducerID    int64              `json:"producerId"`
	ProducerEpoch int16              `json:"producerEpoch"`
	TimeoutMs     int32              `json:"timeoutMs"`
	Start         int64              `json:"startTimestamp"` // Unix milliseconds
	AgeMs         int64              `json:"ageMs"`          // -1 unless the transaction is open
	Coordinator   int32              `json:"coordinator"`
	ClientID      string             `json:"clientId"`
	ClientHost    string             `json:"clientHost"`
	Partitions    map[string][]int32 `json:"partitions"`
}

func (v *Transaction) open() bool {
	return v.State == "Ongoing" || v.State == "PrepareCommit" || v.State == "PrepareAbort"
}

func (v *Transaction) holds(tp kafka.TopicPartition) bool {
	return v.open() && slices.Contains(v.Partitions[tp.Topic], tp.Partition)
}

// Describe returns the state of a transactional ID. It fails if the ID is unknown.
func (a Transactions) Describe(ctx context.Context, id string) (Transaction, error) {
	return admin.RetryQuery(ctx, a.client, func() (Transaction, error) { return a.describeOnce(ctx, id) })
}

func (a Transactions) describeOnce(ctx context.Context, id string) (Transaction, error) {
	what := "describe transaction " + id
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{id}
	for _, shard := range a.client.RequestSharded(ctx, req) {
		if shard.Err != nil {
			return Transaction{}, admin.WrapError(what, shard.Err)
		}
		for _, s := range shard.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates {
			if s.TransactionalID != id {
				continue
			}
			if err := kerr.ErrorForCode(s.ErrorCode); err != nil {
				return Transaction{}, admin.WrapError(what, err)
			}
			v := Transaction{ID: id, State: s.State, ProducerID: s.ProducerID, ProducerEpoch: s.ProducerEpoch,
				TimeoutMs: s.TimeoutMillis, Start: s.StartTimestamp, AgeMs: -1,
				Coordinator: shard.Meta.NodeID, Partitions: map[string][]int32{}}
			v.ClientID, v.ClientHost = extension.TransactionClient(&s)
			for _, t := range s.Topics {
				v.Partitions[t.Topic] = t.Partitions
			}
			if v.open() && v.Start >= 0 {
				v.AgeMs = max(time.Now().UnixMilli()-v.Start, 0)
			}
			return v, nil
		}
	}
	return Transaction{}, admin.WrapError(what, kerr.TransactionalIDNotFound)
}

// OpenTransaction is an open transaction in one partition, with its owner.
type OpenTransaction struct {
	Topic            string `json:"topic"`
	Partition        int32  `json:"partition"`
	StartOffset      int64  `json:"startOffset"` // the lowest one in a partition is its last stable offset
	ProducerID       int64  `json:"producerId"`
	ProducerEpoch    int16  `json:"producerEpoch"`
	CoordinatorEpoch int32  `json:"coordinatorEpoch"`
	AgeMs            int64  `json:"ageMs"` // since the start, or since the last write if the start is unknown
	ID               string `json:"transactionalId"`
	State            string `json:"state"`
	ClientID         string `json:"clientId"`
	ClientHost       string `json:"clientHost"`
	// Hanging means that no coordinator tracks the transaction, so it will never complete.
	Hanging bool `json:"hanging"`
}

// DefaultMaxTransactionTimeout is the default of transaction.max.timeout.ms.
var DefaultMaxTransactionTimeout = config.Defaults().Duration(config.TransactionMaxTimeoutMs)

// ListOpen returns the open transactions in the topics, or in all topics if none is given. A transaction that no
// coordinator tracks is marked as hanging once it is atLeast old.
func (a Transactions) ListOpen(ctx context.Context, topics []string, atLeast time.Duration) ([]OpenTransaction, error) {
	rows, err := admin.RetryQuery(ctx, a.client, func() ([]OpenTransaction, error) { return a.requestOpen(ctx, topics) })
	if err != nil {
		return nil, err
	}
	return rows, a.owners(ctx, rows, atLeast)
}

// requestOpen asks the leaders for their open transactions, which then lack their owners.
func (a Transactions) requestOpen(ctx context.Context, topics []string) ([]OpenTransaction, error) {
	const what = "find hanging transactions"
	details, err := a.adm.ListTopicsWithInternal(ctx, topics...)
	if err != nil {
		return nil, admin.WrapError(what, err)
	}
	var requested kadm.TopicsSet
	for _, topic := range details.Sorted() {
		if topic.Err != nil {
			return nil, admin.WrapError(what+" in "+topic.Topic, topic.Err)
		}
		requested.Add(topic.Topic, topic.Partitions.Numbers()...)
	}
	rows := []OpenTransaction{}
	if len(requested) == 0 {
		return rows, nil
	}
	described, err := a.adm.DescribeProducers(ctx, requested)
	if err != nil {
		return nil, admin.WrapError(what, err)
	}
	for _, p := range described.SortedPartitions() {
		if p.Err != nil {
			return nil, admin.WrapError(fmt.Sprintf("%s in %s-%d", what, p.Topic, p.Partition), p.Err, p.ErrMessage)
		}
		for _, d := range p.ActiveProducers.Sorted() {
			if d.CurrentTxnStartOffset >= 0 {
				rows = append(rows, OpenTransaction{Topic: p.Topic, Partition: p.Partition,
					StartOffset: d.CurrentTxnStartOffset, ProducerID: d.ProducerID, ProducerEpoch: d.ProducerEpoch,
					CoordinatorEpoch: d.CoordinatorEpoch, AgeMs: max(time.Now().UnixMilli()-d.LastTimestamp, 0)})
			}
		}
	}
	return rows, nil
}

var errOwnerUnknown = errors.New("cannot tell whether the transaction hangs")

// owners fills in the transactional id and client of open transactions. It returns errOwnerUnknown if a producer may
// belong to a coordinator that is down.
func (a Transactions) owners(ctx context.Context, rows []OpenTransaction, atLeast time.Duration) error {
	if len(rows) == 0 {
		return nil
	}
	req := kmsg.NewPtrListTransactionsRequest()
	for _, r := range rows {
		if !slices.Contains(req.ProducerIDFilters, r.ProducerID) {
			req.ProducerIDFilters = append(req.ProducerIDFilters, r.ProducerID)
		}
	}
	listed, missing, err := admin.RetryPartial(ctx, func() (rows []ListedTransaction, missing, err error) {
		return a.List(ctx, req)
	})
	if err != nil {
		return err
	}
	views := map[int64]Transaction{}
	for _, one := range listed {
		view, err := a.Describe(ctx, one.ID)
		if errors.Is(err, kerr.TransactionalIDNotFound) {
			continue // expired after it was listed
		}
		if err != nil {
			return err
		}
		views[one.ProducerID] = view
	}
	for i := range rows {
		r := &rows[i]
		view, known := views[r.ProducerID]
		if known {
			r.ID, r.State, r.ClientID, r.ClientHost = view.ID, view.State, view.ClientID, view.ClientHost
			if view.holds(kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}) {
				if view.AgeMs >= 0 {
					r.AgeMs = view.AgeMs
				}
				continue
			}
		}
		if !known && missing != nil {
			return fmt.Errorf("%w for producer %d: %w", errOwnerUnknown, r.ProducerID, missing)
		}
		r.Hanging = r.AgeMs >= atLeast.Milliseconds()
	}
	return nil
}

// describeAbort names an abort in its errors.
func describeAbort(tp kafka.TopicPartition, producer int64) string {
	return fmt.Sprintf("abort transaction of producer %d in %s-%d", producer, tp.Topic, tp.Partition)
}

// Abortable returns a producer's open transaction in one partition, and changes nothing. Unless force is set, the
// transaction must be hanging and at least DefaultMaxTransactionTimeout old.
func (a Transactions) Abortable(
	ctx context.Context, tp kafka.TopicPartition, producer int64, force bool,
) (OpenTransaction, error) {
	what := describeAbort(tp, producer)
	rows, err := a.ListOpen(ctx, []string{tp.Topic}, 0)
	if err != nil && !(force && errors.Is(err, errOwnerUnknown)) {
		return OpenTransaction{}, err
	}
	at := slices.IndexFunc(rows, func(r OpenTransaction) bool {
		return r.Partition == tp.Partition && r.ProducerID == producer
	})
	if at < 0 {
		return OpenTransaction{}, fmt.Errorf(
			"%s: it has no open transaction there; `stele txn find-hanging --all` lists the open ones", what)
	}
	row := rows[at]
	switch {
	case force:
	case !row.Hanging:
		return OpenTransaction{}, fmt.Errorf(
			"%s: its coordinator has it open, as %s in state %s, of client %s at %s: end it there with `stele txn terminate`, "+
				"or add --force",
			what, row.ID, row.State, humanize.Text(row.ClientID), humanize.Text(row.ClientHost))
	case row.AgeMs < DefaultMaxTransactionTimeout.Milliseconds(): // a coordinator that is moving lists nothing
		return OpenTransaction{}, fmt.Errorf("%s: no coordinator lists it, but it is only %s old and may "+
			"still end by itself: wait until it is %s old, or add --force",
			what, humanize.Millis(row.AgeMs), humanize.Millis(DefaultMaxTransactionTimeout.Milliseconds()))
	}
	return row, nil
}

// Abort writes an abort marker for the transaction that Abortable returns.
func (a Transactions) Abort(ctx context.Context, tp kafka.TopicPartition, producer int64, force bool) error {
	row, err := a.Abortable(ctx, tp, producer, force)
	if err != nil {
		return err
	}
	what := describeAbort(tp, producer)
	marker := kadm.TxnMarkers{
		ProducerID: producer, ProducerEpoch: row.ProducerEpoch, CoordinatorEpoch: max(row.CoordinatorEpoch, 0),
	}
	marker.Topics.Add(tp.Topic, tp.Partition)
	isSame := func(open OpenTransaction) bool {
		return open.Partition == tp.Partition && open.ProducerID == producer && open.StartOffset == row.StartOffset
	}
	err = admin.Retry(ctx, a.client, func() error {
		// An earlier attempt may have written the marker. A second marker would abort the producer's next transaction.
		open, err := a.requestOpen(ctx, []string{tp.Topic})
		if err != nil || !slices.ContainsFunc(open, isSame) {
			return err
		}
		written, err := a.adm.WriteTxnMarkers(ctx, marker)
		for _, p := range written.SortedPartitions() {
			err = cmp.Or(err, p.Err)
		}
		return err
	})
	return admin.WrapError(what, err)
}

// Terminate makes the coordinator abort the open transaction of a transactional ID in all its partitions, and fence the
// producer. Like a new producer it sends InitProducerId (KIP-98), so it needs WRITE on the transactional ID. A transaction
// whose commit has begun is still committed.
func (a Transactions) Terminate(ctx context.Context, t Transaction) error {
	// The coordinator responds with CONCURRENT_TRANSACTIONS until it has written the markers.
	err := admin.Retry(ctx, a.client, func() error { return a.fence(ctx, t) })
	return admin.WrapError("terminate the transaction of "+t.ID, err)
}

// BeginTermination is Terminate for a transaction with an unavailable partition. It returns once the outcome is decided, without
// waiting for the markers.
func (a Transactions) BeginTermination(ctx context.Context, t Transaction) error {
	err := admin.Retry(ctx, a.client, func() error {
		err := a.fence(ctx, t)
		if !errors.Is(err, kerr.ConcurrentTransactions) {
			return err
		}
		// A coordinator that is busy with another request of the producer gives the same response, and has aborted nothing.
		now, describeErr := a.describeOnce(ctx, t.ID)
		if describeErr == nil && now.State == "Ongoing" {
			return err
		}
		return describeErr
	})
	return admin.WrapError("terminate the transaction of "+t.ID, err)
}

func (a Transactions) fence(ctx context.Context, t Transaction) error {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID, req.TransactionTimeoutMillis = &t.ID, t.TimeoutMs
	resp, err := req.RequestWith(ctx, a.client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}
