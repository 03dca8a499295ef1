package wire

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// tagBroker is the tagged field (KIP-482) of ApiVersions that carries a BrokerIdentity. Apache Kafka ignores it.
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
