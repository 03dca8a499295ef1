package wire

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// TagLedger is the tagged field (KIP-482) of DescribeCluster for reading a broker's events. The request holds a JSON
// ledger.ID and the response the following ledger.Page. Unlike a new API, a tag works with any client library and is
// ignored by Kafka, whose own tags start at 0.
const TagLedger = 32000

// LedgerField returns the value of TagLedger, or nil.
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

// tagRemoval is the tagged field of a partition in a Fetch response that describes the tombstones and transaction
// markers that compaction has removed: an end offset and an id, as two int64. Only followers receive it, and those of
// Apache Kafka skip it.
const tagRemoval = 32002

// SetRemoval adds the end offset and id of a log's compaction removal to p.
func SetRemoval(p *kmsg.FetchResponseTopicPartition, end, id int64) {
	field := binary.BigEndian.AppendUint64(nil, uint64(end))
	p.UnknownTags.Set(tagRemoval, binary.BigEndian.AppendUint64(field, uint64(id)))
}

// Removal returns the values that SetRemoval added, or zeros.
func Removal(p *kmsg.FetchResponseTopicPartition) (end, id int64) {
	field := taggedField(&p.UnknownTags, tagRemoval)
	if len(field) < 16 {
		return 0, 0
	}
	return int64(binary.BigEndian.Uint64(field)), int64(binary.BigEndian.Uint64(field[8:]))
}

// tagLastBatch is the tagged field of a partition in a follower's Fetch request that identifies the last batch of its log:
// an offset in it as an int64, and its CRC as a uint32. A leader of Apache Kafka skips it.
const tagLastBatch = 32002

// SetLastBatch adds an offset of the follower's last batch, and that batch's CRC, to p.
func SetLastBatch(p *kmsg.FetchRequestTopicPartition, offset int64, crc uint32) {
	field := binary.BigEndian.AppendUint64(nil, uint64(offset))
	p.UnknownTags.Set(tagLastBatch, binary.BigEndian.AppendUint32(field, crc))
}

// LastBatch returns the values that SetLastBatch added, or zeros.
func LastBatch(p *kmsg.FetchRequestTopicPartition) (offset int64, crc uint32) {
	field := taggedField(&p.UnknownTags, tagLastBatch)
	if len(field) < 12 {
		return 0, 0
	}
	return int64(binary.BigEndian.Uint64(field)), binary.BigEndian.Uint32(field[8:])
}

func taggedField(tags *kmsg.Tags, wanted uint32) (content []byte) {
	tags.Each(func(tag uint32, value []byte) {
		if tag == wanted {
			content = value
		}
	})
	return content
}
