package controller

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
)

// UpgradeType values of UpdateFeatures.
const (
	featureUpgrade         int8 = 1
	featureSafeDowngrade   int8 = 2
	featureUnsafeDowngrade int8 = 3
)

// UpdateFeatures atomically changes the finalized levels of features (KIP-584). On failure, Err describes the first
// feature that cannot be changed.
func (c *Controller) UpdateFeatures(at At, req *kmsg.UpdateFeaturesRequest) Result {
	o := c.begin(at)
	var recs []metadata.Record
	proposed := map[string]int16{}
	var updates []kmsg.UpdateFeaturesRequestFeatureUpdate // the first of any duplicates wins, as in Kafka
	for _, u := range req.FeatureUpdates {
		if _, twice := proposed[u.Feature]; !twice {
			proposed[u.Feature] = u.MaxVersionLevel
			updates = append(updates, u)
		}
	}
	for _, u := range updates {
		kind := u.UpgradeType
		if req.Version == 0 {
			kind = featureUpgrade
			if u.AllowDowngrade {
				kind = featureSafeDowngrade
			}
		}
		if err := o.checkFeatureUpdate(u.Feature, u.MaxVersionLevel, kind, proposed); err != nil {
			return failed(err)
		}
		if u.Feature == metadata.FeatureKRaftVersion && u.MaxVersionLevel == o.c.opt.KRaftVersion {
			continue
		}
		recs = append(recs, &metadata.FeatureLevelRecord{Name: u.Feature, FeatureLevel: u.MaxVersionLevel})
		if u.Feature == metadata.FeatureELR && u.MaxVersionLevel > 0 {
			recs = append(o.minISRForELR(), recs...)
		} else if u.Feature == metadata.FeatureELR {
			recs = append(o.retireELR(), recs...)
		}
	}
	o.add(recs...)
	if req.ValidateOnly {
		o.recs = nil
	}
	return o.result(true, nil)
}

// checkFeatureUpdate validates one update. Dependencies are checked against the levels that the whole request proposes.
func (o *op) checkFeatureUpdate(name string, level int16, kind int8, proposed map[string]int16) *Error {
	failWhole := func(format string, args ...any) *Error {
		return errorf(ErrInvalidUpdateVersion,
			"The update failed for all features since the following feature had an error: "+format, args...)
	}
	fail := func(format string, args ...any) *Error {
		return failWhole("Invalid update version %d for feature %s. "+format, append([]any{level, name}, args...)...)
	}
	if kind < featureUpgrade || kind > featureUnsafeDowngrade {
		return fail("The controller does not support the given upgrade type.")
	}
	if level < 0 {
		return fail("A feature version cannot be less than 0.")
	}
	supported, known := o.c.opt.Supported(name)
	if !known {
		return fail("Local controller %d does not support this feature.", o.c.opt.NodeID)
	}
	if level < supported.Min || level > supported.Max {
		return fail("Local controller %d only supports versions %d-%d", o.c.opt.NodeID, supported.Min, supported.Max)
	}
	for id, b := range o.img.Brokers().All() {
		if !b.Supports(name, level) {
			return fail("Broker %d does not support it.", id)
		}
	}
	if o.img.MetadataVersion() >= metadata.LevelControllerRecords {
		for id, c := range o.img.Controllers().All() {
			if !c.Supports(name, level) {
				return fail("Controller %d does not support it.", id)
			}
		}
	}
	current := o.img.Feature(name)
	if name == metadata.FeatureKRaftVersion {
		current = max(current, o.c.opt.KRaftVersion)
	}
	version := o.img.MetadataVersion()
	if wanted, ok := proposed[metadata.FeatureMetadataVersion]; ok {
		version = metadata.Level(wanted)
	}
	switch {
	case level < current && kind == featureUpgrade:
		return fail("Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade.")
	case level > current && kind != featureUpgrade:
		return fail("Can't downgrade to a newer version.")
	case name == metadata.FeatureKRaftVersion && level < current:
		return fail("This feature cannot be downgraded.")
	case name == metadata.FeatureMetadataVersion && level < current &&
		metadata.DowngradeLosesMetadata(metadata.Level(current), metadata.Level(level)):
		if kind == featureUnsafeDowngrade {
			return failWhole("Unsupported metadata.version downgrade from %d to %d. Unsafe metadata downgrade is not supported in this version.",
				current, level)
		}
		return failWhole("Unsupported metadata.version downgrade from %d to %d. Refusing to perform the requested downgrade because it might delete metadata information.",
			current, level)
	case name == metadata.FeatureELR && level > 0 && version < metadata.LevelELR:
		return fail("It needs metadata.version %d.", metadata.LevelELR)
	}
	return nil
}

// retireELR clears all ELRs when the feature is disabled, since they would go stale. An empty ISR gets the first
// eligible replica, because without ELR an ISR is never empty.
func (o *op) retireELR() (recs []metadata.Record) {
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		candidates := slices.Concat(p.ELR, p.LastKnownELR)
		if len(candidates) == 0 {
			return
		}
		rec := metadata.NewPartitionChange(topic.ID, p.ID)
		rec.EligibleLeaderReplicas, rec.LastKnownELR = []int32{}, []int32{}
		if len(p.ISR) == 0 && slices.Contains(p.Replicas, candidates[0]) {
			rec.ISR = candidates[:1]
		}
		recs = append(recs, rec)
	})
	return recs
}

// minISRForELR sets a cluster-wide min.insync.replicas and removes per-broker overrides, so that ELRs do not depend on
// which controller is active.
func (o *op) minISRForELR() []metadata.Record {
	const name = "min.insync.replicas"
	var recs []metadata.Record
	cluster := metadata.ConfigResource{Type: metadata.ResourceBroker}
	if _, ok := o.img.ConfigValue(cluster, name); !ok {
		recs = append(recs, &metadata.ConfigRecord{
			ResourceType: metadata.ResourceBroker, Name: name, Value: new(o.c.opt.Static.String(name)),
		})
	}
	for resource, values := range o.img.ConfigResources().All() {
		if _, ok := values.Get(name); ok && resource.Type == metadata.ResourceBroker && resource.Name != "" {
			recs = append(recs, &metadata.ConfigRecord{
				ResourceType: metadata.ResourceBroker, ResourceName: resource.Name, Name: name,
			})
		}
	}
	return recs
}

// Activate renews broker sessions, schedules the periodic tasks, aborts any open metadata transaction, and bootstraps
// an empty cluster at the given metadata.version and with the given SCRAM credentials. Call it after applying the first
// entry of the new term.
func (c *Controller) Activate(at At, level metadata.Level, credentials ...metadata.Record) Result {
	o := c.begin(at)
	c.active, c.activated = true, at.Now
	c.contacts = map[int32]*contact{}
	for id, b := range c.img.Brokers().All() {
		if !b.Fenced {
			c.contact(id).last = at.Now
		}
	}
	c.schedules.begin(at.Now, c.opt.Static)
	if c.img.InTransaction() {
		o.add(&metadata.AbortTransactionRecord{Reason: new("Controller failover")})
	}
	if o.img.MetadataVersion() != 0 {
		return o.result(true, nil)
	}
	recs := append(metadata.BootstrapRecords(level), credentials...)
	for _, rec := range recs {
		if f, ok := rec.(*metadata.FeatureLevelRecord); ok && f.Name == metadata.FeatureELR {
			recs = append(recs, &metadata.ConfigRecord{
				ResourceType: metadata.ResourceBroker, Name: "min.insync.replicas",
				Value: new(c.opt.Static.String("min.insync.replicas")),
			})
		}
	}
	if level >= metadata.LevelTransactions {
		o.add(&metadata.BeginTransactionRecord{Name: new("Bootstrap records")})
	}
	o.add(recs...)
	if level >= metadata.LevelTransactions {
		o.add(&metadata.EndTransactionRecord{})
	}
	return o.result(true, nil)
}

// Deactivate discards soft state and uncommitted changes after leadership is lost.
func (c *Controller) Deactivate() {
	c.active = false
	c.contacts, c.mutations = map[int32]*contact{}, newMutationMeters(c.opt.Static)
	clear(c.departures)
	c.Revert()
}
