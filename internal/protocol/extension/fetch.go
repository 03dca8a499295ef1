package extension

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// SetRemoval adds the end offset and id of a log's compaction removal to p.
func SetRemoval(p *kmsg.FetchResponseTopicPartition, end, id int64) {
	field := binary.BigEndian.AppendUint64(nil, uint64(end))
	TagRemoval.Set(&p.UnknownTags, binary.BigEndian.AppendUint64(field, uint64(id)))
}

// Removal returns the values that SetRemoval added, or zeros.
func Removal(p *kmsg.FetchResponseTopicPartition) (end, id int64) {
	field := TagRemoval.Get(&p.UnknownTags)
	if len(field) < 16 {
		return 0, 0
	}
	return int64(binary.BigEndian.Uint64(field)), int64(binary.BigEndian.Uint64(field[8:]))
}

// SetLastBatch adds an offset of the follower's last batch, and that batch's CRC, to p.
func SetLastBatch(p *kmsg.FetchRequestTopicPartition, offset int64, crc uint32) {
	field := binary.BigEndian.AppendUint64(nil, uint64(offset))
	TagLastBatch.Set(&p.UnknownTags, binary.BigEndian.AppendUint32(field, crc))
}

// LastBatch returns the values that SetLastBatch added, or zeros.
func LastBatch(p *kmsg.FetchRequestTopicPartition) (offset int64, crc uint32) {
	field := TagLastBatch.Get(&p.UnknownTags)
	if len(field) < 12 {
		return 0, 0
	}
	return int64(binary.BigEndian.Uint64(field)), binary.BigEndian.Uint32(field[8:])
}
