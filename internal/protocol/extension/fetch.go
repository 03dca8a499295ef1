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

// SetReliedTo adds to p an offset above every record in whose favour compaction has removed another.
func SetReliedTo(p *kmsg.FetchResponseTopicPartition, offset int64) {
	TagReliedTo.Set(&p.UnknownTags, binary.BigEndian.AppendUint64(nil, uint64(offset)))
}

// ReliedTo returns the offset that SetReliedTo added, or 0.
func ReliedTo(p *kmsg.FetchResponseTopicPartition) int64 {
	field := TagReliedTo.Get(&p.UnknownTags)
	if len(field) < 8 {
		return 0
	}
	return int64(binary.BigEndian.Uint64(field))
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

// SetUnmirrored adds TagUnmirrored to the tags of a partition in a response. sourceEnd is -1 if it is unknown.
func SetUnmirrored(tags *kmsg.Tags, end, sourceEnd int64) {
	field := binary.BigEndian.AppendUint64(nil, uint64(end))
	TagUnmirrored.Set(tags, binary.BigEndian.AppendUint64(field, uint64(sourceEnd)))
}

// Unmirrored returns the values that SetUnmirrored added. present is false if it was not called.
func Unmirrored(tags *kmsg.Tags) (end, sourceEnd int64, present bool) {
	field := TagUnmirrored.Get(tags)
	if len(field) < 16 {
		return -1, -1, false
	}
	return int64(binary.BigEndian.Uint64(field)), int64(binary.BigEndian.Uint64(field[8:])), true
}
