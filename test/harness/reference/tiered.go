package reference

import (
	"context"
	"path/filepath"
)

// TieredSettings returns the settings of a single Kafka node that tiers to dir with LocalTieredStorage, the plug-in of
// Kafka's own tests. It resolves the plug-in's jar, once per machine.
func TieredSettings(ctx context.Context, dir string) ([]string, error) {
	script, err := Script()
	if err != nil {
		return nil, err
	}
	jar, err := Programs(ctx, filepath.Join(filepath.Dir(script), "tiered", "pom.xml"), "")
	return []string{
		"remote.log.storage.system.enable=true", "remote.log.storage.manager.class.path=" + jar,
		"remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
		"rsm.config.dir=" + dir, "remote.log.metadata.manager.listener.name=PLAINTEXT",
		"rlmm.config.remote.log.metadata.topic.replication.factor=1", "rlmm.config.remote.log.metadata.topic.min.isr=1",
		"rlmm.config.remote.log.metadata.topic.num.partitions=1",
	}, err
}
