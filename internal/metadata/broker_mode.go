package metadata

import (
	"encoding/binary"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// ModeTag returns the tagged field with which a RegisterBrokerRecord or BrokerRegistrationChangeRecord sets the mode of
// its broker. Apache Kafka skips it.
func ModeTag(mode extension.BrokerMode) schema.Tag {
	return schema.Tag{Number: extension.TagBrokerMode.Number, Value: []byte(mode)}
}

// modeIn returns the mode that the tagged fields of a record set, or otherwise if they set none.
func modeIn(tags schema.Tags, otherwise extension.BrokerMode) extension.BrokerMode {
	if field, present := tags.Lookup(extension.TagBrokerMode.Number); present {
		return extension.BrokerMode(field)
	}
	return otherwise
}

// ModeSinceTag returns the tagged field that accompanies ModeTag, and says when the mode was set, in Unix milliseconds.
func ModeSinceTag(ms int64) schema.Tag {
	return schema.Tag{Number: extension.TagBrokerModeSince.Number, Value: binary.BigEndian.AppendUint64(nil, uint64(ms))}
}

// modeSinceIn returns the time that the tagged fields of a record set, or otherwise if they set none.
func modeSinceIn(tags schema.Tags, otherwise int64) int64 {
	if field, present := tags.Lookup(extension.TagBrokerModeSince.Number); present && len(field) == 8 {
		return int64(binary.BigEndian.Uint64(field))
	}
	return otherwise
}

// ModeTags returns the tagged fields with which a RegisterBrokerRecord keeps the mode of b. They are nil for a broker
// that is in service, whose record then has the same bytes as Apache Kafka's.
func (b *BrokerRegistration) ModeTags() schema.Tags {
	if b.Mode == extension.InService {
		return nil
	}
	return schema.Tags{ModeTag(b.Mode), ModeSinceTag(b.ModeSinceMs)}
}
