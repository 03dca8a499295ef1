package quorum

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// snapshotChunk is the FetchSnapshot size, the default of controller.quorum.fetch.snapshot.max.bytes.
const snapshotChunk = 1 << 20

// Download is a resumable transfer of a snapshot file from the leader.
type Download struct {
	id    SnapshotID
	bytes []byte
}

// NewDownload returns the transfer for a MsgSnap, resuming before if it is for the same snapshot. It returns nil if the
// snapshot has no file.
func NewDownload(message *pb.Message, before *Download) (*Download, error) {
	pos, err := snapshotPosition(message)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: snapshot: %w", ErrInvalidRequest, err)
	case pos.EndOffset == 0:
		return nil, nil
	case before != nil && before.id == pos.snapshotID():
		return before, nil
	}
	return &Download{id: pos.snapshotID()}, nil
}

// Request returns the FetchSnapshot request for the next chunk.
func (d *Download) Request(self Identity, epoch int32) *kmsg.FetchSnapshotRequest {
	req := kmsg.NewPtrFetchSnapshotRequest()
	req.ClusterID = &self.ClusterID
	req.ReplicaID = self.NodeID
	req.MaxBytes = snapshotChunk
	partition := kmsg.NewFetchSnapshotRequestTopicPartition()
	partition.CurrentLeaderEpoch = epoch
	partition.Position = int64(len(d.bytes))
	partition.SnapshotID.EndOffset, partition.SnapshotID.Epoch = d.id.EndOffset, d.id.Epoch
	topic := kmsg.NewFetchSnapshotRequestTopic()
	topic.Topic = kafka.MetadataTopic
	topic.Partitions = append(topic.Partitions, partition)
	req.Topics = append(req.Topics, topic)
	return req
}

// Take appends the chunk in a response and reports whether the file is complete.
func (d *Download) Take(response *kmsg.FetchSnapshotResponse) (whole bool, err error) {
	if response.ErrorCode != 0 {
		return false, fmt.Errorf("FetchSnapshot failed with error code %d", response.ErrorCode)
	}
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
		return false, errors.New("FetchSnapshot response does not have exactly one partition")
	}
	chunk := &response.Topics[0].Partitions[0]
	position := int64(len(d.bytes))
	if chunk.ErrorCode != 0 {
		d.bytes = nil // the snapshot or leader may have changed; restart
		return false, fmt.Errorf("FetchSnapshot of %s at position %d failed with error code %d", d.id, position,
			chunk.ErrorCode)
	}
	sameSnapshot := chunk.SnapshotID.EndOffset == d.id.EndOffset && chunk.SnapshotID.Epoch == d.id.Epoch
	if !sameSnapshot || chunk.Position != position {
		return false, errors.New("FetchSnapshot response has the wrong snapshot ID or position")
	}
	d.bytes = append(d.bytes, chunk.Bytes...)
	if int64(len(d.bytes)) >= chunk.Size {
		return true, nil
	}
	if len(chunk.Bytes) == 0 {
		// The same request would be repeated for ever.
		return false, errors.New("FetchSnapshot response has an empty chunk")
	}
	return false, nil
}

// Complete attaches the downloaded snapshot file to the raft message.
func (d *Download) Complete(message *pb.Message) {
	// The capacity limit forces a copy, because the data may share its array with the sender's message.
	data := message.GetSnapshot().GetData()
	message.Snapshot.Data = append(data[:len(data):len(data)], d.bytes...)
}

// fetchSnapshot downloads a MsgSnap's file from its sender and appends it to the message.
func (m *PeerTransport) fetchSnapshot(ctx context.Context, from Identity, st Statement, message *pb.Message) error {
	key := RaftID(from.NodeID, from.DirectoryID)
	m.mu.Lock()
	before := m.downloads[key]
	m.mu.Unlock()
	d, err := NewDownload(message, before)
	if err != nil || d == nil {
		return err
	}
	// Use the endpoints in the statement: a joining controller has no voter set yet.
	leader, ok := st.Sender(from)
	if !ok {
		return fmt.Errorf("%w: the leader's endpoints are missing", ErrInvalidRequest)
	}
	m.mu.Lock()
	addr := m.address(leader)
	delete(m.downloads, key) // it is stored again only if the transfer fails
	m.mu.Unlock()
	if err := m.fetchChunks(ctx, addr, int32(message.GetTerm()), d); err != nil {
		// Keep the chunks. Over a link that often fails, a large snapshot would otherwise never arrive.
		m.mu.Lock()
		m.downloads[key] = d
		m.mu.Unlock()
		return errors.Join(err, ctx.Err())
	}
	d.Complete(message)
	return nil
}

// fetchChunks downloads the rest of d from the leader of epoch at addr.
func (m *PeerTransport) fetchChunks(ctx context.Context, addr string, epoch int32, d *Download) error {
	conn, err := m.dial(ctx, addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	for {
		began := time.Now()
		whole, err := m.fetchChunk(ctx, conn, epoch, d)
		if err != nil || whole {
			return err
		}
		// Sleep as long as the chunk took, so that the transfer uses at most half of the leader's bandwidth.
		if !chans.Sleep(ctx, time.Since(began)) {
			return ctx.Err()
		}
	}
}

// fetchChunk downloads one chunk. The timeout is per chunk, because a whole snapshot can take any time.
func (m *PeerTransport) fetchChunk(
	ctx context.Context, conn *rpc.Conn, epoch int32, d *Download,
) (whole bool, err error) {
	limited, cancel := context.WithTimeout(ctx, m.o.Timeout)
	defer cancel()
	resp, err := conn.Request(limited, d.Request(m.o.Identity, epoch))
	if err != nil {
		return false, err
	}
	return d.Take(resp.(*kmsg.FetchSnapshotResponse))
}
