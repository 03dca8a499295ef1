package metadata

import (
	"strconv"
	"strings"
	"time"
)

// Tiered reports whether a topic has remote.storage.enable=true (KIP-405). Kafka stores the value as it was written,
// and parses it without regard to case or surrounding space.
func (i *Image) Tiered(topic string) bool {
	value, _ := i.ConfigValue(ConfigResource{Type: ResourceTopic, Name: topic}, "remote.storage.enable")
	return strings.EqualFold(strings.TrimSpace(value), "true")
}

// IncarnationSetting is the cluster-wide setting that counts the restores from the remote tier.
const IncarnationSetting = "remote.log.storage.incarnation"

// RetentionPauseSetting is the cluster-wide setting that suspends retention and compaction until a time in Unix ms.
const RetentionPauseSetting = "log.retention.paused.until.ms"

// RetentionPause is how long they are suspended after a restore or a quorum recovery, unless an operator ends it.
const RetentionPause = 24 * time.Hour

// FirstProducerID returns the lowest producer ID that the cluster may allocate. Each incarnation has its own range of
// 2^40 IDs, so a restored cluster repeats none, even if it was issued just before the loss and is recorded nowhere.
func (i *Image) FirstProducerID() int64 {
	value, _ := i.ConfigValue(ConfigResource{Type: ResourceBroker}, IncarnationSetting)
	incarnation, _ := strconv.ParseInt(strings.TrimSpace(value), 10, 64)
	return min(max(incarnation, 0), 1<<22) << 40
}
