package replica

import (
	"errors"

	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/metadata"
)

// ErrTiered is why a replica of a topic with tiered storage (KIP-405) is offline. Its log would start at the first
// local segment; Kafka brokers would adopt that log start offset and delete the remote segments below it.
var ErrTiered = errors.New("the topic has remote.storage.enable=true and Stele cannot read remote storage: " +
	"reassign the replica to an Apache Kafka broker")

// checkNotTiered returns a storage error that wraps ErrTiered if the topic has remote storage.
func checkNotTiered(img *metadata.Image, topic string) error {
	if !img.Tiered(topic) {
		return nil
	}
	return &log.StorageError{Dir: "remote storage", Op: "open " + topic, Err: ErrTiered}
}

// stopTiered takes the open replicas of topics that have become tiered offline, until the next start. Their files stay.
func (m *Manager) stopTiered(img *metadata.Image) {
	for _, p := range m.partitions() {
		err := checkNotTiered(img, p.topic)
		if err == nil || p.Err() != nil {
			continue
		}
		m.o.Logger.Error("replica taken offline", "topic", p.topic, "partition", p.id, "error", err)
		m.fetchers.forget(p)
		m.endMove(p, "remote storage enabled")
		p.stop(err)
		m.reportLost(p.topicID, p.id)
	}
}
