package restore

import (
	"cmp"
	"context"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// retentionDefaults is the prefix of the broker settings from which topics inherit their retention.
const retentionDefaults = "log.retention."

// keepRetention sets Inherited and Lifted. A restored leader applies retention at once, so a shorter default on any
// broker would delete the only copy of the records.
func (r *Restore) keepRetention(ctx context.Context) error {
	for _, t := range r.Topics {
		switch {
		case r.o.Renames():
			// The reason for a copy may be that retention is wrong. It would then delete the copy's records within minutes.
			t.configs["retention.ms"], t.configs["retention.bytes"] = "-1", "-1"
		case r.o.Copies():
			t.liftRetention(time.Now())
		}
	}
	adm := kadm.NewClient(r.client)
	cluster, err := adm.BrokerMetadata(ctx)
	if err != nil {
		return admin.WrapError("describe the cluster", err)
	}
	brokers, err := adm.DescribeBrokerConfigs(ctx, cluster.Brokers.NodeIDs()...)
	for _, b := range brokers {
		err = cmp.Or(err, b.Err)
	}
	if err != nil {
		return admin.WrapError("read the brokers' retention settings", err)
	}
	for _, b := range brokers {
		values := map[string]string{}
		for _, c := range b.Configs {
			if strings.HasPrefix(c.Key, retentionDefaults) && c.Value != nil {
				values[c.Key] = *c.Value
			}
		}
		// The restored cluster-wide settings replace these, except for the broker's own dynamic ones.
		for _, c := range r.settings.Configs {
			if c.Type == metadata.ResourceBroker {
				maps.Copy(values, c.Values)
			}
		}
		for _, c := range b.Configs {
			if c.Source == kmsg.ConfigSourceDynamicBrokerConfig && c.Value != nil {
				values[c.Key] = *c.Value
			}
		}
		defaults := config.Layers{Cluster: values}.Topic(nil)
		for _, t := range r.Topics {
			if t.HasRecords() && !t.Exists {
				t.inherit(config.TopicRetentionMs, t.definition.Defaults.Ms, defaults)
				t.inherit(config.TopicRetentionBytes, t.definition.Defaults.Bytes, defaults)
			}
		}
	}
	return nil
}

// inherit keeps the old default of a retention setting if the topic has no override and the new default is lower.
func (t *RestoredTopic) inherit(key config.NumberKey[config.OfTopic], old int64, defaults config.TopicValues) {
	name := key.Name()
	_, overridden := t.configs[name]
	if limit := defaults.Long(key); overridden || limit < 0 || (old >= 0 && old <= limit) {
		return
	}
	if t.Inherited == nil {
		t.Inherited = map[string]string{}
	}
	t.Inherited[name] = strconv.FormatInt(max(old, -1), 10)
	t.configs[name] = t.Inherited[name]
}

// liftRetention removes each limit that would delete restored records within a day. The limit may be the very mistake that
// the restore undoes. A new cluster pauses retention instead, which in a running cluster could fill the disks.
func (t *RestoredTopic) liftRetention(now time.Time) {
	if strings.TrimSpace(t.configs["cleanup.policy"]) == "compact" {
		return // retention does not apply
	}
	tomorrow := now.Add(metadata.RetentionPause).UnixMilli()
	var age, bytes int64
	for _, p := range t.Partitions {
		age = max(age, tomorrow-p.expiresFrom)
		bytes = max(bytes, p.Bytes)
	}
	t.liftIfBelow("retention.ms", t.definition.Defaults.Ms, age)
	t.liftIfBelow("retention.bytes", t.definition.Defaults.Bytes, bytes)
}

// liftIfBelow removes a limit that is lower than needed. inherited is the limit of a topic without that setting.
func (t *RestoredTopic) liftIfBelow(name string, inherited, needed int64) {
	limit, err := strconv.ParseInt(strings.TrimSpace(t.configs[name]), 10, 64)
	if err != nil {
		limit = inherited
	}
	if limit < 0 || limit >= needed {
		return
	}
	if t.Lifted == nil {
		t.Lifted = map[string]string{}
	}
	t.Lifted[name] = strconv.FormatInt(limit, 10)
	t.configs[name] = "-1"
}
