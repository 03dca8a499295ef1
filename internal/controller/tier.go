package controller

import (
	"fmt"

	"github.com/stelelog/stele/internal/kafka"
)

// checkTiering validates the tiered storage settings of a topic. before is nil for a new topic.
func (o *op) checkTiering(topic string, before, after map[string]string) error {
	layers := o.c.layers(o.img)
	switch topic {
	case kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic, kafka.EventTopic:
		if layers.Topic(after).Bool("remote.storage.enable") {
			return fmt.Errorf("remote.storage.enable is not supported for the internal topic %s", topic)
		}
	}
	return layers.ValidateTiering(before, after)
}
