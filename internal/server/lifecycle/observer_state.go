package lifecycle

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// leader is the quorum's epoch and its leader ID, or noLeader if unknown.
type leader struct {
	id    int32
	epoch int32
}

const noLeader int32 = -1

// position is where an observer's copy of the metadata log ends.
type position struct {
	endOffset int64
	lastEpoch int32
}

// observerState is the pure state machine of a KRaft observer (KIP-595): log end, high watermark and leader.
//
// Batches above the high watermark wait in pending. Only Apache Kafka controllers serve such batches, and they may
// later truncate them.
type observerState struct {
	leader        leader
	highWatermark int64 // -1 until known
	applied       int64 // end offset of the batches returned by advance
	end           position
	epochs        leaderepoch.Cache
	pending       []record.Batch
}

func newObserverState() *observerState {
	return &observerState{leader: leader{id: noLeader}, highWatermark: -1}
}

// errObserver is a fatal error: continuing could build an image that differs from the quorum's.
type errObserver struct{ reason string }

func (e *errObserver) Error() string { return "metadata log: " + e.reason }

func fatalf(format string, args ...any) error {
	return &errObserver{reason: fmt.Sprintf(format, args...)}
}

// errStaleResponse means that a response is from an older quorum epoch.
var errStaleResponse = errors.New("response from an older quorum epoch")

// learn adopts a response's leader and epoch. Two leaders in one epoch violate P3 and are fatal.
func (s *observerState) learn(response leader) error {
	switch {
	case response.epoch < s.leader.epoch:
		return errStaleResponse
	case response.epoch > s.leader.epoch:
		s.leader = response
	case response.id != noLeader && s.leader.id == noLeader:
		s.leader.id = response.id
	case response.id != noLeader && response.id != s.leader.id:
		return fatalf("leaders %d and %d both claim epoch %d", s.leader.id, response.id, response.epoch)
	}
	return nil
}

// forgetLeader clears an unresponsive leader but keeps the epoch.
func (s *observerState) forgetLeader() { s.leader.id = noLeader }

// append adds fetched batches to pending. It stops at a batch that is partial, corrupt or from a newer epoch, which the
// next fetch retries. An offset gap is fatal.
func (s *observerState) append(bytes []byte) error {
	for len(bytes) > 0 {
		size, err := record.Peek(bytes)
		if err != nil || size > len(bytes) {
			return nil
		}
		batch := record.Batch(bytes[:size:size])
		bytes = bytes[size:]
		if err := batch.VerifyCRC(); err != nil {
			return fmt.Errorf("metadata log at offset %d: %w", s.end.endOffset, err)
		}
		if batch.PartitionLeaderEpoch() > s.leader.epoch {
			return nil
		}
		if batch.BaseOffset() != s.end.endOffset {
			return fatalf("batch at offset %d, expected %d", batch.BaseOffset(), s.end.endOffset)
		}
		epochs, _, err := s.epochs.Assign(batch.PartitionLeaderEpoch(), batch.BaseOffset())
		if err != nil {
			return fatalf("batch at offset %d: %v", batch.BaseOffset(), err)
		}
		s.epochs = epochs
		s.pending = append(s.pending, batch)
		s.end = position{endOffset: batch.LastOffset() + 1, lastEpoch: batch.PartitionLeaderEpoch()}
	}
	return nil
}

// advance raises the high watermark, which never falls and never passes the end,
// and returns the batches that may now be applied, in order.
func (s *observerState) advance(highWatermark int64) []record.Batch {
	s.highWatermark = max(s.highWatermark, min(highWatermark, s.end.endOffset))
	ready := 0
	for ready < len(s.pending) && s.pending[ready].LastOffset() < s.highWatermark {
		ready++
	}
	batches := s.pending[:ready:ready]
	s.pending = s.pending[ready:]
	if ready > 0 {
		s.applied = batches[ready-1].LastOffset() + 1
	}
	return batches
}

// truncate drops pending batches after a diverging epoch. Divergence below the high watermark is fatal, because applied
// records cannot be rolled back.
func (s *observerState) truncate(divergingEpoch int32, divergingEnd int64) error {
	target := min(divergingEnd, s.end.endOffset)
	if divergingEpoch > 0 && divergingEnd >= 0 {
		leaderEnd := partitionstate.OffsetAndEpoch{Offset: divergingEnd, Epoch: divergingEpoch}
		target = partitionstate.TruncationFor(leaderEnd, s.epochs, s.highWatermark, s.end.endOffset).To
	}
	if target < max(s.highWatermark, s.applied) {
		return fatalf("leader's log ends at %d in epoch %d, below the high watermark %d of this observer", divergingEnd,
			divergingEpoch, s.highWatermark)
	}
	for len(s.pending) > 0 && s.pending[len(s.pending)-1].LastOffset() >= target {
		s.pending = s.pending[:len(s.pending)-1]
	}
	s.end = position{endOffset: s.applied}
	if n := len(s.pending); n > 0 {
		s.end.endOffset = s.pending[n-1].NextOffset()
	}
	s.epochs = s.epochs.TruncateFromEnd(s.end.endOffset)
	if latest, ok := s.epochs.Latest(); ok {
		s.end.lastEpoch = latest.Epoch
	}
	return nil
}

// restart resets the state to the end of a snapshot.
func (s *observerState) restart(endOffset int64, lastEpoch int32) error {
	if endOffset < s.applied {
		return fatalf("snapshot ends at %d, below offset %d that was applied", endOffset, s.applied)
	}
	epochs, _, err := leaderepoch.Cache{}.Assign(lastEpoch, endOffset)
	if err != nil {
		return err
	}
	s.epochs, s.pending = epochs, nil
	s.end = position{endOffset: endOffset, lastEpoch: lastEpoch}
	s.highWatermark, s.applied = max(s.highWatermark, endOffset), endOffset
	return nil
}
