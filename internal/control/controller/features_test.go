package controller

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
)

type featureUpdate struct {
	name  string
	level int16
	kind  int8
}

func (k *cluster) updateFeatures(version int16, updates ...featureUpdate) Result {
	req := kmsg.NewPtrUpdateFeaturesRequest()
	req.Version = version
	for _, u := range updates {
		one := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
		one.Feature, one.MaxVersionLevel, one.UpgradeType, one.AllowDowngrade = u.name, u.level, u.kind, u.kind == 2
		req.FeatureUpdates = append(req.FeatureUpdates, one)
	}
	return k.c.UpdateFeatures(k.at(), req)
}

// If either of two updates is invalid, neither applies. Two valid updates are one batch.
func TestOneInvalidFeatureUpdateRejectsAll(t *testing.T) {
	t.Parallel()
	good, bad := featureUpdate{"group.version", 1, 1}, featureUpdate{"transaction.version", 3, 1}
	for _, updates := range [][]featureUpdate{{good, bad}, {bad, good}, {bad, {"transaction.version", 2, 1}}} {
		for version := int16(0); version <= 2; version++ {
			k := newCluster(t)
			if r := k.updateFeatures(version, updates...); r.Err == nil || len(r.Records) > 0 {
				t.Errorf("v%d, %v: %v, %s", version, updates, r.Err, kinds(r.Records))
			}
		}
	}
	k := newCluster(t)
	r := k.must(k.updateFeatures(2, good, featureUpdate{"transaction.version", 2, 1}))
	if !r.Atomic || kinds(r.Records) != "FeatureLevel FeatureLevel" || k.c.Image().Feature("group.version") != 1 ||
		k.c.Image().Feature("transaction.version") != 2 {
		t.Errorf("expected both levels in one batch, got %v %s", r.Atomic, kinds(r.Records))
	}
}

// ELR requires metadata.version 23, which the same request may set. Enabling it first sets a cluster-wide
// min.insync.replicas and removes per-broker values.
func TestELRRequiresItsMetadataVersion(t *testing.T) {
	t.Parallel()
	on := featureUpdate{metadata.FeatureELR, 1, 1}
	at := func(level int16) *cluster {
		k := newCluster(t, "min.insync.replicas=2").withoutELR()
		k.replay([]metadata.Record{
			&metadata.FeatureLevelRecord{Name: metadata.FeatureMetadataVersion, FeatureLevel: level},
		})
		return k
	}
	if r := at(22).updateFeatures(1, on); !errors.Is(r.Err, ErrInvalidUpdateVersion) {
		t.Errorf("at 22: %v", r.Err)
	}
	for _, together := range [][]featureUpdate{
		{on, {metadata.FeatureMetadataVersion, 23, 1}}, {{metadata.FeatureMetadataVersion, 23, 1}, on},
	} {
		if r := at(22).updateFeatures(1, together...); r.Err != nil ||
			kinds(r.Records) != "Config FeatureLevel FeatureLevel" {
			t.Errorf("22 raised to 23 with it: %v, %s", r.Err, kinds(r.Records))
		}
	}
	k := at(23)
	k.replay([]metadata.Record{
		&metadata.ConfigRecord{
			ResourceType: metadata.ResourceBroker, ResourceName: "1", Name: "min.insync.replicas", Value: new("1"),
		},
		&metadata.ConfigRecord{
			ResourceType: metadata.ResourceBroker, ResourceName: "2", Name: "min.insync.replicas", Value: new("2"),
		},
		&metadata.ConfigRecord{
			ResourceType: metadata.ResourceBroker, ResourceName: "2", Name: "log.cleaner.threads", Value: new("2"),
		},
	})
	r := k.must(k.updateFeatures(1, on))
	if kinds(r.Records) != "Config Config Config FeatureLevel" || !r.Atomic {
		t.Fatalf("expected three Config records and the level in one batch, got %s", kinds(r.Records))
	}
	if pinned := r.Records[0].(*metadata.ConfigRecord); pinned.ResourceName != "" ||
		pinned.Name != "min.insync.replicas" || *pinned.Value != "2" {
		t.Errorf("expected a cluster-wide min.insync.replicas of 2, got %+v", pinned)
	}
	for i, broker := range []string{"1", "2"} {
		if removed := r.Records[1+i].(*metadata.ConfigRecord); removed.ResourceName != broker ||
			removed.Name != "min.insync.replicas" || removed.Value != nil {
			t.Errorf("expected the broker's min.insync.replicas to be removed, got %+v", removed)
		}
	}
	if level := r.Records[3].(*metadata.FeatureLevelRecord); level.Name != metadata.FeatureELR ||
		level.FeatureLevel != 1 || !k.c.Image().ELREnabled() {
		t.Errorf("expected the ELR feature at level 1, got %+v", level)
	}
	// An existing cluster-wide value is kept.
	k = at(33)
	k.replay([]metadata.Record{
		&metadata.ConfigRecord{ResourceType: metadata.ResourceBroker, Name: "min.insync.replicas", Value: new("3")},
	})
	if r := k.must(k.updateFeatures(1, on)); kinds(r.Records) != "FeatureLevel" {
		t.Errorf("expected one FeatureLevel record, got %s", kinds(r.Records))
	}
}

// A feature goes down by a downgrade only, and at level 0 is not finalized any more.
func TestFeatureIsLoweredOnlyByADowngrade(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.must(k.updateFeatures(1, featureUpdate{metadata.FeatureTransaction, 2, 1}))
	if r := k.updateFeatures(1, featureUpdate{metadata.FeatureTransaction, 0, 1}); !errors.Is(r.Err,
		ErrInvalidUpdateVersion) || len(r.Records) > 0 {
		t.Errorf("by an upgrade: %v", r.Err)
	}
	if level, ok := k.c.Image().Features().Get(metadata.FeatureTransaction); !ok || level != 2 {
		t.Errorf("expected transaction.version 2, got %d %v", level, ok)
	}
	r := k.must(k.updateFeatures(1, featureUpdate{metadata.FeatureTransaction, 0, 2}))
	if kinds(r.Records) != "FeatureLevel" {
		t.Errorf("expected one FeatureLevel record, got %s", kinds(r.Records))
	}
	if level, ok := k.c.Image().Features().Get(metadata.FeatureTransaction); ok {
		t.Errorf("still finalized at %d", level)
	}
}

// kafka-features.sh upgrade --release-version 4.4 names every feature of that release.
func TestReleaseUpgradeFinalizesSupportedFeatures(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	streams, kraft := featureUpdate{metadata.FeatureStreams, 1, 1}, featureUpdate{metadata.FeatureKRaftVersion, 1, 1}
	k.must(k.updateFeatures(2, featureUpdate{metadata.FeatureStreams, 0, 2}))
	r := k.must(k.updateFeatures(2, featureUpdate{
		metadata.FeatureMetadataVersion, int16(metadata.LevelLatest), 1,
	}, kraft, streams))
	if img := k.c.Image(); img.Feature(metadata.FeatureKRaftVersion) != 1 || img.Feature(metadata.FeatureStreams) != 1 {
		t.Errorf("records %s; want kraft.version and streams.version raised", kinds(r.Records))
	}
	if r := k.updateFeatures(2, featureUpdate{metadata.FeatureKRaftVersion, 0, 2}); !errors.Is(r.Err, ErrInvalidUpdateVersion) {
		t.Errorf("downgrade of kraft.version: got %v, want a rejection", r.Err)
	}
}

func TestKRaftVersionAcceptsItsLevelAndRejectsInvalidUpdates(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	for _, u := range []featureUpdate{{metadata.FeatureKRaftVersion, 0, 1}, {metadata.FeatureKRaftVersion, 0, 2}} {
		if r := k.updateFeatures(2, u); r.Err != nil || len(r.Records) > 0 {
			t.Errorf("%v: expected success without records, got %v, %s", u, r.Err, kinds(r.Records))
		}
	}
	for _, u := range []featureUpdate{{metadata.FeatureKRaftVersion, 1, 2}, {metadata.FeatureKRaftVersion, 2, 1}} {
		if r := k.updateFeatures(2, u); !errors.Is(r.Err, ErrInvalidUpdateVersion) {
			t.Errorf("%v: expected INVALID_UPDATE_VERSION, got %v", u, r.Err)
		}
	}
}

// Disabling ELR during an outage clears the ELR, and the partition can still elect a leader.
func TestTurningELROffStrandsNoPartition(t *testing.T) {
	t.Parallel()
	k := newCluster(t, "min.insync.replicas=2")
	k.start(1, 2, 3)
	k.topic("t", []int32{1, 2}, []int32{3, 2})
	k.fence(2)
	k.fence(1)
	k.must(k.updateFeatures(1, featureUpdate{metadata.FeatureELR, 0, 2}))
	k.unfence(1)
	if lost, led := k.partition("t", 0), k.partition("t", 1); lost.Leader != 1 || len(lost.ELR)+len(led.ELR) > 0 ||
		len(led.ISR) != 1 || led.ISR[0] != 3 {
		t.Errorf("expected leader 1 for t-0, the ISR [3] for t-1 and no ELRs, got %+v, %+v", lost, led)
	}
}
