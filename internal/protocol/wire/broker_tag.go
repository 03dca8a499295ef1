package wire

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// tagBroker is the tagged field (KIP-482) of ApiVersions that carries a BrokerIdentity. Stele's response has it too,
// without content. Apache Kafka ignores it.
const tagBroker = 32001

// BrokerIdentity distinguishes a broker from a client on a listener that both use. The incarnation id is random for
// each process and is published only in the metadata log, which client listeners do not serve. It must not appear in
// events, errors or logs. The identity selects a memory budget, and only for a principal with CLUSTER_ACTION.
type BrokerIdentity struct {
	ID          int32
	Incarnation [16]byte
}

func (b *BrokerIdentity) addTo(req *kmsg.ApiVersionsRequest) {
	req.UnknownTags.Set(tagBroker, append(binary.BigEndian.AppendUint32(nil, uint32(b.ID)), b.Incarnation[:]...))
}

// ClaimedBroker returns the unverified identity in req, or nil if there is none.
func ClaimedBroker(req *kmsg.ApiVersionsRequest) (claimed *BrokerIdentity) {
	req.UnknownTags.Each(func(tag uint32, value []byte) {
		if tag == tagBroker && len(value) == 4+16 {
			claimed = &BrokerIdentity{int32(binary.BigEndian.Uint32(value)), [16]byte(value[4:])}
		}
	})
	return claimed
}

// Ping returns an ApiVersions request that repeats the identity.
func (b *BrokerIdentity) Ping() *kmsg.ApiVersionsRequest {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = defaultSoftwareName, defaultSoftwareVersion
	b.addTo(req)
	return req
}

// AcknowledgeBroker marks the response to a request that has a BrokerIdentity.
func AcknowledgeBroker(resp *kmsg.ApiVersionsResponse) { resp.UnknownTags.Set(tagBroker, []byte{}) }

// AcknowledgesBroker reports whether AcknowledgeBroker has marked resp.
func AcknowledgesBroker(resp *kmsg.ApiVersionsResponse) (found bool) {
	resp.UnknownTags.Each(func(tag uint32, _ []byte) { found = found || tag == tagBroker })
	return found
}

// tagSilentBrokers is the tagged field of BrokerHeartbeat that lists the neighbors that do not respond. Each has an
// int32 ID, an int64 broker epoch and an int64 duration in milliseconds. Apache Kafka's controllers skip it.
const tagSilentBrokers = 32002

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
		req.UnknownTags.Set(tagSilentBrokers, field)
	}
}

// SilentBrokers returns the first two entries that SetSilentBrokers added, because a broker has no more neighbors.
func SilentBrokers(req *kmsg.BrokerHeartbeatRequest) (all []SilentBroker) {
	field := taggedField(&req.UnknownTags, tagSilentBrokers)
	for ; len(field) >= silentBrokerBytes && len(all) < maxSilentBrokers; field = field[silentBrokerBytes:] {
		ms := min(binary.BigEndian.Uint64(field[12:]), math.MaxInt32) // more could overflow
		all = append(all, SilentBroker{
			ID: int32(binary.BigEndian.Uint32(field)), Epoch: int64(binary.BigEndian.Uint64(field[4:])),
			For: time.Duration(ms) * time.Millisecond,
		})
	}
	return all
}
