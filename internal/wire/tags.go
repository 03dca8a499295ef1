package wire

import "github.com/twmb/franz-go/pkg/kmsg"

// TagLedger is the tagged field (KIP-482) of DescribeCluster by which a broker's cause ledger is read: in the request
// the JSON of a ledger.ID, in the answer that of the ledger.Page after it. It is a tag and not an API of its own because
// any client library can send it, and Apache Kafka passes it over. Kafka numbers its own tags from 0.
const TagLedger = 32000

// LedgerField is the content of TagLedger, nil when it is not there.
func LedgerField(tags *kmsg.Tags) []byte { return taggedField(tags, TagLedger) }

// tagFullDirectories is the tagged field of BrokerHeartbeat that lists the log directories that are down to the disk
// reserve, as concatenated 16-byte ids. Apache Kafka's controllers skip it.
const tagFullDirectories = 32001

// SetFullDirectories adds the ids of full log directories to a heartbeat.
func SetFullDirectories(req *kmsg.BrokerHeartbeatRequest, dirs [][16]byte) {
	var field []byte
	for _, dir := range dirs {
		field = append(field, dir[:]...)
	}
	if field != nil {
		req.UnknownTags.Set(tagFullDirectories, field)
	}
}

// FullDirectories returns the ids that SetFullDirectories added. A partial id at the end is ignored.
func FullDirectories(req *kmsg.BrokerHeartbeatRequest) (dirs [][16]byte) {
	for field := taggedField(&req.UnknownTags, tagFullDirectories); len(field) >= 16; field = field[16:] {
		dirs = append(dirs, [16]byte(field))
	}
	return dirs
}

func taggedField(tags *kmsg.Tags, wanted uint32) (content []byte) {
	tags.Each(func(tag uint32, value []byte) {
		if tag == wanted {
			content = value
		}
	})
	return content
}
