package controller

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
)

// ProducerIDBlock is how many producer ids a broker gets at once.
const ProducerIDBlock = 1000

// AllocateProducerIDsReply is the allocated block [Start, Start+Length).
type AllocateProducerIDsReply struct {
	Start  int64
	Length int32
}

// AllocateProducerIDs allocates the next block of producer IDs to a broker (KIP-730). Blocks are never reused.
func (c *Controller) AllocateProducerIDs(at At, req *kmsg.AllocateProducerIDsRequest) Result {
	o := c.begin(at)
	if _, err := o.checkEpoch(req.BrokerID, req.BrokerEpoch); err != nil {
		return failed(err)
	}
	// After a restore, IDs below FirstProducerID may be in use although the metadata has no record of them.
	start := max(o.img.NextProducerID(), o.img.FirstProducerID())
	o.add(&metadata.ProducerIDsRecord{
		BrokerID: req.BrokerID, BrokerEpoch: req.BrokerEpoch, NextProducerID: start + ProducerIDBlock,
	})
	return o.atomicResult(AllocateProducerIDsReply{start, ProducerIDBlock})
}

// RegisterController records a controller's endpoints and supported features (KIP-919).
func (c *Controller) RegisterController(at At, req *kmsg.ControllerRegistrationRequest) Result {
	o := c.begin(at)
	if o.img.MetadataVersion() < metadata.LevelControllerRecords {
		return failed(errorf(ErrUnsupportedVersion, "metadata.version is below %d", metadata.LevelControllerRecords))
	}
	rec := &metadata.RegisterControllerRecord{
		ControllerID: req.ControllerID, IncarnationID: req.IncarnationID, ZkMigrationReady: req.ZkMigrationReady,
	}
	for _, l := range req.Listeners {
		rec.EndPoints = append(rec.EndPoints, metadata.Endpoint{
			Name: l.Name, Host: l.Host, Port: l.Port, SecurityProtocol: l.SecurityProtocol,
		})
	}
	for _, f := range req.Features {
		rec.Features = append(rec.Features, metadata.FeatureRange{
			Name: f.Name, MinSupportedVersion: f.MinSupportedVersion, MaxSupportedVersion: f.MaxSupportedVersion,
		})
		level := o.img.Feature(f.Name)
		supported := level >= f.MinSupportedVersion && level <= f.MaxSupportedVersion
		// kraft.version is stored in control records, so the image's level says nothing about it.
		if !supported && f.Name != metadata.FeatureKRaftVersion {
			return failed(errorf(ErrUnsupportedVersion, "%s is at level %d, the controller supports %d to %d", f.Name,
				level, f.MinSupportedVersion, f.MaxSupportedVersion))
		}
	}
	o.add(rec)
	return o.atomicResult(nil)
}

// UnregisterController removes a controller's registration. It fails if isVoter is set.
func (c *Controller) UnregisterController(at At, id int32, isVoter bool) Result {
	o := c.begin(at)
	switch _, known := o.img.Controller(id); {
	case o.img.MetadataVersion() < metadata.LevelUnregisterCtl:
		return failed(errorf(ErrUnsupportedVersion, "metadata.version is below %d", metadata.LevelUnregisterCtl))
	case id == c.opt.NodeID:
		return failed(errorf(ErrInvalidRequest, "Controller cannot unregister itself while it is active."))
	case isVoter:
		// UpdateFeatures could otherwise enable a level that this voter cannot read.
		return failed(errorf(ErrInvalidRequest, "Controller %d is a voter: remove its vote first.", id))
	case !known:
		return failed(errorf(ErrControllerIDNotRegistered, "Controller ID %d is not currently registered.", id))
	}
	o.add(&metadata.UnregisterControllerRecord{ControllerID: id})
	return o.atomicResult(nil)
}
