package lifecycle

import (
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/server/sharepartition"
)

// ShareSettings resolves the settings of a share group that concern partition leaders.
func ShareSettings(image *metadata.Image, static *config.Broker, nodeID int32, group string) sharepartition.Settings {
	own := image.Config(metadata.ConfigResource{Type: metadata.ResourceGroup, Name: group})
	values := Layers(image, static, nodeID).Group(own)
	s := sharepartition.Settings{
		Reset:           config.ShareOffsetReset(values.String(config.PerGroupShareAutoOffsetReset)),
		DeadLetterTopic: values.String(config.PerGroupErrorsDeadletterqueueTopicName),
		CopyRecords:     values.Bool(config.PerGroupErrorsDeadletterqueueCopyRecordEnable),
	}
	s.LockDuration = values.Duration(config.PerGroupShareRecordLockDurationMs)
	s.DeliveryCount = int16(min(values.Int(config.PerGroupShareDeliveryCountLimit), 1<<15-1))
	s.RecordLocks = values.Long(config.PerGroupSharePartitionMaxRecordLocks)
	s.Renew = values.Bool(config.PerGroupShareRenewAcknowledgeEnable)
	s.DeadLetters = s.DeadLetterTopic != "" && image.Feature(metadata.FeatureShare) >= 2
	if values.String(config.PerGroupShareIsolationLevel) == "read_committed" {
		s.Isolation = partitionstate.ReadCommitted
	}
	return s
}
