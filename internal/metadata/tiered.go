package metadata

import "strings"

// Tiered reports whether a topic has remote.storage.enable=true (KIP-405). Kafka stores the value as it was written,
// and parses it without regard to case or surrounding space.
func (i *Image) Tiered(topic string) bool {
	value, _ := i.ConfigValue(ConfigResource{Type: ResourceTopic, Name: topic}, "remote.storage.enable")
	return strings.EqualFold(strings.TrimSpace(value), "true")
}
