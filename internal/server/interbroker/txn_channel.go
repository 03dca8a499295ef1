package interbroker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

// ErrTxnNetwork: the transaction's coordinator could not be reached.
var ErrTxnNetwork = errors.New("the coordinator of the transaction could not be reached")

// addForBrokers is the first inter-broker version of AddPartitionsToTxn (KIP-890).
const addForBrokers = 4

// TxnChannelOptions configures a TxnChannel.
type TxnChannelOptions struct {
	Listener       string // inter-broker listener name
	Replicas       *replica.Manager
	Groups         *coordinator.Runtime
	RequestTimeout time.Duration // request.timeout.ms
	// RetryBackoff and RetryMax are the maximum delay and total time of retries on CONCURRENT_TRANSACTIONS
	// (add.partitions.to.txn.retry.backoff.ms and .max.ms).
	RetryBackoff, RetryMax time.Duration
	Now                    func() time.Time // nil: time.Now
}

// TxnChannel sends AddPartitionsToTxn to transaction coordinators and WriteTxnMarkers to partition leaders. Local
// targets are called directly. It is safe for concurrent use.
type TxnChannel struct {
	o            TxnChannelOptions
	broker       *lifecycle.Broker
	coordinators *lifecycle.Peers
	markers      *lifecycle.Peers
	life         context.Context // cancelled by Close
	end          context.CancelFunc
	adds         *rpc.Batcher[int32, *addCall, []*addCall] // by coordinator
	local        func() *coordinator.Transactions
}

// NewTxnChannel creates b's channel. local returns this broker's coordinator, which may be created later.
func NewTxnChannel(b *lifecycle.Broker, local func() *coordinator.Transactions, o TxnChannelOptions) *TxnChannel {
	if o.Now == nil {
		o.Now = time.Now
	}
	self := fmt.Sprintf("broker-%d-", b.NodeID())
	c := &TxnChannel{
		o: o, broker: b, local: local,
		coordinators: lifecycle.NewPeers(b, o.Listener, self+"txn-verifier"),
		markers:      lifecycle.NewPeers(b, o.Listener, self+"txn-markers"),
	}
	c.life, c.end = context.WithCancel(context.Background())
	c.adds = rpc.NewBatcher(rpc.BatcherOptions[int32, *addCall, []*addCall]{
		MaxInFlight: 1,
		NewBacklog:  func() rpc.Backlog[*addCall, []*addCall] { return &addBacklog{} },
		Send:        c.sendAdds,
	})
	return c
}

// Close fails the calls in progress, closes the connections and waits for the sending goroutines.
func (c *TxnChannel) Close() {
	c.end()
	c.coordinators.Close()
	c.markers.Close()
	c.adds.Close()
}

// VerifyProduce adapts Verify for replica.Options.VerifyTxn. It maps coordinator availability errors to
// partitionstate.ErrTxnUnverified, which all producer versions retry.
func (c *TxnChannel) VerifyProduce(ctx context.Context, v replica.TxnVerification) []error {
	results := c.Verify(ctx, v)
	for i, err := range results {
		if errors.Is(err, ErrTxnNetwork) || errors.Is(err, coordinator.ErrLoading) ||
			errors.Is(err, timeline.ErrCoordinatorNotAvailable) || errors.Is(err, timeline.ErrNotCoordinator) {
			results[i] = errors.Join(partitionstate.ErrTxnUnverified, err)
		}
	}
	return results
}

// Verify verifies or adds partitions with the transaction coordinator and returns one error or nil per partition. When
// adding, it retries CONCURRENT_TRANSACTIONS for up to RetryMax.
//
// Besides package txn's errors, it returns producer.ErrInvalidProducerEpoch for a fenced producer and
// producer.ErrInvalidTxnState if this broker is unauthorized. An unavailable coordinator yields ErrTxnNetwork,
// coordinator.ErrLoading, timeline.ErrCoordinatorNotAvailable or timeline.ErrNotCoordinator.
func (c *TxnChannel) Verify(ctx context.Context, v replica.TxnVerification) []error {
	deadline := c.o.Now().Add(c.o.RetryMax)
	for pause := time.Millisecond; ; pause = backoff.Next(pause, 0, max(c.o.RetryBackoff, time.Millisecond)) {
		results := c.verifyOnce(ctx, v)
		isConcurrent := func(err error) bool { return errors.Is(err, txn.ErrConcurrentTransactions) }
		if !v.Add || !slices.ContainsFunc(results, isConcurrent) || c.o.Now().Add(pause).After(deadline) {
			return results
		}
		if !chans.Sleep(ctx, pause) {
			return results
		}
	}
}

func (c *TxnChannel) verifyOnce(ctx context.Context, v replica.TxnVerification) []error {
	req := txn.AddRequest{
		ID: v.TransactionalID, ProducerID: v.ProducerID, ProducerEpoch: v.ProducerEpoch, Version: txn.Version2,
		VerifyOnly: !v.Add, Partitions: slices.Clone(v.Partitions),
	}
	all := func(err error) []error {
		return slices.Repeat([]error{verifyError(err)}, len(req.Partitions))
	}
	leader, err := c.coordinatorOf(req.ID)
	if err != nil {
		return all(err)
	}
	if leader != c.broker.NodeID() {
		return c.addRemotely(ctx, leader, req)
	}
	reply, err := c.local().AddPartitions(ctx, req)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		return all(err)
	}
	results := make([]error, len(req.Partitions))
	for i, missing := range reply.Missing {
		if missing {
			results[i] = txn.ErrTransactionAbortable
		}
	}
	return results
}

// verifyError maps a local coordinator's error to one of Verify's.
func verifyError(err error) error {
	switch {
	case errors.Is(err, txn.ErrProducerFenced):
		return errors.Join(producer.ErrInvalidProducerEpoch, err)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return errors.Join(ErrTxnNetwork, err)
	}
	return err
}

func (c *TxnChannel) coordinatorOf(transactionalID string) (int32, error) {
	image := c.broker.Image()
	topic, ok := image.Topic(kafka.TransactionTopic)
	if !ok {
		return -1, timeline.ErrCoordinatorNotAvailable
	}
	state, ok := topic.Partition(coordinator.PartitionOf(transactionalID, int32(topic.NumPartitions())))
	if !ok || state.Leader < 0 {
		return -1, timeline.ErrCoordinatorNotAvailable
	}
	return state.Leader, nil
}

// An addCall is one transaction's part of an AddPartitionsToTxn request.
type addCall struct {
	req     txn.AddRequest
	results chan []error // buffered
}

// addRemotely queues req for the coordinator on broker id, and waits for the result of each partition.
func (c *TxnChannel) addRemotely(ctx context.Context, id int32, req txn.AddRequest) []error {
	call := &addCall{req: req, results: make(chan []error, 1)}
	if !c.adds.Add(id, call) {
		return call.failed(ErrTxnNetwork)
	}
	select {
	case <-c.life.Done():
		return call.failed(ErrTxnNetwork)
	case results := <-call.results:
		return results
	case <-ctx.Done():
		return call.failed(errors.Join(ErrTxnNetwork, ctx.Err()))
	}
}

func (c *addCall) failed(err error) []error {
	return slices.Repeat([]error{err}, len(c.req.Partitions))
}

// addBacklog is the rpc.Backlog of the calls for one coordinator.
type addBacklog struct{ waiting []*addCall }

// Add implements rpc.Backlog.
func (b *addBacklog) Add(call *addCall) { b.waiting = append(b.waiting, call) }

// Take implements rpc.Backlog. It takes the oldest call of each transactional ID, because the response's results are
// keyed by that ID.
func (b *addBacklog) Take() (calls []*addCall, ok bool) {
	var later []*addCall
	taken := map[string]bool{}
	for _, call := range b.waiting {
		if taken[call.req.ID] {
			later = append(later, call)
			continue
		}
		taken[call.req.ID] = true
		calls = append(calls, call)
	}
	b.waiting = later
	return calls, len(calls) > 0
}

// sendAdds sends calls to the coordinator on broker id in one request, and delivers their results.
func (c *TxnChannel) sendAdds(id int32, calls []*addCall) {
	if c.life.Err() != nil {
		return // the callers stop waiting when the channel is closed
	}
	ctx, cancel := context.WithTimeout(c.life, c.o.RequestTimeout)
	defer cancel()
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	for _, call := range calls {
		t := kmsg.NewAddPartitionsToTxnRequestTransaction()
		t.TransactionalID, t.ProducerID, t.ProducerEpoch, t.VerifyOnly =
			call.req.ID, call.req.ProducerID, call.req.ProducerEpoch, call.req.VerifyOnly
		at := map[string]int{}
		for _, tp := range call.req.Partitions {
			i, ok := at[tp.Topic]
			if !ok {
				i = len(t.Topics)
				at[tp.Topic] = i
				topic := kmsg.NewAddPartitionsToTxnRequestTransactionTopic()
				topic.Topic = tp.Topic
				t.Topics = append(t.Topics, topic)
			}
			t.Topics[i].Partitions = append(t.Topics[i].Partitions, tp.Partition)
		}
		req.Transactions = append(req.Transactions, t)
	}
	resp, err := c.coordinators.Do(ctx, id, req, addForBrokers)
	if err != nil {
		var old *rpc.UnsupportedVersionError
		for _, call := range calls {
			switch {
			case errors.As(err, &old):
				call.results <- make([]error, len(call.req.Partitions)) // pre-KIP-890 coordinator: skip verification
			default:
				call.results <- call.failed(errors.Join(ErrTxnNetwork, err))
			}
		}
		return
	}
	response := resp.(*kmsg.AddPartitionsToTxnResponse)
	for _, call := range calls {
		call.results <- call.read(response)
	}
}

func (c *addCall) read(response *kmsg.AddPartitionsToTxnResponse) []error {
	if response.ErrorCode != 0 {
		return c.failed(addError(response.ErrorCode))
	}
	codes := map[kafka.TopicPartition]int16{}
	for i := range response.Transactions {
		t := &response.Transactions[i]
		if t.TransactionalID != c.req.ID {
			continue
		}
		for k := range t.Topics {
			for _, p := range t.Topics[k].Partitions {
				codes[kafka.TopicPartition{Topic: t.Topics[k].Topic, Partition: p.Partition}] = p.ErrorCode
			}
		}
	}
	results := make([]error, len(c.req.Partitions))
	for i, tp := range c.req.Partitions {
		code, ok := codes[tp]
		if !ok {
			results[i] = ErrTxnNetwork
			continue
		}
		results[i] = addError(code)
	}
	return results
}

// addError maps an AddPartitionsToTxn error code to one of Verify's errors.
func addError(code int16) error {
	err := kerr.ErrorForCode(code)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, kerr.ProducerFenced), errors.Is(err, kerr.InvalidProducerEpoch):
		return producer.ErrInvalidProducerEpoch
	case errors.Is(err, kerr.TransactionAbortable):
		return txn.ErrTransactionAbortable
	case errors.Is(err, kerr.ConcurrentTransactions):
		return txn.ErrConcurrentTransactions
	case errors.Is(err, kerr.InvalidProducerIDMapping):
		return txn.ErrInvalidProducerIDMapping
	case errors.Is(err, kerr.InvalidRequest):
		return txn.ErrInvalidRequest
	case errors.Is(err, kerr.CoordinatorLoadInProgress):
		return coordinator.ErrLoading
	case errors.Is(err, kerr.CoordinatorNotAvailable):
		return timeline.ErrCoordinatorNotAvailable
	case errors.Is(err, kerr.NotCoordinator):
		return timeline.ErrNotCoordinator
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		return producer.ErrInvalidTxnState
	}
	return errors.Join(ErrTxnNetwork, err)
}

// WriteMarkers sends transaction markers to broker id, the leader of their partitions. It returns the outcomes by
// marker and partition, or nil if the request failed.
func (c *TxnChannel) WriteMarkers(
	ctx context.Context, id int32, markers []coordinator.Marker,
) [][]coordinator.MarkerOutcome {
	if id == c.broker.NodeID() {
		return c.writeHere(ctx, markers)
	}
	limited, cancel := context.WithTimeout(ctx, c.o.RequestTimeout)
	defer cancel()
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	for _, m := range markers {
		req.Markers = append(req.Markers, markerRequest(m))
	}
	resp, err := c.markers.Do(limited, id, req, 1)
	if err != nil {
		return nil // the caller looks up the leaders again and retries
	}
	return markerOutcomes(markers, resp.(*kmsg.WriteTxnMarkersResponse))
}

func markerRequest(m coordinator.Marker) kmsg.WriteTxnMarkersRequestMarker {
	marker := kmsg.NewWriteTxnMarkersRequestMarker()
	marker.ProducerID, marker.ProducerEpoch, marker.Committed = m.ProducerID, m.ProducerEpoch, m.Commit
	marker.CoordinatorEpoch, marker.TransactionVersion = m.CoordinatorEpoch, int8(m.Version)
	for _, tp := range m.Partitions {
		n := len(marker.Topics)
		if n == 0 || marker.Topics[n-1].Topic != tp.Topic {
			topic := kmsg.NewWriteTxnMarkersRequestMarkerTopic()
			topic.Topic = tp.Topic
			marker.Topics = append(marker.Topics, topic)
			n++
		}
		marker.Topics[n-1].Partitions = append(marker.Topics[n-1].Partitions, tp.Partition)
	}
	return marker
}

// markerOutcomes matches a response to markers by producer ID and partition.
func markerOutcomes(
	markers []coordinator.Marker, response *kmsg.WriteTxnMarkersResponse,
) [][]coordinator.MarkerOutcome {
	type key struct {
		producerID int64
		tp         kafka.TopicPartition
	}
	codes := map[key]int16{}
	for i := range response.Markers {
		m := &response.Markers[i]
		for k := range m.Topics {
			for _, p := range m.Topics[k].Partitions {
				codes[key{
					m.ProducerID, kafka.TopicPartition{Topic: m.Topics[k].Topic, Partition: p.Partition},
				}] = p.ErrorCode
			}
		}
	}
	outcomes := make([][]coordinator.MarkerOutcome, len(markers))
	for i, m := range markers {
		outcomes[i] = make([]coordinator.MarkerOutcome, len(m.Partitions))
		for k, tp := range m.Partitions {
			if code, ok := codes[key{m.ProducerID, tp}]; ok {
				outcomes[i][k] = markerOutcome(kerr.ErrorForCode(code))
			}
		}
	}
	return outcomes
}

func markerOutcome(err error) coordinator.MarkerOutcome {
	switch {
	case err == nil, errors.Is(err, kerr.UnsupportedForMessageFormat), errors.Is(err, kerr.UnsupportedVersion):
		return coordinator.MarkerWritten
	case errors.Is(err, kerr.PolicyViolation), errors.Is(err, partitionstate.ErrReadOnlyMirror):
		// A failback has made the topic a mirror during the transaction. Its outcome there is now the source's, and
		// retries would keep the transactional ID blocked until the next promotion.
		return coordinator.MarkerWritten
	case errors.Is(err, kerr.InvalidProducerEpoch), errors.Is(err, producer.ErrInvalidProducerEpoch):
		return coordinator.MarkerSuperseded
	case errors.Is(err, kerr.TransactionCoordinatorFenced), errors.Is(err, producer.ErrCoordinatorFenced):
		return coordinator.MarkerRejected
	}
	return coordinator.MarkerRetry
}

func (c *TxnChannel) writeHere(ctx context.Context, markers []coordinator.Marker) [][]coordinator.MarkerOutcome {
	outcomes := make([][]coordinator.MarkerOutcome, len(markers))
	for i, errs := range c.AppendMarkers(ctx, markers) {
		outcomes[i] = make([]coordinator.MarkerOutcome, len(errs))
		for k, err := range errs {
			outcomes[i][k] = markerOutcome(err)
		}
	}
	return outcomes
}

// AppendMarkers writes markers to locally led partitions and waits for the ISR. It returns errors by marker and
// partition, from replica.Manager.Produce or, for __consumer_offsets, coordinator.Runtime.CompleteTransaction.
func (c *TxnChannel) AppendMarkers(ctx context.Context, markers []coordinator.Marker) [][]error {
	errs := make([][]error, len(markers))
	if ctx.Err() != nil { // a late marker could end the producer's next transaction
		for i, m := range markers {
			errs[i] = slices.Repeat([]error{partitionstate.ErrTimedOut}, len(m.Partitions))
		}
		return errs
	}
	now := c.o.Now().UnixMilli()
	type key struct{ marker, partition int }
	var waiting sync.WaitGroup
	// TxnV2 applies to a whole ProduceRequest, so build one per transaction version.
	requests := map[bool]*replica.ProduceRequest{}
	keysOf := map[bool][]key{}
	for i, m := range markers {
		errs[i] = make([]error, len(m.Partitions))
		marker := record.EndTxnMarker{
			Commit: m.Commit, ProducerID: m.ProducerID, ProducerEpoch: m.ProducerEpoch,
			CoordinatorEpoch: m.CoordinatorEpoch,
		}
		v2 := m.Version >= txn.Version2
		for k, tp := range m.Partitions {
			if tp.Topic == kafka.GroupTopic {
				waiting.Go(func() { errs[i][k] = c.o.Groups.CompleteTransaction(ctx, tp.Partition, marker, v2) })
				continue
			}
			req := requests[v2]
			if req == nil {
				req = &replica.ProduceRequest{
					Acks: -1, Timeout: c.o.RequestTimeout, Origin: log.OriginCoordinator, TxnV2: v2,
				}
				requests[v2] = req
			}
			req.Partitions = append(req.Partitions, replica.ProducePartition{
				Topic: tp.Topic, Partition: tp.Partition, Records: record.NewEndTxnBatch(marker, now),
			})
			keysOf[v2] = append(keysOf[v2], key{i, k})
		}
	}
	for v2, req := range requests {
		delayed := c.o.Replicas.Produce(*req)
		waiting.Go(func() {
			select {
			case <-delayed.Done():
				mirrors := c.broker.NewMirrorCheck()
				for n, result := range delayed.Results() {
					at := keysOf[v2][n]
					topic := markers[at.marker].Partitions[at.partition].Topic
					if errors.Is(result.Err, partitionstate.ErrReadOnlyMirror) && !mirrors.Confirms(ctx, topic) {
						// The coordinator gives up a marker for a mirror. After a promotion, the transaction would stay open.
						result.Err = kerr.NotLeaderForPartition
					}
					errs[at.marker][at.partition] = result.Err
				}
			case <-ctx.Done():
				for _, at := range keysOf[v2] {
					errs[at.marker][at.partition] = partitionstate.ErrTimedOut
				}
			}
		})
	}
	waiting.Wait()
	return errs
}
