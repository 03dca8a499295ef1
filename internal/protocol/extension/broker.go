package extension

import (
	"encoding/binary"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// BrokerIdentity distinguishes a broker from a client on a listener that both use. The incarnation id is random for
// each process and is published only in the metadata log, which client listeners do not serve. It must not appear in
// events, errors or logs. The identity selects a memory budget, and only for a principal with CLUSTER_ACTION.
type BrokerIdentity struct {
	ID          int32
	Incarnation [16]byte
}

// AddTo adds the identity to req.
func (b *BrokerIdentity) AddTo(req *kmsg.ApiVersionsRequest) {
	value := binary.BigEndian.AppendUint32(nil, uint32(b.ID))
	TagBrokerIdentity.Set(&req.UnknownTags, append(value, b.Incarnation[:]...))
}

// ClaimedBroker returns the unverified identity in req, or nil if there is none.
func ClaimedBroker(req *kmsg.ApiVersionsRequest) *BrokerIdentity {
	value := TagBrokerIdentity.Get(&req.UnknownTags)
	if len(value) != 4+16 {
		return nil
	}
	return &BrokerIdentity{int32(binary.BigEndian.Uint32(value)), [16]byte(value[4:])}
}

// AcknowledgeBroker marks the response to a request that has a BrokerIdentity.
func AcknowledgeBroker(resp *kmsg.ApiVersionsResponse) {
	TagBrokerIdentity.Set(&resp.UnknownTags, []byte{})
}

// AcknowledgesBroker reports whether AcknowledgeBroker has marked resp. Apache Kafka does not.
func AcknowledgesBroker(resp *kmsg.ApiVersionsResponse) bool {
	_, present := TagBrokerIdentity.Lookup(&resp.UnknownTags)
	return present
}

// SetClock adds the time of the responding broker to the response to a request that has a BrokerIdentity.
func SetClock(resp *kmsg.ApiVersionsResponse, now time.Time) {
	TagClock.Set(&resp.UnknownTags, appendInt64s(nil, now.UnixMilli()))
}

// ClockOf returns what SetClock has added. ok is false for Apache Kafka and for release 0.1.0.
func ClockOf(resp *kmsg.ApiVersionsResponse) (now time.Time, ok bool) {
	values := int64s(TagClock.Get(&resp.UnknownTags))
	if len(values) == 0 {
		return time.Time{}, false
	}
	return time.UnixMilli(values[0]), true
}

// PingReply lets the broker that has sent a ping find out whether the responding broker may have replaced it.
type PingReply struct {
	// BrokerEpoch is that of the responding broker, or -1 if it does not say.
	BrokerEpoch int64
	// ElectedAt is a metadata offset at or after every election of the responding broker that it has acted on.
	ElectedAt int64
	// CurrentAt is its metadata offset if it is in contact with the active controller, and otherwise -1.
	CurrentAt int64
}

// AddTo adds the reply to resp.
func (p *PingReply) AddTo(resp *kmsg.ApiVersionsResponse) {
	TagPingReply.SetStruct(&resp.UnknownTags, p)
}

// PingReplyOf returns the reply in resp, or nil if the broker has no metadata yet. Apache Kafka and Stele 0.1.0 send none,
// but report their metadata offset as the epoch of the finalized features.
func PingReplyOf(resp *kmsg.ApiVersionsResponse) *PingReply {
	var reply PingReply
	if TagPingReply.ReadStruct(&resp.UnknownTags, &reply) {
		return &reply
	}
	if resp.FinalizedFeaturesEpoch < 0 {
		return nil
	}
	return &PingReply{BrokerEpoch: -1, ElectedAt: resp.FinalizedFeaturesEpoch, CurrentAt: -1}
}

// SetCommittedOffset adds TagCommittedOffset to resp.
func SetCommittedOffset(resp *kmsg.BrokerHeartbeatResponse, offset int64) {
	TagCommittedOffset.Set(&resp.UnknownTags, binary.BigEndian.AppendUint64(nil, uint64(offset)))
}

// CommittedOffsetOf is the inverse of SetCommittedOffset. It returns -1 if resp lacks the field.
func CommittedOffsetOf(resp *kmsg.BrokerHeartbeatResponse) int64 {
	value := TagCommittedOffset.Get(&resp.UnknownTags)
	if len(value) != 8 {
		return -1
	}
	return int64(binary.BigEndian.Uint64(value))
}

// Forwarder describes one attempt of a broker to forward a request (KIP-590). It lets the controller reject an attempt
// that arrives after the broker has made another.
type Forwarder struct {
	Broker      int32
	QuorumEpoch int32
	// ScramUser is set if the client has logged in with a SCRAM credential of the metadata log. The client then gets no
	// delegation token once its user is deleted.
	ScramUser bool
}

// AddTo adds f to req.
func (f Forwarder) AddTo(req *kmsg.EnvelopeRequest) { TagForwarding.SetStruct(&req.UnknownTags, &f) }

// ForwarderOf returns the Forwarder in req. ok is false if there is none, as in a request of Apache Kafka.
func ForwarderOf(req *kmsg.EnvelopeRequest) (f Forwarder, ok bool) {
	if !TagForwarding.ReadStruct(&req.UnknownTags, &f) {
		return Forwarder{}, false
	}
	return f, true
}

// ForwardOutcome is what the controller adds to an Envelope response, in TagForwarding.
type ForwardOutcome struct {
	// MetadataOffset is the offset of the last metadata record that was committed when the controller responded.
	MetadataOffset int64
	// Denials is a JSON list of the operations that the forwarded request was denied, or is empty.
	Denials []byte
}

// BrokerFailure is the error with which a broker's process ends.
type BrokerFailure struct {
	Broker int32  `json:"broker"`
	Cause  string `json:"cause"`
}
