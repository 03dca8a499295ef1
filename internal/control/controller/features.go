package controller

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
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
	proposed := map[string]int16{}
	var updates []kmsg.UpdateFeaturesRequestFeatureUpdate // the first of any duplicates wins, as in Kafka
	for _, u := range req.FeatureUpdates {
		if _, twice := proposed[u.Feature]; !twice {
			proposed[u.Feature] = u.MaxVersionLevel
			updates = append(updates, u)
		}
	}
	var recs []metadata.Record
	for _, u := range updates {
		kind := upgradeType(req.Version, u)
		if err := o.checkFeatureUpdate(u.Feature, u.MaxVersionLevel, kind, proposed); err != nil {
			return failed(err)
		}
		if u.Feature == metadata.FeatureKRaftVersion && u.MaxVersionLevel == o.c.opt.KRaftVersion {
			continue // the log's control records already have this level
		}
		recs = append(recs, &metadata.FeatureLevelRecord{Name: u.Feature, FeatureLevel: u.MaxVersionLevel})
		// The records that prepare a change of the ELR feature precede it.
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
	return o.atomicResult(nil)
}

// upgradeType returns the UpgradeType of an update. Version 0 has only a flag for it.
func upgradeType(version int16, u kmsg.UpdateFeaturesRequestFeatureUpdate) int8 {
	switch {
	case version > 0:
		return u.UpgradeType
	case u.AllowDowngrade:
		return featureSafeDowngrade
	}
	return featureUpgrade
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
	supported, known := metadata.SupportedFeature(name)
	if !known {
		return fail("Local controller %d does not support this feature.", o.c.opt.NodeID)
	}
	if level < supported.Min || level > supported.Max {
		return fail("Local controller %d only supports versions %d-%d", o.c.opt.NodeID, supported.Min, supported.Max)
	}
	// Fenced brokers count too: one that does not support the level could not register when it returns.
	for id, b := range o.img.Brokers().All() {
		if !b.Supports(name, level) {
			return fail("Broker %d does not support it.", id)
		}
	}
	if o.img.MetadataVersion() >= metadata.LevelControllerRecords {
		// Controllers register their supported levels only from this metadata version on (KIP-919).
		for id, c := range o.img.Controllers().All() {
			if !c.Supports(name, level) {
				return fail("Controller %d does not support it.", id)
			}
		}
	}
	current := o.img.Feature(name)
	if name == metadata.FeatureKRaftVersion {
		// After a takeover, the level is in the log's control records and not in the image.
		current = max(current, o.c.opt.KRaftVersion)
	}
	version := o.img.MetadataVersion()
	if wanted, ok := proposed[metadata.FeatureMetadataVersion]; ok {
		// The request may raise metadata.version together with a feature that needs it.
		version = metadata.Level(wanted)
	}
	isDowngrade := level < current
	switch {
	case isDowngrade && kind == featureUpgrade:
		return fail("Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade.")
	case level > current && kind != featureUpgrade:
		return fail("Can't downgrade to a newer version.")
	case name == metadata.FeatureKRaftVersion && isDowngrade:
		return fail("This feature cannot be downgraded.")
	case name == metadata.FeatureMetadataVersion && isDowngrade &&
		metadata.DowngradeLosesMetadata(metadata.Level(current), metadata.Level(level)):
		// The log has records or fields that the lower version cannot express, and nothing rewrites it.
		if kind == featureUnsafeDowngrade {
			return failWhole("Unsupported metadata.version downgrade from %d to %d. Unsafe metadata downgrade is not supported in this version.",
				current, level)
		}
		return failWhole("Unsupported metadata.version downgrade from %d to %d. Refusing to perform the requested downgrade because it might delete metadata information.",
			current, level)
	case name == metadata.FeatureELR && level > 0 && version < metadata.LevelELR:
		// Older partition records have no field for the ELR.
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
		// An empty list clears the field; nil would leave it unchanged.
		rec.EligibleLeaderReplicas = []int32{}
		rec.LastKnownELR = []int32{}
		if len(p.ISR) == 0 && slices.Contains(p.Replicas, candidates[0]) {
			// Without the ELR, only an ISR member can be elected cleanly.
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
			ResourceType: metadata.ResourceBroker, Name: name, Value: new(o.c.opt.Static.String(config.MinInsyncReplicas)),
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
	c.active = true
	c.activated = at.Now
	// Earlier heartbeats went to another controller. Every unfenced broker gets a full session to find this one.
	c.contacts = map[int32]*contact{}
	for id, b := range c.img.Brokers().All() {
		if !b.Fenced {
			// A fenced broker gets no session, so that its next incarnation can register at once.
			c.contact(id).last = at.Now
		}
	}
	c.schedules.begin(at.Now, c.opt.Static)
	c.health = newHealth()
	if len(c.handicappedBrokers()) > 0 {
		c.requestReview() // the previous controller may not have finished moving their leaders
	}
	if c.img.InTransaction() {
		// The previous controller failed in the middle of a transaction, which nobody can complete (KIP-868).
		o.add(&metadata.AbortTransactionRecord{Reason: new("Controller failover")})
	}
	if o.img.MetadataVersion() != 0 {
		return o.atomicResult(nil) // the cluster is bootstrapped already
	}
	recs := append(metadata.BootstrapRecords(level), credentials...)
	for _, rec := range recs {
		f, isFeature := rec.(*metadata.FeatureLevelRecord)
		if isFeature && f.Name == metadata.FeatureMetadataVersion {
			f.Unknown = metadata.MarksPlacementsTags()
		}
		if isFeature && f.Name == metadata.FeatureELR {
			// The ELR needs a cluster-wide minimum; see minISRForELR.
			recs = append(recs, &metadata.ConfigRecord{
				ResourceType: metadata.ResourceBroker, Name: "min.insync.replicas",
				Value: new(c.opt.Static.String(config.MinInsyncReplicas)),
			})
		}
	}
	if level >= metadata.LevelTransactions {
		// Older metadata versions have no transaction records. The single batch is atomic anyway.
		o.add(&metadata.BeginTransactionRecord{Name: new("Bootstrap records")})
	}
	o.add(recs...)
	if level >= metadata.LevelTransactions {
		o.add(&metadata.EndTransactionRecord{})
	}
	return o.atomicResult(nil)
}

// Deactivate discards soft state and uncommitted changes after leadership is lost.
func (c *Controller) Deactivate() {
	c.active = false
	c.contacts = map[int32]*contact{}
	c.mutations = newMutationMeters(c.opt.Static)
	clear(c.departures)
	c.Revert()
}
