package api

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// maxMarkersInFlight limits the markers of one request that wait for replication at the same time.
const maxMarkersInFlight = 1000

// markedPartition identifies a marker by producer and partition.
type markedPartition struct {
	producerID int64
	topic      string
	partition  int32
}

// writeTxnMarkers appends transaction markers to local leaders and responds once the ISR has them. It is sent by
// transaction coordinators, and by administrators to abort a hanging transaction. v2 adds the transaction version
// (KIP-1228).
func (a *brokerAPI) writeTxnMarkers(
	r *network.Request, req *kmsg.WriteTxnMarkersRequest,
) *kmsg.WriteTxnMarkersResponse {
	w := markerWriter{
		write: func(markers []coordinator.Marker) [][]error { return a.Txn.AppendMarkers(r.Context(), markers) },
		codes: map[markedPartition]int16{}, waiting: map[markedPartition]bool{},
	}
	// An administrator may abort a transaction without CLUSTER_ACTION, which must not be audited as a denial.
	allowed := (permitsCluster(r, security.Alter) && !permitsCluster(r, security.ClusterAction)) || authorizeNode(r)
	for i := range req.Markers {
		if allowed {
			w.add(&req.Markers[i], a.checkMarker)
		} else {
			eachMarked(&req.Markers[i], func(p markedPartition) { w.codes[p] = kerr.ClusterAuthorizationFailed.Code })
		}
	}
	w.flush()
	return markersResponse(req, w.codes)
}

// eachMarked calls fn with the partitions of a marker, in order.
func eachMarked(m *kmsg.WriteTxnMarkersRequestMarker, fn func(markedPartition)) {
	for i := range m.Topics {
		for _, partition := range m.Topics[i].Partitions {
			fn(markedPartition{m.ProducerID, m.Topics[i].Topic, partition})
		}
	}
}

// markerWriter writes the markers of a request in batches, so that they are replicated concurrently.
type markerWriter struct {
	write   func([]coordinator.Marker) [][]error
	codes   map[markedPartition]int16 // result of each marker
	markers []coordinator.Marker      // next batch
	waiting map[markedPartition]bool  // partitions in the next batch
}

// add queues a marker once for each of its partitions, except those for which reject returns an error.
func (w *markerWriter) add(
	m *kmsg.WriteTxnMarkersRequestMarker, reject func(*kmsg.WriteTxnMarkersRequestMarker, markedPartition) *kerr.Error,
) {
	marker := coordinator.Marker{
		ProducerID: m.ProducerID, ProducerEpoch: m.ProducerEpoch, Commit: m.Committed,
		CoordinatorEpoch: m.CoordinatorEpoch, Version: int16(m.TransactionVersion),
	}
	take := func() {
		if len(marker.Partitions) > 0 {
			w.markers = append(w.markers, marker)
			marker.Partitions = nil
		}
	}
	named := map[markedPartition]bool{}
	eachMarked(m, func(p markedPartition) {
		if named[p] {
			return
		}
		named[p] = true
		if w.waiting[p] || len(w.waiting) == maxMarkersInFlight { // keeps a producer's markers in order
			take()
			w.flush()
		}
		if err := reject(m, p); err != nil {
			w.codes[p] = err.Code
			return
		}
		w.waiting[p] = true
		marker.Partitions = append(marker.Partitions, kafka.TopicPartition{Topic: p.topic, Partition: p.partition})
	})
	take()
}

// flush writes the queued markers and stores their results.
func (w *markerWriter) flush() {
	if len(w.markers) == 0 {
		return
	}
	for i, errs := range w.write(w.markers) {
		for k, err := range errs {
			tp := w.markers[i].Partitions[k]
			w.codes[markedPartition{w.markers[i].ProducerID, tp.Topic, tp.Partition}] = markerCode(tp.Topic, err)
		}
	}
	w.markers = nil
	clear(w.waiting)
}

// markerCode returns the error code for one marker. Group coordinator errors become NOT_LEADER_OR_FOLLOWER, so that the
// sender looks up the leader and retries.
func markerCode(topic string, err error) int16 {
	code := errorCode(err)
	if topic == kafka.GroupTopic {
		switch code {
		case kerr.CoordinatorLoadInProgress.Code, kerr.CoordinatorNotAvailable.Code, kerr.NotCoordinator.Code:
			return kerr.NotLeaderForPartition.Code
		}
	}
	return code
}

// checkMarker runs the checks that do not need the log.
func (a *brokerAPI) checkMarker(m *kmsg.WriteTxnMarkersRequestMarker, p markedPartition) *kerr.Error {
	if m.ProducerID < 0 || m.ProducerEpoch < 0 || m.TransactionVersion < 0 {
		return kerr.InvalidRequest
	}
	if _, err := a.Replicas.Partition(p.topic, p.partition); err != nil {
		return kerr.UnknownTopicOrPartition // makes the coordinator look up the leader again
	}
	return nil
}

// markersResponse groups results by producer id, in request order. As in Kafka, two markers for the same producer and
// partition share one result.
func markersResponse(req *kmsg.WriteTxnMarkersRequest, codes map[markedPartition]int16) *kmsg.WriteTxnMarkersResponse {
	resp := req.ResponseKind().(*kmsg.WriteTxnMarkersResponse)
	type inProducer struct {
		producerID int64
		topic      string
	}
	producers, topics, done := map[int64]int{}, map[inProducer]int{}, map[markedPartition]bool{}
	for i := range req.Markers {
		eachMarked(&req.Markers[i], func(p markedPartition) {
			if done[p] {
				return
			}
			done[p] = true
			at, ok := producers[p.producerID]
			if !ok {
				at = len(resp.Markers)
				producers[p.producerID] = at
				marker := kmsg.NewWriteTxnMarkersResponseMarker()
				marker.ProducerID = p.producerID
				resp.Markers = append(resp.Markers, marker)
			}
			marker := &resp.Markers[at]
			topic := inProducer{p.producerID, p.topic}
			if at, ok = topics[topic]; !ok {
				at = len(marker.Topics)
				topics[topic] = at
				t := kmsg.NewWriteTxnMarkersResponseMarkerTopic()
				t.Topic = p.topic
				marker.Topics = append(marker.Topics, t)
			}
			out := kmsg.NewWriteTxnMarkersResponseMarkerTopicPartition()
			out.Partition, out.ErrorCode = p.partition, codes[p]
			marker.Topics[at].Partitions = append(marker.Topics[at].Partitions, out)
		})
	}
	return resp
}
