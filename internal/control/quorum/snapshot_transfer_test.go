package quorum

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/raft/v3/raftpb"
)

func snapshotMessage(end int64) *pb.Message {
	return &pb.Message{Snapshot: &pb.Snapshot{Data: appendPosition(nil, position{Index: 5, Term: 2, EndOffset: end})}}
}

func TestDownloadResumesOnlyTheSameSnapshot(t *testing.T) {
	t.Parallel()
	before := &Download{id: SnapshotID{EndOffset: 9, Epoch: 2}, bytes: []byte("ab")}
	for end, want := range map[int64]int64{9: 2, 10: 0} {
		d, err := NewDownload(snapshotMessage(end), before)
		mustSucceed(t, err)
		if got := d.Request(Identity{}, 2).Topics[0].Partitions[0].Position; got != want {
			t.Errorf("snapshot at %d: expected a request for position %d, got %d", end, want, got)
		}
	}
	if d, err := NewDownload(snapshotMessage(0), before); d != nil || err != nil {
		t.Errorf("expected no download for a snapshot without a file, got %+v, %v", d, err)
	}
	if _, err := NewDownload(&pb.Message{}, nil); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("expected ErrInvalidRequest for a message without a position, got %v", err)
	}
}

func TestDownloadAcceptsOnlyTheNextChunk(t *testing.T) {
	t.Parallel()
	type response = kmsg.FetchSnapshotResponse
	type chunk = kmsg.FetchSnapshotResponseTopicPartition
	for name, c := range map[string]struct {
		change    func(*response, *chunk)
		whole     bool
		kept, err string
	}{
		"last chunk":      {func(*response, *chunk) {}, true, "abcd", "no error"},
		"more to come":    {func(_ *response, c *chunk) { c.Size++ }, false, "abcd", "no error"},
		"request error":   {func(r *response, _ *chunk) { r.ErrorCode = codeInvalidRequest }, false, "ab", "code"},
		"partition error": {func(_ *response, c *chunk) { c.ErrorCode = codeSnapshotNotFound }, false, "", "code"},
		"no topic":        {func(r *response, _ *chunk) { r.Topics = nil }, false, "ab", "exactly one"},
		"no partition":    {func(r *response, _ *chunk) { r.Topics[0].Partitions = nil }, false, "ab", "exactly one"},
		"other offset":    {func(_ *response, c *chunk) { c.SnapshotID.EndOffset++ }, false, "ab", "wrong snapshot"},
		"other epoch":     {func(_ *response, c *chunk) { c.SnapshotID.Epoch++ }, false, "ab", "wrong snapshot"},
		"other position":  {func(_ *response, c *chunk) { c.Position-- }, false, "ab", "or position"},
		"no progress":     {func(_ *response, c *chunk) { c.Bytes = nil }, false, "ab", "empty chunk"},
	} {
		d := &Download{id: SnapshotID{EndOffset: 9, Epoch: 2}, bytes: []byte("ab")}
		next := chunk{Size: 4, Position: 2, Bytes: []byte("cd")}
		next.SnapshotID.EndOffset, next.SnapshotID.Epoch = 9, 2
		r := &response{Topics: []kmsg.FetchSnapshotResponseTopic{{Partitions: []chunk{next}}}}
		c.change(r, &r.Topics[0].Partitions[0])
		whole, err := d.Take(r)
		if whole != c.whole || string(d.bytes) != c.kept || !strings.Contains(errorText(err), c.err) {
			t.Errorf("%s: expected %v, %q and %q, got %v, %q and %v", name, c.whole, c.kept, c.err, whole, d.bytes, err)
		}
	}
}

func TestInterruptedDownloadResumesAndACompleteOneIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := startScripted(t, nil)
		l, _ := linkOf(v)
		file := snapshotFile(t, encodedRecords(t, topicConfig("a", "1")))
		half := int64(len(file)+1) / 2
		var positions []int64
		l.change(func(s *peerScript) {
			s.snapshot = func(req *kmsg.FetchSnapshotRequest) *kmsg.FetchSnapshotResponse {
				if req.ClusterID == nil || req.ReplicaID != 1 || req.MaxBytes != snapshotChunk {
					t.Errorf("expected node 1 to name its cluster and ask for one chunk, got %+v", req)
				}
				at := req.Topics[0].Partitions[0].Position
				positions = append(positions, at)
				if len(positions) == 1 {
					s.delay = time.Hour // from the next request on
				}
				chunk := kmsg.FetchSnapshotResponseTopicPartition{
					Size: int64(len(file)), Position: at, Bytes: file[at:min(at+half, int64(len(file)))],
				}
				chunk.SnapshotID.EndOffset, chunk.SnapshotID.Epoch = installedAt.EndOffset, int32(installedAt.Term)
				return &kmsg.FetchSnapshotResponse{Topics: []kmsg.FetchSnapshotResponseTopic{
					{Partitions: []kmsg.FetchSnapshotResponseTopicPartition{chunk}},
				}}
			}
		})
		offer := func() error {
			defer synctest.Wait()
			return l.receive(t.Context(), requestFrom(t, testVoter(2), snapshotRequest(t, installedAt, nil)))
		}
		expectErrorIs(t, "second chunk times out", offer(), context.DeadlineExceeded)
		l.change(func(s *peerScript) { s.delay, s.dialErr = 0, syscall.ECONNREFUSED })
		expectErrorIs(t, "leader is unreachable", offer(), syscall.ECONNREFUSED)
		l.change(func(s *peerScript) { s.dialErr = nil })
		mustSucceed(t, offer())
		v.advance(0)
		expectEqual(t, "value", configOf(v.Committed(), "a"), "1")
		mustSucceed(t, offer())
		expectList(t, "requested positions", positions, 0, half, half, 0, half)
	})
}

func TestNothingIsDownloadedWithoutAFileOrTheLeadersEndpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := linkOf(startScripted(t, nil))
		onlyVoters := requestFrom(t, testVoter(2), snapshotRequest(t, position{Index: 1}, nil))
		expectErrorIs(t, "snapshot at offset 0", l.receive(t.Context(), onlyVoters), nil)
		anonymous := requestFrom(t, testVoter(2), snapshotRequest(t, installedAt, nil))
		anonymous.Self = nil
		expectErrorIs(t, "no endpoints", l.receive(t.Context(), anonymous), ErrInvalidRequest)
		expectList(t, "dials", l.after(0).dials)
	})
}
