package extension

import (
	"encoding/binary"
	"errors"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// KeyQuorumPeer is Stele's private API between controllers. It replaces Vote, BeginQuorumEpoch and EndQuorumEpoch (keys
// 52 to 54), is served only on controller listeners, and is not advertised.
const KeyQuorumPeer int16 = 32000

// MaxQuorumPeerVersion is the highest version of the QuorumPeer API. The lowest is 0.
const MaxQuorumPeerVersion int16 = 0

// MaxQuorumPeerMessages is the maximum number of Raft messages per request.
const MaxQuorumPeerMessages = 1 << 12

var errQuorumPeerMessageCount = errors.New(
	"malformed message: QuorumPeer message count exceeds the request size or the limit")

// QuorumPeerRequest carries a controller's identity, its quorum formation state and Raft messages. Every request
// identifies its sender, so connections are stateless.
type QuorumPeerRequest struct {
	Version int16

	ClusterID   string
	NodeID      int32
	DirectoryID [16]byte
	// Voters is an encoded Voters record with the sender's current or proposed voter set. It is empty until the sender
	// has discovered all voters.
	Voters []byte
	// Formed is set if the sender has persisted Voters.
	Formed bool
	// Self is an encoded Voters record containing only the sender and its endpoints.
	Self []byte
	// Messages are protobuf-encoded Raft messages.
	Messages [][]byte
}

// QuorumPeerResponse carries the receiver's identity and quorum formation state.
type QuorumPeerResponse struct {
	Version int16

	ErrorCode    int16
	ErrorMessage *string
	// NewestVersion is the receiver's highest supported version of this API.
	NewestVersion int16
	ClusterID     string
	NodeID        int32
	DirectoryID   [16]byte
	Voters        []byte
	Formed        bool
	Self          []byte
	// LeaderEpoch is the receiver's quorum epoch, or 0 if it has none yet. It is tagged field 0.
	LeaderEpoch int32
}

func (*QuorumPeerRequest) Key() int16            { return KeyQuorumPeer }
func (*QuorumPeerRequest) MaxVersion() int16     { return MaxQuorumPeerVersion }
func (r *QuorumPeerRequest) SetVersion(v int16)  { r.Version = v }
func (r *QuorumPeerRequest) GetVersion() int16   { return r.Version }
func (*QuorumPeerRequest) IsFlexible() bool      { return true }
func (*QuorumPeerResponse) Key() int16           { return KeyQuorumPeer }
func (*QuorumPeerResponse) MaxVersion() int16    { return MaxQuorumPeerVersion }
func (r *QuorumPeerResponse) SetVersion(v int16) { r.Version = v }
func (r *QuorumPeerResponse) GetVersion() int16  { return r.Version }
func (*QuorumPeerResponse) IsFlexible() bool     { return true }

// ResponseKind implements kmsg.Request.
func (r *QuorumPeerRequest) ResponseKind() kmsg.Response {
	return &QuorumPeerResponse{Version: r.Version}
}

// RequestKind implements kmsg.Response.
func (r *QuorumPeerResponse) RequestKind() kmsg.Request {
	return &QuorumPeerRequest{Version: r.Version}
}

// AppendTo appends the encoded request.
func (r *QuorumPeerRequest) AppendTo(dst []byte) []byte {
	dst = kbin.AppendCompactString(dst, r.ClusterID)
	dst = kbin.AppendInt32(dst, r.NodeID)
	dst = kbin.AppendUuid(dst, r.DirectoryID)
	dst = kbin.AppendCompactBytes(dst, r.Voters)
	dst = kbin.AppendBool(dst, r.Formed)
	dst = kbin.AppendCompactBytes(dst, r.Self)
	dst = kbin.AppendCompactArrayLen(dst, len(r.Messages))
	for _, m := range r.Messages {
		dst = kbin.AppendCompactBytes(dst, m)
	}
	return append(dst, 0)
}

// AppendTo appends the encoded response.
func (r *QuorumPeerResponse) AppendTo(dst []byte) []byte {
	dst = kbin.AppendInt16(dst, r.ErrorCode)
	dst = kbin.AppendCompactNullableString(dst, r.ErrorMessage)
	dst = kbin.AppendInt16(dst, r.NewestVersion)
	dst = kbin.AppendCompactString(dst, r.ClusterID)
	dst = kbin.AppendInt32(dst, r.NodeID)
	dst = kbin.AppendUuid(dst, r.DirectoryID)
	dst = kbin.AppendCompactBytes(dst, r.Voters)
	dst = kbin.AppendBool(dst, r.Formed)
	dst = kbin.AppendCompactBytes(dst, r.Self)
	if r.LeaderEpoch == 0 {
		return append(dst, 0)
	}
	return kbin.AppendInt32(append(dst, 1, 0, 4), r.LeaderEpoch) // one tagged field: tag 0, four bytes
}

// ReadFrom reads a request. The byte slices alias src.
func (r *QuorumPeerRequest) ReadFrom(src []byte) error {
	b := kbin.Reader{Src: src}
	r.ClusterID, r.NodeID, r.DirectoryID = b.CompactString(), b.Int32(), b.Uuid()
	r.Voters, r.Formed, r.Self = b.CompactBytes(), b.Bool(), b.CompactBytes()
	n := b.CompactArrayLen()
	if !b.Ok() || n < 0 || int(n) > min(len(b.Src), MaxQuorumPeerMessages) {
		return errors.Join(errQuorumPeerMessageCount, b.Complete())
	}
	r.Messages = make([][]byte, 0, n)
	for range n {
		r.Messages = append(r.Messages, b.CompactBytes())
	}
	for tags := b.Uvarint(); tags > 0 && b.Ok(); tags-- { // a request has no tagged field yet
		b.Uvarint()
		b.Span(int(b.Uvarint()))
	}
	return b.Complete()
}

// ReadFrom decodes a response. The byte slices alias src.
func (r *QuorumPeerResponse) ReadFrom(src []byte) error {
	b := kbin.Reader{Src: src}
	r.ErrorCode, r.ErrorMessage, r.NewestVersion = b.Int16(), b.CompactNullableString(), b.Int16()
	r.ClusterID, r.NodeID, r.DirectoryID = b.CompactString(), b.Int32(), b.Uuid()
	r.Voters, r.Formed, r.Self = b.CompactBytes(), b.Bool(), b.CompactBytes()
	for n := b.Uvarint(); n > 0 && b.Ok(); n-- {
		if tag, value := b.Uvarint(), b.Span(int(b.Uvarint())); tag == 0 && len(value) == 4 {
			r.LeaderEpoch = int32(binary.BigEndian.Uint32(value))
		}
	}
	return b.Complete()
}

// Denied reports whether the peer responded with CLUSTER_AUTHORIZATION_FAILED. All other fields are then unset.
func (r *QuorumPeerResponse) Denied() bool {
	const clusterAuthorizationFailed = 31
	return r.ErrorCode == clusterAuthorizationFailed
}
