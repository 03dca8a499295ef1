package extension

import (
	"encoding/binary"
	"math"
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

// Forwarder describes one attempt of a broker to forward a request (KIP-590). It lets the controller reject an attempt
// that arrives after the broker has made another.
type Forwarder struct {
	Broker      int32
	QuorumEpoch int32
}

// AddTo adds f to req.
func (f Forwarder) AddTo(req *kmsg.EnvelopeRequest) {
	value := binary.BigEndian.AppendUint32(nil, uint32(f.Broker))
	TagForwarder.Set(&req.UnknownTags, binary.BigEndian.AppendUint32(value, uint32(f.QuorumEpoch)))
}

// ForwarderOf returns the Forwarder in req. ok is false if there is none, as in a request of Apache Kafka.
func ForwarderOf(req *kmsg.EnvelopeRequest) (f Forwarder, ok bool) {
	value := TagForwarder.Get(&req.UnknownTags)
	if len(value) != 4+4 {
		return Forwarder{}, false
	}
	return Forwarder{int32(binary.BigEndian.Uint32(value)), int32(binary.BigEndian.Uint32(value[4:]))}, true
}

const (
	silentBrokerBytes = 4 + 8 + 8
	maxSilentBrokers  = 2
)

// SilentBroker is a broker incarnation that has not responded to pings for some time.
type SilentBroker struct {
	ID    int32
	Epoch int64
	For   time.Duration
}

// SetSilentBrokers adds silent brokers to a heartbeat.
func SetSilentBrokers(req *kmsg.BrokerHeartbeatRequest, all []SilentBroker) {
	var field []byte
	for _, s := range all {
		field = binary.BigEndian.AppendUint32(field, uint32(s.ID))
		field = binary.BigEndian.AppendUint64(field, uint64(s.Epoch))
		field = binary.BigEndian.AppendUint64(field, uint64(s.For.Milliseconds()))
	}
	if field != nil {
		TagSilentBrokers.Set(&req.UnknownTags, field)
	}
}

// SilentBrokers returns the first two entries that SetSilentBrokers added, because a broker has no more neighbors.
func SilentBrokers(req *kmsg.BrokerHeartbeatRequest) (all []SilentBroker) {
	field := TagSilentBrokers.Get(&req.UnknownTags)
	for ; len(field) >= silentBrokerBytes && len(all) < maxSilentBrokers; field = field[silentBrokerBytes:] {
		ms := min(binary.BigEndian.Uint64(field[12:]), math.MaxInt32) // more could overflow
		all = append(all, SilentBroker{
			ID: int32(binary.BigEndian.Uint32(field)), Epoch: int64(binary.BigEndian.Uint64(field[4:])),
			For: time.Duration(ms) * time.Millisecond,
		})
	}
	return all
}

// SetFullDirectories adds the ids of full log directories to a heartbeat.
func SetFullDirectories(req *kmsg.BrokerHeartbeatRequest, dirs [][16]byte) {
	var field []byte
	for _, dir := range dirs {
		field = append(field, dir[:]...)
	}
	if field != nil {
		TagFullDirectories.Set(&req.UnknownTags, field)
	}
}

// FullDirectories returns the ids that SetFullDirectories added. A partial id at the end is ignored.
func FullDirectories(req *kmsg.BrokerHeartbeatRequest) (dirs [][16]byte) {
	for field := TagFullDirectories.Get(&req.UnknownTags); len(field) >= 16; field = field[16:] {
		dirs = append(dirs, [16]byte(field))
	}
	return dirs
}

// BrokerFailure is the error with which a broker's process ends.
type BrokerFailure struct {
	Broker int32  `json:"broker"`
	Cause  string `json:"cause"`
}
