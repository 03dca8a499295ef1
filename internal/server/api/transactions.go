package api

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/network"
)

// First API versions of the KIP-890 transaction protocol.
const (
	addPartitionsByBrokers = 4 // AddPartitionsToTxn sent by brokers
	endTxnV2               = 5
)

// authorizeTransactionalID reports whether the request's principal may perform op on a transactional id.
func authorizeTransactionalID(r *network.Request, op security.Operation, id string) bool {
	return r.Authorize(op, security.Resource{Type: security.TransactionalID, Name: id})
}

// txnClient identifies the sender as the owner of a transaction. The id is truncated because it is kept for days.
func txnClient(r *network.Request) txn.Client {
	return txn.Client{ID: fmt.Sprintf("%.255s", r.ClientID), Host: hostText(r.ClientAddr), Owner: r.Owner()}
}

// fencedBefore returns err's code, with INVALID_PRODUCER_EPOCH instead of PRODUCER_FENCED for versions below known.
func fencedBefore(known, version int16, err error) int16 {
	code := errorCode(err)
	if code == kerr.ProducerFenced.Code && version < known {
		return kerr.InvalidProducerEpoch.Code
	}
	return code
}

// transactionErrorBefore maps transaction errors to codes that older Produce versions support.
func transactionErrorBefore(version int16, code int16) int16 {
	switch {
	case code == kerr.TransactionAbortable.Code && version < 11:
		return kerr.InvalidTxnState.Code
	case code == kerr.ConcurrentTransactions.Code && version < 12:
		return kerr.NotEnoughReplicas.Code
	}
	return code
}

// initTransactional assigns a transactional producer's id and epoch, and fences its previous instance. v3 adds epoch
// bumps (KIP-360); v4 adds PRODUCER_FENCED.
func (a *brokerAPI) initTransactional(
	r *network.Request, req *kmsg.InitProducerIDRequest,
) *kmsg.InitProducerIDResponse {
	resp := req.ResponseKind().(*kmsg.InitProducerIDResponse)
	resp.ProducerID, resp.ProducerEpoch = -1, -1
	if !authorizeTransactionalID(r, security.Write, *req.TransactionalID) {
		resp.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
		return resp
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.Config.Duration(config.RequestTimeoutMs))
	defer cancel()
	reply, err := a.Txns.InitProducerID(ctx, txn.InitRequest{
		ID: *req.TransactionalID, TimeoutMs: req.TransactionTimeoutMillis, ProducerID: req.ProducerID,
		ProducerEpoch: req.ProducerEpoch, Client: txnClient(r), Connection: connectionOf(r),
	})
	closeIfLate(r, err)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		resp.ErrorCode = fencedBefore(4, req.Version, coordinatorError(err))
		return resp
	}
	resp.ProducerID, resp.ProducerEpoch = reply.ProducerID, reply.ProducerEpoch
	return resp
}

// coordinatorError maps a timeout or cancellation to COORDINATOR_NOT_AVAILABLE and returns other errors unchanged.
func coordinatorError(err error) error {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return kerr.CoordinatorNotAvailable
	}
	return err
}

// addPartitionsToTxn adds partitions to transactions. v2 adds PRODUCER_FENCED. v4 is for brokers only, and adds
// batching and verify-only mode (KIP-890).
func (a *brokerAPI) addPartitionsToTxn(
	r *network.Request, req *kmsg.AddPartitionsToTxnRequest,
) *kmsg.AddPartitionsToTxnResponse {
	resp := req.ResponseKind().(*kmsg.AddPartitionsToTxnResponse)
	if req.Version >= addPartitionsByBrokers {
		if !authorizeNode(r) {
			resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
			return resp
		}
		resp.Transactions = make([]kmsg.AddPartitionsToTxnResponseTransaction, len(req.Transactions))
		var completed sync.WaitGroup
		for i := range req.Transactions {
			t := &req.Transactions[i]
			topics := make([]kmsg.AddPartitionsToTxnRequestTopic, len(t.Topics))
			for k := range t.Topics {
				topics[k].Topic, topics[k].Partitions = t.Topics[k].Topic, t.Topics[k].Partitions
			}
			add := txn.AddRequest{
				ID: t.TransactionalID, ProducerID: t.ProducerID, ProducerEpoch: t.ProducerEpoch, Version: txn.Version2,
				VerifyOnly: t.VerifyOnly,
			}
			completed.Go(func() {
				out := kmsg.NewAddPartitionsToTxnResponseTransaction()
				out.TransactionalID = add.ID
				for _, topic := range a.addToTransaction(r, req.Version, add, topics) {
					t := kmsg.NewAddPartitionsToTxnResponseTransactionTopic()
					t.Topic = topic.Topic
					for _, p := range topic.Partitions {
						t.Partitions = append(t.Partitions, kmsg.AddPartitionsToTxnResponseTransactionTopicPartition(p))
					}
					out.Topics = append(out.Topics, t)
				}
				resp.Transactions[i] = out
			})
		}
		completed.Wait()
		return resp
	}
	add := txn.AddRequest{
		ID: req.TransactionalID, ProducerID: req.ProducerID, ProducerEpoch: req.ProducerEpoch, Version: txn.Version0,
		Client: txnClient(r), Connection: connectionOf(r),
	}
	resp.Topics = a.addToTransaction(r, req.Version, add, req.Topics)
	return resp
}

// addToTransaction handles one transaction. If any partition is invalid, none is added.
func (a *brokerAPI) addToTransaction(
	r *network.Request, version int16, add txn.AddRequest, topics []kmsg.AddPartitionsToTxnRequestTopic,
) []kmsg.AddPartitionsToTxnResponseTopic {
	client := version < addPartitionsByBrokers
	out := make([]kmsg.AddPartitionsToTxnResponseTopic, len(topics))
	each := func(code func(topic string, partition int32) int16) {
		for i := range topics {
			t := kmsg.NewAddPartitionsToTxnResponseTopic()
			t.Topic = topics[i].Topic
			for _, partition := range topics[i].Partitions {
				p := kmsg.NewAddPartitionsToTxnResponseTopicPartition()
				p.Partition, p.ErrorCode = partition, code(t.Topic, partition)
				t.Partitions = append(t.Partitions, p)
			}
			out[i] = t
		}
	}
	all := func(code int16) { each(func(string, int32) int16 { return code }) }
	if client && !authorizeTransactionalID(r, security.Write, add.ID) {
		all(kerr.TransactionalIDAuthorizationFailed.Code)
		return out
	}
	image, bad := a.image(), false
	mirrors, mayBePromoted := a.Broker.NewMirrorCheck(), false
	each(func(topic string, partition int32) int16 {
		add.Partitions = append(add.Partitions, kafka.TopicPartition{Topic: topic, Partition: partition})
		err := a.mayAdd(r, image, client, topic, partition)
		if err == nil {
			return kerr.OperationNotAttempted.Code
		}
		if err == kerr.PolicyViolation && !mirrors.Confirms(r.Context(), topic) {
			mayBePromoted = true
		}
		bad = true
		return err.Code
	})
	if mayBePromoted {
		all(kerr.NotCoordinator.Code)
	}
	if bad {
		return out
	}
	reply, err := a.Txns.AddPartitions(r.Context(), add)
	closeIfLate(r, err)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		all(fencedBefore(2, version, coordinatorError(err)))
		return out
	}
	n := 0
	each(func(string, int32) int16 {
		n++
		if reply.Missing != nil && reply.Missing[n-1] {
			return kerr.TransactionAbortable.Code
		}
		return 0
	})
	return out
}

func (a *brokerAPI) mayAdd(
	r *network.Request, image *metadata.Image, client bool, topic string, partition int32,
) *kerr.Error {
	if client && (internalTopics[topic] || !authorizeTopic(r, security.Write, topic)) {
		return kerr.TopicAuthorizationFailed
	}
	if _, ok := image.Partition(topic, partition); !ok {
		return kerr.UnknownTopicOrPartition
	}
	// For a broker's request, the partition's leader has checked that already.
	if t, _ := image.Topic(topic); client && image.MirroredTopic(t.ID).ReadOnly() {
		return kerr.PolicyViolation
	}
	return nil
}

// addOffsetsToTxn adds a group's __consumer_offsets partition to a transaction. v2 adds PRODUCER_FENCED.
func (a *brokerAPI) addOffsetsToTxn(
	r *network.Request, req *kmsg.AddOffsetsToTxnRequest,
) *kmsg.AddOffsetsToTxnResponse {
	resp := req.ResponseKind().(*kmsg.AddOffsetsToTxnResponse)
	if !authorizeTransactionalID(r, security.Write, req.TransactionalID) {
		resp.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
		return resp
	}
	if !authorizeGroup(r, security.Read, req.Group) {
		resp.ErrorCode = kerr.GroupAuthorizationFailed.Code
		return resp
	}
	partition, ok := a.Groups.PartitionFor(req.Group)
	if !ok {
		a.creating.internal(kafka.GroupTopic)
		resp.ErrorCode = kerr.CoordinatorNotAvailable.Code
		return resp
	}
	reply, err := a.Txns.AddPartitions(r.Context(), txn.AddRequest{
		ID: req.TransactionalID, ProducerID: req.ProducerID, ProducerEpoch: req.ProducerEpoch, Version: txn.Version0,
		Partitions: []kafka.TopicPartition{{Topic: kafka.GroupTopic, Partition: partition}}, Client: txnClient(r),
		Connection: connectionOf(r),
	})
	closeIfLate(r, err)
	if err == nil {
		err = reply.Err
	}
	resp.ErrorCode = fencedBefore(2, req.Version, coordinatorError(err))
	return resp
}

// endTxn commits or aborts a transaction. v2 adds PRODUCER_FENCED; v5 returns a new producer epoch (KIP-890).
func (a *brokerAPI) endTxn(r *network.Request, req *kmsg.EndTxnRequest) *kmsg.EndTxnResponse {
	resp := req.ResponseKind().(*kmsg.EndTxnResponse)
	resp.ProducerID, resp.ProducerEpoch = -1, -1
	if !authorizeTransactionalID(r, security.Write, req.TransactionalID) {
		resp.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
		return resp
	}
	version := txn.Version0
	if req.Version >= endTxnV2 {
		version = txn.Version2
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.Config.Duration(config.RequestTimeoutMs))
	defer cancel()
	reply, err := a.Txns.EndTxn(ctx, txn.EndRequest{
		ID: req.TransactionalID, ProducerID: req.ProducerID, ProducerEpoch: req.ProducerEpoch, Commit: req.Commit,
		Version: version, Client: txnClient(r), Connection: connectionOf(r),
	})
	closeIfLate(r, err)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		resp.ErrorCode = fencedBefore(2, req.Version, coordinatorError(err))
		return resp
	}
	if req.Version >= endTxnV2 {
		resp.ProducerID, resp.ProducerEpoch = reply.ProducerID, reply.ProducerEpoch
	}
	return resp
}

// txnOffsetsByID is the first version of TxnOffsetCommit that names topics by id.
const txnOffsetsByID = 6

// txnOffsetCommit stores offsets that become visible when the transaction commits.
//
// Versions: v2 leader epoch; v3 group membership; v4 TRANSACTION_ABORTABLE; v5 implicit AddOffsetsToTxn (KIP-890); v6
// topic ids.
func (a *brokerAPI) txnOffsetCommit(
	r *network.Request, req *kmsg.TxnOffsetCommitRequest,
) *kmsg.TxnOffsetCommitResponse {
	image := a.image()
	var whole error
	switch {
	case !authorizeTransactionalID(r, security.Write, req.TransactionalID):
		whole = kerr.TransactionalIDAuthorizationFailed
	case !authorizeGroup(r, security.Read, req.Group):
		whole = kerr.GroupAuthorizationFailed
	}
	var results partitionResults
	admitted := *req
	admitted.Topics = nil
	for i := range req.Topics {
		topic := &req.Topics[i]
		known, found := topicByIDOrName(image, req.Version >= txnOffsetsByID, topic.TopicID, topic.Topic)
		kept := kmsg.NewTxnOffsetCommitRequestTopic()
		if found {
			kept.Topic, kept.TopicID = known.Name, known.ID
		}
		for k := range topic.Partitions {
			err := whole
			if err == nil {
				err = a.admitOffset(r, req.Version >= txnOffsetsByID, topic.Topic, known, found,
					topic.Partitions[k].Partition)
			}
			results = append(results, err)
			if err == nil {
				kept.Partitions = append(kept.Partitions, topic.Partitions[k])
			}
		}
		if len(kept.Partitions) > 0 {
			admitted.Topics = append(admitted.Topics, kept)
		}
	}
	if len(admitted.Topics) > 0 {
		reply, err := a.commitInTransaction(r, &admitted)
		closeIfLate(r, err)
		results.complete(reply, coordinatorError(err))
	}
	resp := req.ResponseKind().(*kmsg.TxnOffsetCommitResponse)
	for i := range req.Topics {
		out := kmsg.NewTxnOffsetCommitResponseTopic()
		out.Topic, out.TopicID = req.Topics[i].Topic, req.Topics[i].TopicID
		for k := range req.Topics[i].Partitions {
			p := kmsg.NewTxnOffsetCommitResponseTopicPartition()
			p.Partition = req.Topics[i].Partitions[k].Partition
			p.ErrorCode = txnOffsetCode(req.Version, results.next())
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

// commitInTransaction commits validated offsets, after verifying the transaction with its coordinator.
func (a *brokerAPI) commitInTransaction(r *network.Request, req *kmsg.TxnOffsetCommitRequest) (*group.CommitReply, error) {
	ctx, cancel := context.WithTimeout(r.Context(), a.Config.Duration(config.RequestTimeoutMs))
	defer cancel()
	verify := func(ctx context.Context, partition int32, add bool) error {
		return a.Txn.Verify(ctx, replica.TxnVerification{
			TransactionalID: req.TransactionalID, ProducerID: req.ProducerID, ProducerEpoch: req.ProducerEpoch,
			Add:        add,
			Partitions: []kafka.TopicPartition{{Topic: kafka.GroupTopic, Partition: partition}},
		})[0]
	}
	return a.Groups.TxnOffsetCommit(ctx, committerOf(r, req.MemberID), req, verify)
}

// txnOffsetCode returns the TxnOffsetCommit error code for one partition.
func txnOffsetCode(version int16, err error) int16 {
	if errors.Is(err, interbroker.ErrTxnNetwork) {
		err = kerr.CoordinatorLoadInProgress
	}
	code := errorCode(err)
	switch {
	case code == kerr.TransactionAbortable.Code && version < 4:
		return kerr.InvalidTxnState.Code
	case code == kerr.CoordinatorLoadInProgress.Code && version < 2:
		return kerr.CoordinatorNotAvailable.Code // old clients do not retry COORDINATOR_LOAD_IN_PROGRESS
	}
	return code
}

// describeTransactions returns the state of transactional ids (KIP-664).
func (a *brokerAPI) describeTransactions(
	r *network.Request, req *kmsg.DescribeTransactionsRequest,
) *kmsg.DescribeTransactionsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeTransactionsResponse)
	for _, id := range req.TransactionalIDs {
		out := kmsg.NewDescribeTransactionsResponseTransactionState()
		out.TransactionalID, out.ProducerID, out.ProducerEpoch, out.StartTimestamp = id, -1, -1, -1
		out.Topics = []kmsg.DescribeTransactionsResponseTransactionStateTopic{}
		a.describeTransaction(r, id, &out)
		if !r.Reserve(&out) {
			return resp
		}
		resp.TransactionStates = append(resp.TransactionStates, out)
	}
	return resp
}

func (a *brokerAPI) describeTransaction(
	r *network.Request, id string, out *kmsg.DescribeTransactionsResponseTransactionState,
) {
	if !authorizeTransactionalID(r, security.Describe, id) {
		out.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
		return
	}
	found, err := a.Txns.Describe(r.Context(), id)
	if err == nil {
		err = found.Err
	}
	if err != nil {
		out.ErrorCode = errorCode(coordinatorError(err))
		return
	}
	out.State, out.TimeoutMillis, out.StartTimestamp = found.State.String(), found.TimeoutMs, found.Start
	out.ProducerID, out.ProducerEpoch = found.ProducerID, found.ProducerEpoch
	for _, tp := range found.Partitions {
		if !permitsTopic(r, security.Describe, tp.Topic) {
			continue
		}
		n := len(out.Topics)
		if n == 0 || out.Topics[n-1].Topic != tp.Topic {
			t := kmsg.NewDescribeTransactionsResponseTransactionStateTopic()
			t.Topic = tp.Topic
			out.Topics = append(out.Topics, t)
			n++
		}
		out.Topics[n-1].Partitions = append(out.Topics[n-1].Partitions, tp.Partition)
	}
	if found.Client.Host != "" {
		extension.SetTransactionClient(out, found.Client.ID, found.Client.Host)
	}
}

// listTransactions lists the transactional ids that this broker coordinates (KIP-664). v1 adds a duration filter and v2
// an id pattern.
func (a *brokerAPI) listTransactions(
	r *network.Request, req *kmsg.ListTransactionsRequest,
) *kmsg.ListTransactionsResponse {
	resp := req.ResponseKind().(*kmsg.ListTransactionsResponse)
	resp.UnknownStateFilters, resp.TransactionStates = []string{}, []kmsg.ListTransactionsResponseTransactionState{}
	slices.Sort(req.ProducerIDFilters)
	filter := txn.Filter{ProducerIDs: req.ProducerIDFilters, Duration: -1}
	seen := map[string]bool{}
	for _, name := range req.StateFilters {
		if seen[name] {
			continue
		}
		seen[name] = true
		if state, ok := txn.ParseState(name); ok {
			filter.States = append(filter.States, state)
		} else {
			resp.UnknownStateFilters = append(resp.UnknownStateFilters, name)
		}
	}
	filter.NoState = len(req.StateFilters) > 0 && len(filter.States) == 0
	if req.Version >= 1 && req.DurationFilterMillis >= 0 {
		filter.Duration = saturate.Millis(req.DurationFilterMillis)
	}
	var pattern *regexp.Regexp
	if req.Version >= 2 && req.TransactionalIDPattern != nil && *req.TransactionalIDPattern != "" {
		var err error
		if pattern, err = group.CompileRegex(*req.TransactionalIDPattern); err != nil {
			resp.ErrorCode = errorCode(txn.ErrInvalidRegularExpression)
			return resp
		}
	}
	ctx := r.Context()
	listed, coverage, err := a.Txns.List(ctx, filter)
	r.StartClock()
	// ACLs come first: the time that a pattern takes on an id would reveal the id, letter by letter.
	listed = slices.DeleteFunc(listed, func(one txn.Listed) bool {
		return !r.Permits(security.Describe, security.Resource{Type: security.TransactionalID, Name: one.ID})
	})
	if err == nil && pattern != nil {
		listed, err = matchingIDs(ctx, listed, pattern)
	}
	if err != nil {
		resp.ErrorCode = errorCode(coordinatorError(err))
		return resp
	}
	coverage.AddTo(&resp.UnknownTags, &req.UnknownTags)
	for _, one := range listed {
		out := kmsg.NewListTransactionsResponseTransactionState()
		out.TransactionalID, out.ProducerID, out.TransactionState = one.ID, one.ProducerID, one.State.String()
		resp.TransactionStates = append(resp.TransactionStates, out)
	}
	return resp
}

// patternTimeout bounds the matching of one ListTransactions pattern against all ids.
const patternTimeout = 2 * time.Second

// matchingIDs filters listed in place. It returns txn.ErrInvalidRegularExpression if that takes too long.
func matchingIDs(ctx context.Context, listed []txn.Listed, pattern *regexp.Regexp) ([]txn.Listed, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, patternTimeout, txn.ErrInvalidRegularExpression)
	defer cancel()
	listed = slices.DeleteFunc(listed, func(one txn.Listed) bool {
		return ctx.Err() != nil || !pattern.MatchReader(interruptibleRunes{ctx, strings.NewReader(one.ID)})
	})
	return listed, context.Cause(ctx)
}

// interruptibleRunes ends its input when ctx ends: a large pattern can take a minute for a single long id.
type interruptibleRunes struct {
	ctx  context.Context
	text *strings.Reader
}

func (r interruptibleRunes) ReadRune() (rune, int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, 0, err
	}
	return r.text.ReadRune()
}
