package controller

import "github.com/stelelog/stele/internal/base/config"

// checkSafetyNets rejects settings with which a tenant would protect a topic less than before (P22). A stolen password of an
// application could otherwise destroy a topic together with its backup. before and after have the topic's own settings; before
// is nil for a new topic.
//
// Only safety nets that Apache Kafka lacks are checked, so that ALTER_CONFIGS on a topic allows all that it allows there.
func (o *op) checkSafetyNets(topic string, before, after map[string]string) *Error {
	if !o.isTenant {
		return nil
	}
	was, is := o.c.layers(o.img).Topic(before), o.c.layers(o.img).Topic(after)
	hasBackup := o.c.layers(o.img).EffectiveBroker().Long(config.RemoteLogBackupIntervalMs) > 0
	uploadsStopped := is.Bool(config.TopicRemoteStorageEnable) && is.Bool(config.TopicRemoteLogCopyDisable)
	uploadsWereStopped := was.Bool(config.TopicRemoteStorageEnable) && was.Bool(config.TopicRemoteLogCopyDisable)
	var weakened string
	switch {
	case was.Bool(config.TopicDeletionProtectionEnable) && !is.Bool(config.TopicDeletionProtectionEnable):
		weakened = "turning off " + config.TopicDeletionProtectionEnable.Name()
	case was.Bool(config.TopicRemoteLogBackupEnable) && !is.Bool(config.TopicRemoteLogBackupEnable):
		weakened = "turning off " + config.TopicRemoteLogBackupEnable.Name()
	case is.Long(config.TopicRemoteLogBackupRetentionMs) < was.Long(config.TopicRemoteLogBackupRetentionMs):
		weakened = "lowering " + config.TopicRemoteLogBackupRetentionMs.Name()
	case hasBackup && uploadsStopped && !uploadsWereStopped:
		weakened = "stopping the backup with " + config.TopicRemoteLogCopyDisable.Name()
	// The default wait follows retention.ms, which a tenant may change. So no other value is safe to call longer.
	case is.Long(config.TopicRetentionReaderWaitMs) != was.Long(config.TopicRetentionReaderWaitMs):
		weakened = "changing " + config.TopicRetentionReaderWaitMs.Name()
	default:
		return nil
	}
	return errorf(ErrClusterAuthorizationFailed, "%s of topic %s needs ALTER_CONFIGS on the cluster; ask an administrator",
		weakened, topic)
}
