package quorum

import (
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

// observerExpiry is how long a silent observer stays in DescribeQuorum's list.
const observerExpiry = 5 * time.Minute

// maxObservers limits the tracked observers, whose IDs are chosen by clients.
const maxObservers = 10_000

// maxFetchBytes limits a response regardless of the request's MaxBytes.
const maxFetchBytes = 8 << 20

// observers serves Fetch and FetchSnapshot of __cluster_metadata-0 to non-voters. It returns only committed batches, so
// observers never need to truncate them. It is safe for concurrent use.
type observers struct {
	clusterID string
	fs        vfs.FS
	dir       string
	log       *log.Log
	status    func() *Status // see Core.trustedStatus
	now       func() time.Time
	code      func(error) int16

	mu   sync.Mutex
	seen map[observerKey]observer
}

type observerKey struct {
	id        int32
	directory kafka.UUID
}

// observer is one observer's fetch progress.
type observer struct {
	fetchOffset  int64
	endAtFetch   int64
	lastFetch    time.Time
	lastCaughtUp time.Time
}

// fetchPoint is where a fetcher's log ends.
type fetchPoint struct {
	Offset int64
	Epoch  int32
}

// logShape is the log state needed to validate a fetch position.
type logShape struct {
	logStart, end int64 // end is the high watermark
	epochs        leaderepoch.Cache
	snapshots     []SnapshotID // oldest first
}

// verdict is the result of validating a fetch position: a snapshot to fetch, a diverging epoch, or neither if valid.
type verdict struct {
	snapshot  *SnapshotID
	diverging *fetchPoint
}

// validate checks a fetcher's offset and epoch against the log.
func (s logShape) validate(at fetchPoint) verdict {
	if n := len(s.snapshots); n > 0 {
		oldest, newest := s.snapshots[0], s.snapshots[n-1]
		// The records between the fetcher's end and the log start have been deleted.
		belowStart := at.Offset < s.logStart
		// The log no longer has the epochs that would show where the fetcher diverges.
		otherEpochAtStart := at.Offset == s.logStart && s.logStart > 0 && at.Epoch != oldest.Epoch
		tooOld := belowStart || otherEpochAtStart || at.Epoch < oldest.Epoch
		switch {
		case at.Offset == 0, tooOld:
			// An empty fetcher gets the snapshot too, which is faster than replaying the whole log.
			return verdict{snapshot: &newest}
		case at.Offset == oldest.EndOffset && at.Epoch == oldest.Epoch:
			return verdict{} // that epoch's batches may already be deleted
		}
	}
	if at.Offset == 0 && s.logStart == 0 {
		return verdict{} // an empty fetcher has nothing that could diverge
	}
	epoch, end := s.epochs.EndOffsetFor(at.Epoch, s.end)
	if epoch < 0 {
		// No records of that epoch are committed, so all of the fetcher's diverge.
		epoch, end = 0, s.end
		if latest, ok := s.epochs.ForOffset(max(s.end-1, 0)); ok {
			epoch = latest
		}
	}
	// The epoch may end above the high watermark, and observers must not learn of uncommitted records.
	end = min(end, s.end)
	if epoch != at.Epoch || at.Offset > end {
		return verdict{diverging: &fetchPoint{Offset: end, Epoch: epoch}}
	}
	return verdict{}
}

// fetch handles a Fetch received on the named listener, waiting up to MaxWaitMillis or until ctx is done.
func (o *observers) fetch(ctx context.Context, req *kmsg.FetchRequest, listener string) *kmsg.FetchResponse {
	resp := req.ResponseKind().(*kmsg.FetchResponse)
	// The cluster ID is optional in the request.
	if req.ClusterID != nil && *req.ClusterID != o.clusterID {
		resp.ErrorCode = o.code(ErrInconsistentClusterID)
		return resp
	}
	if len(req.Topics) != 1 || len(req.Topics[0].Partitions) != 1 || !isMetadataPartition(req.Version, &req.Topics[0]) {
		resp.ErrorCode = o.code(ErrInvalidRequest)
		return resp
	}
	response := kmsg.NewFetchResponseTopicPartition()
	status := o.waitAndRead(ctx, req, &response)
	response.CurrentLeader.LeaderID = status.LeaderID
	response.CurrentLeader.LeaderEpoch = status.LeaderEpoch
	// With the address, an observer can go straight to a leader that is not in its settings (KIP-853).
	if e, ok := o.leaderEndpoint(status, listener); ok && req.Version >= 17 {
		b := kmsg.NewFetchResponseBroker()
		b.NodeID, b.Host, b.Port = status.LeaderID, e.Host, int32(e.Port)
		resp.Brokers = append(resp.Brokers, b)
	}
	topic := kmsg.NewFetchResponseTopic()
	topic.Topic, topic.TopicID = req.Topics[0].Topic, req.Topics[0].TopicID
	topic.Partitions = append(topic.Partitions, response)
	resp.Topics = append(resp.Topics, topic)
	return resp
}

// isMetadataPartition reports whether t names the metadata log: by name up to version 12, by ID from version 13.
func isMetadataPartition(version int16, t *kmsg.FetchRequestTopic) bool {
	if version >= 13 {
		return t.TopicID == TopicID && t.Partitions[0].Partition == 0
	}
	return t.Topic == kafka.MetadataTopic && t.Partitions[0].Partition == 0
}

// waitAndRead fills the partition's response and returns the status that it is based on.
func (o *observers) waitAndRead(
	ctx context.Context, req *kmsg.FetchRequest, response *kmsg.FetchResponseTopicPartition,
) *Status {
	part := &req.Topics[0].Partitions[0]
	at := fetchPoint{Offset: part.FetchOffset, Epoch: part.LastFetchedEpoch}
	view := o.log.View()
	response.HighWatermark, response.LastStableOffset = -1, -1
	response.LogStartOffset = view.LogStartOffset
	view.Release()
	// A fetcher cannot have records of an epoch that it has not heard of.
	validPoint := at.Offset >= 0 && at.Epoch >= 0 && at.Epoch <= part.CurrentLeaderEpoch
	if req.MaxWaitMillis < 0 || !validPoint {
		response.ErrorCode = o.code(ErrInvalidRequest)
		return o.status()
	}
	timeout := time.NewTimer(time.Duration(req.MaxWaitMillis) * time.Millisecond)
	defer timeout.Stop()
	for waited := false; ; waited = true {
		status := o.status()
		err := status.checkEpoch(part.CurrentLeaderEpoch)
		var fenced *FencedLeaderEpochError
		if waited && errors.As(err, &fenced) {
			err = ErrNotLeaderOrFollower // the epoch ended during the wait
		}
		if err != nil {
			response.ErrorCode = o.code(err)
			return status
		}
		if !waited {
			// Note the request once: a later pass is no new sign of life.
			o.note(req, at.Offset, status)
		}
		done, err := o.read(req, at, status, response)
		if err != nil {
			response.ErrorCode = o.code(err)
			return status
		}
		// A fetcher that has sent its high watermark learns of a higher one at once, even without records (KIP-1166).
		newHighWatermark := status.HighWatermark > part.HighWatermark
		if done || req.MaxWaitMillis == 0 || newHighWatermark {
			return status
		}
		select {
		case <-status.Changed():
		case <-timeout.C:
			return status
		case <-ctx.Done():
			return status
		}
	}
}

// read fills the response without waiting and reports whether the fetch can complete.
func (o *observers) read(
	req *kmsg.FetchRequest, at fetchPoint, status *Status, response *kmsg.FetchResponseTopicPartition,
) (done bool, err error) {
	view := o.log.View()
	defer view.Release()
	end := max(status.HighWatermark, view.LogStartOffset)
	response.HighWatermark = status.HighWatermark
	response.LogStartOffset = view.LogStartOffset
	response.LastStableOffset = status.HighWatermark
	if status.HighWatermark < 0 {
		return false, nil // a new leader does not know yet what is committed
	}
	// The log start offset moves before the status lists the snapshot there. An older snapshot would be fatal to an
	// observer that has applied more, so wait for the next status.
	n := len(status.snapshots)
	if n > 0 && status.snapshots[n-1].EndOffset < view.LogStartOffset {
		return false, nil
	}
	shape := logShape{logStart: view.LogStartOffset, end: end, epochs: view.Epochs, snapshots: status.snapshots}
	switch v := shape.validate(at); {
	case v.snapshot != nil:
		// The fetcher must load a snapshot first, with FetchSnapshot (KIP-630).
		response.SnapshotID.EndOffset, response.SnapshotID.Epoch = v.snapshot.EndOffset, v.snapshot.Epoch
		return true, nil
	case v.diverging != nil:
		// The fetcher has records that this log lacks, and must truncate them (KIP-595).
		response.DivergingEpoch.EndOffset, response.DivergingEpoch.Epoch = v.diverging.Offset, v.diverging.Epoch
		return true, nil
	case at.Offset >= end:
		return false, nil // the fetcher is caught up
	}
	// The first batch is returned even if it exceeds the limit, or the fetcher could never pass it.
	maxBytes := int(min(max(req.MaxBytes, 0), maxFetchBytes))
	data, err := view.Read(at.Offset, end, maxBytes, true)
	if err != nil {
		return false, err
	}
	response.RecordBatches, err = readData(data)
	return len(response.RecordBatches) > 0, err
}

// leaderEndpoint returns the leader's address on a listener, if both are known.
func (o *observers) leaderEndpoint(s *Status, listener string) (metadata.VoterEndpoint, bool) {
	v, ok := s.voter(s.LeaderID)
	if !ok {
		return metadata.VoterEndpoint{}, false
	}
	return endpointOf(v, listener)
}

// note records an observer's progress for DescribeQuorum, ignoring voters and negative replica IDs.
func (o *observers) note(req *kmsg.FetchRequest, offset int64, status *Status) {
	key := observerKey{id: req.ReplicaID, directory: req.Topics[0].Partitions[0].ReplicaDirectoryID}
	if req.Version >= 15 {
		key.id = req.ReplicaState.ID // KIP-903 moved the field
	}
	if key.id < 0 {
		return // a tool or consumer, not a node
	}
	// A combined node's broker fetches with its voter's node ID, and is listed as that voter. The same ID with another
	// directory is a controller that waits to replace the voter.
	voter, isVoterNode := status.voter(key.id)
	sameDirectory := key.directory == kafka.UUID{} || key.directory == voter.VoterDirectoryID
	if isVoterNode && sameDirectory {
		return
	}
	now := o.now()
	o.mu.Lock()
	defer o.mu.Unlock()
	seen, known := o.seen[key]
	if !known && len(o.seen) >= maxObservers {
		// Make room by dropping silent observers. Any client can invent IDs, so the table must not grow.
		o.expire(now)
		if len(o.seen) >= maxObservers {
			return // the observer is still served, but not listed
		}
	}
	switch {
	case offset >= status.HighWatermark:
		seen.lastCaughtUp = now
	case offset >= seen.endAtFetch && !seen.lastFetch.IsZero():
		// Under steady writes, a healthy observer is never at the very end. It has all that existed at its previous
		// fetch.
		seen.lastCaughtUp = seen.lastFetch
	}
	seen.fetchOffset = offset
	seen.endAtFetch = status.HighWatermark
	seen.lastFetch = now
	o.seen[key] = seen
}

// list returns the observers that recently fetched from this leader, sorted by node ID.
func (o *observers) list() []kmsg.DescribeQuorumResponseTopicPartitionReplicaState {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.expire(o.now())
	var out []kmsg.DescribeQuorumResponseTopicPartitionReplicaState
	for key, seen := range o.seen {
		r := kmsg.NewDescribeQuorumResponseTopicPartitionReplicaState()
		r.ReplicaID = key.id
		r.ReplicaDirectoryID = key.directory
		r.LogEndOffset = seen.fetchOffset
		r.LastFetchTimestamp = seen.lastFetch.UnixMilli()
		r.LastCaughtUpTimestamp = milliOr(seen.lastCaughtUp)
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b kmsg.DescribeQuorumResponseTopicPartitionReplicaState) int {
		return int(a.ReplicaID) - int(b.ReplicaID)
	})
	return out
}

// expire drops the observers that have been silent. mu is held.
func (o *observers) expire(now time.Time) {
	maps.DeleteFunc(o.seen, func(_ observerKey, seen observer) bool { return now.Sub(seen.lastFetch) > observerExpiry })
}

// forget clears the observer list. It is called when leadership changes.
func (o *observers) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.seen)
}

// fetchSnapshot handles a FetchSnapshot received on the named listener.
func (o *observers) fetchSnapshot(req *kmsg.FetchSnapshotRequest, listener string) *kmsg.FetchSnapshotResponse {
	resp := req.ResponseKind().(*kmsg.FetchSnapshotResponse)
	if req.ClusterID != nil && *req.ClusterID != o.clusterID {
		resp.ErrorCode = o.code(ErrInconsistentClusterID)
		return resp
	}
	if len(req.Topics) != 1 || len(req.Topics[0].Partitions) != 1 {
		resp.ErrorCode = o.code(ErrInvalidRequest)
		return resp
	}
	part := &req.Topics[0].Partitions[0]
	status := o.status()
	response := kmsg.NewFetchSnapshotResponseTopicPartition()
	response.Partition = part.Partition
	response.SnapshotID.EndOffset, response.SnapshotID.Epoch = part.SnapshotID.EndOffset, part.SnapshotID.Epoch
	response.CurrentLeader.LeaderID = status.LeaderID
	response.CurrentLeader.LeaderEpoch = status.LeaderEpoch
	if err := o.readSnapshot(req, part, status, &response); err != nil {
		response.ErrorCode = o.code(err)
	}
	if e, ok := o.leaderEndpoint(status, listener); ok && req.Version >= 1 {
		n := kmsg.NewFetchSnapshotResponseNodeEndpoint()
		n.NodeID, n.Host, n.Port = status.LeaderID, e.Host, e.Port
		resp.NodeEndpoints = append(resp.NodeEndpoints, n)
	}
	topic := kmsg.NewFetchSnapshotResponseTopic()
	topic.Topic = req.Topics[0].Topic
	topic.Partitions = append(topic.Partitions, response)
	resp.Topics = append(resp.Topics, topic)
	return resp
}

// readSnapshot fills the response with the requested chunk of a snapshot file.
func (o *observers) readSnapshot(
	req *kmsg.FetchSnapshotRequest, part *kmsg.FetchSnapshotRequestTopicPartition, status *Status,
	response *kmsg.FetchSnapshotResponseTopicPartition,
) error {
	if req.Topics[0].Topic != kafka.MetadataTopic || part.Partition != 0 {
		return ErrUnknownTopicOrPartition
	}
	if err := status.checkEpoch(part.CurrentLeaderEpoch); err != nil {
		return err
	}
	id := SnapshotID{EndOffset: part.SnapshotID.EndOffset, Epoch: part.SnapshotID.Epoch}
	// A file with that name may exist and still not be a snapshot to serve, like the bootstrap checkpoint.
	if !slices.Contains(status.snapshots, id) {
		return ErrSnapshotNotFound
	}
	f, err := o.fs.OpenFile(filepath.Join(o.dir, id.file()), os.O_RDONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		return ErrSnapshotNotFound // deleted concurrently
	}
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}
	if part.Position < 0 || part.Position >= size {
		return ErrPositionOutOfRange
	}
	response.Size, response.Position = size, part.Position
	maxBytes := int64(min(max(req.MaxBytes, 0), maxFetchBytes))
	response.Bytes = make([]byte, min(maxBytes, size-part.Position))
	if n, err := f.ReadAt(response.Bytes, part.Position); n < len(response.Bytes) {
		return errors.Join(err, io.ErrUnexpectedEOF)
	}
	return nil
}
