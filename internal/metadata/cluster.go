package metadata

import (
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// BrokerRegistration is the immutable state of a registered broker.
type BrokerRegistration struct {
	ID            int32
	Epoch         int64
	IncarnationID kafka.UUID
	Endpoints     []Endpoint
	Features      []FeatureRange
	// Rack is nil when there is none.
	Rack                 *string
	Fenced               bool
	InControlledShutdown bool
	// Directories lists the online log directories. If it is empty, all count as online.
	Directories []kafka.UUID
	// CordonedDirectories is nil if the broker has never reported them.
	CordonedDirectories []kafka.UUID
	// RegisteredAt is the offset of the latest RegisterBrokerRecord. The broker must catch up to it to be unfenced.
	RegisteredAt int64
	// Mode says whether an operator has put the broker into maintenance or is removing it.
	Mode extension.BrokerMode
	// ModeSinceMs is when Mode was set, in Unix milliseconds. It is 0 for a broker in service.
	ModeSinceMs int64
	// Demotion says whether the controller keeps leadership away from the broker because of a fault.
	Demotion extension.Demotion

	isMigratingZkBroker bool
}

func newBrokerRegistration(r *RegisterBrokerRecord, offset int64) *BrokerRegistration {
	return &BrokerRegistration{
		ID: r.BrokerID, Epoch: r.BrokerEpoch, IncarnationID: r.IncarnationID, Endpoints: r.EndPoints,
		Features: byName(r.Features),
		Rack:     r.Rack, Fenced: r.Fenced, InControlledShutdown: r.InControlledShutdown, Directories: r.LogDirs,
		CordonedDirectories: r.CordonedLogDirs, RegisteredAt: offset, isMigratingZkBroker: r.IsMigratingZkBroker,
		Mode: modeIn(r.Unknown, extension.InService), ModeSinceMs: modeSinceIn(r.Unknown, 0),
		Demotion: demotionIn(r.Unknown, extension.Demotion{}),
	}
}

// byName returns features sorted by name. Kafka writes them unordered, but equal registrations must yield equal images.
func byName(features []FeatureRange) []FeatureRange {
	out := slices.Clone(features)
	slices.SortFunc(out, func(a, b FeatureRange) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Record returns the record that recreates the registration.
func (b *BrokerRegistration) Record() *RegisterBrokerRecord {
	return &RegisterBrokerRecord{
		BrokerID: b.ID, IsMigratingZkBroker: b.isMigratingZkBroker, IncarnationID: b.IncarnationID,
		BrokerEpoch: b.Epoch,
		EndPoints:   b.Endpoints, Features: b.Features, Rack: b.Rack, Fenced: b.Fenced,
		InControlledShutdown: b.InControlledShutdown,
		LogDirs:              b.Directories, CordonedLogDirs: b.CordonedDirectories,
		Unknown: append(b.ModeTags(), DemotionTags(b.Demotion)...),
	}
}

func (b *BrokerRegistration) change(r *BrokerRegistrationChangeRecord) {
	switch {
	case r.Fenced > 0:
		b.Fenced = true
	case r.Fenced < 0:
		b.Fenced = false
	}
	if r.InControlledShutdown != 0 {
		b.InControlledShutdown = r.InControlledShutdown > 0
	}
	if len(r.LogDirs) > 0 {
		b.Directories = r.LogDirs
	}
	if r.CordonedLogDirs != nil {
		b.CordonedDirectories = r.CordonedLogDirs
	}
	b.Mode = modeIn(r.Unknown, b.Mode)
	b.ModeSinceMs = modeSinceIn(r.Unknown, b.ModeSinceMs)
	if b.Mode == extension.InService {
		b.ModeSinceMs = 0 // a snapshot does not store it, and must give the same image
	}
	b.Demotion = demotionIn(r.Unknown, b.Demotion)
}

// Active reports whether the broker is neither fenced nor shutting down, and so may lead or join an ISR.
func (b *BrokerRegistration) Active() bool { return !b.Fenced && !b.InControlledShutdown }

// Endpoint returns the broker's endpoint for a listener.
func (b *BrokerRegistration) Endpoint(listener string) (Endpoint, bool) {
	return endpointOf(b.Endpoints, listener)
}

func endpointOf(endpoints []Endpoint, listener string) (Endpoint, bool) {
	at := slices.IndexFunc(endpoints, func(e Endpoint) bool { return e.Name == listener })
	if at < 0 {
		return Endpoint{}, false
	}
	return endpoints[at], true
}

// DirectoryOnline reports whether dir is online (KIP-858).
func (b *BrokerRegistration) DirectoryOnline(dir kafka.UUID) bool {
	switch dir {
	case kafka.DirUnassigned, kafka.DirMigrating:
		return true
	case kafka.DirLost:
		return false
	}
	return len(b.Directories) == 0 || slices.Contains(b.Directories, dir)
}

// AllCordoned reports whether all of the broker's online directories are cordoned.
func (b *BrokerRegistration) AllCordoned() bool {
	if len(b.Directories) == 0 {
		return false
	}
	for _, dir := range b.Directories {
		if !slices.Contains(b.CordonedDirectories, dir) {
			return false
		}
	}
	return true
}

// Supports reports whether the broker supports a feature level. Unregistered features support only level 0.
func (b *BrokerRegistration) Supports(feature string, level int16) bool {
	return rangeHolds(b.Features, feature, level)
}

func rangeHolds(features []FeatureRange, name string, level int16) bool {
	for _, f := range features {
		if f.Name == name {
			return level >= f.MinSupportedVersion && level <= f.MaxSupportedVersion
		}
	}
	return level == 0
}

// ControllerRegistration is the immutable state of a registered controller (KIP-919).
type ControllerRegistration struct {
	ID            int32
	IncarnationID kafka.UUID
	Endpoints     []Endpoint
	Features      []FeatureRange

	zkMigrationReady bool
}

func newControllerRegistration(r *RegisterControllerRecord) *ControllerRegistration {
	return &ControllerRegistration{
		ID: r.ControllerID, IncarnationID: r.IncarnationID, Endpoints: r.EndPoints, Features: byName(r.Features),
		zkMigrationReady: r.ZkMigrationReady,
	}
}

// Endpoint returns the controller's endpoint for a listener.
func (c *ControllerRegistration) Endpoint(listener string) (Endpoint, bool) {
	return endpointOf(c.Endpoints, listener)
}

// Supports reports whether the controller supports a feature level.
func (c *ControllerRegistration) Supports(feature string, level int16) bool {
	return rangeHolds(c.Features, feature, level)
}

// Brokers returns the registered brokers by ID, including fenced ones.
func (i *Image) Brokers() Map[int32, *BrokerRegistration] { return i.brokers }

// Neighbors returns the unfenced brokers with the next lower and the next higher ID, wrapping around. The relation is
// symmetric. A cluster of two has one neighbor each, and a fenced or unknown broker has none.
func (i *Image) Neighbors(id int32) []*BrokerRegistration {
	var ring []*BrokerRegistration
	at := -1
	for _, b := range i.brokers.All() {
		if b.Fenced {
			continue
		}
		if b.ID == id {
			at = len(ring)
		}
		ring = append(ring, b)
	}
	if at < 0 || len(ring) == 1 {
		return nil
	}
	return slices.Compact([]*BrokerRegistration{ring[(at+len(ring)-1)%len(ring)], ring[(at+1)%len(ring)]})
}

// Broker returns a registered broker.
func (i *Image) Broker(id int32) (*BrokerRegistration, bool) { return i.brokers.Get(id) }

// Controllers returns the registered controllers by ID.
func (i *Image) Controllers() Map[int32, *ControllerRegistration] { return i.controllers }

// Controller returns a registered controller.
func (i *Image) Controller(id int32) (*ControllerRegistration, bool) { return i.controllers.Get(id) }

func (i *Image) brokerRecords(add func(Record)) {
	for _, b := range i.brokers.All() {
		add(b.Record())
	}
}

func (i *Image) controllerRecords(add func(Record)) {
	if i.MetadataVersion() < LevelControllerRecords {
		return
	}
	for _, c := range i.controllers.All() {
		add(&RegisterControllerRecord{
			ControllerID: c.ID, IncarnationID: c.IncarnationID, ZkMigrationReady: c.zkMigrationReady,
			EndPoints: c.Endpoints, Features: c.Features,
		})
	}
}
