package controller

import (
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
)

func itoa(id int32) string { return strconv.Itoa(int(id)) }

// contact is what the active controller knows about one incarnation of a broker, apart from the metadata log. It is
// replaced when the broker registers again, is fenced after a failure, or completes a controlled shutdown.
//
// Invariant: refused is set only if lost is.
type contact struct {
	// last is the time of the last heartbeat, or zero if there is no session.
	last time.Time
	// offset is the last metadata offset the broker has applied, -1 while it is not known.
	offset int64
	// shutdownOffset is the end of the last batch written for the broker's controlled shutdown.
	shutdownOffset int64
	// lost is when the broker closed its heartbeat connection, or zero.
	lost time.Time
	// refused is set if its listener has since refused a connection.
	refused bool
	// silences are the reports of the last heartbeat about other brokers. reportingSince is the time of the first heartbeat.
	silences       []Silence
	reportingSince time.Time
	// linkBroken is when a report last showed the broken link for which the broker is demoted, or zero.
	linkBroken time.Time
	// unresponsive is when the reports about this broker sufficed to fence it, or zero.
	unresponsive time.Time
	// fullDirs are the log directories that the last heartbeat reported as full.
	fullDirs []kafka.UUID
	// overfull is set if the last load report had all usable log directories above the balancer's limit, and hasRoom if it had
	// one that the balancer would fill. Neither is set before the first report.
	overfull, hasRoom bool
	// stalledSince is when the heartbeats began to report a stalled disk, or zero if the last one did not.
	stalledSince time.Time
	// healthySince is when the healthy period of a demoted broker began, or zero.
	healthySince time.Time
	// registered is when this incarnation registered, or zero if that was with another controller.
	registered time.Time
	// rolledBack is set if this incarnation started from an old copy of its disks.
	rolledBack bool
	// marker is the epoch of the clean shutdown that this incarnation reported when it registered, or -1.
	marker int64
	// previous describes the incarnation that this one has replaced, if it registered with this controller.
	previous previousIncarnation
	// awaited is set if the broker was moved from an ISR to the ELR before its first heartbeat; see keepSilentEligible.
	awaited bool
	// logs has the broker's reports for leaderless partitions. It is nil if the broker does not report.
	logs map[kafka.TopicIDPartition]election.Report
	// reported are the reports of the heartbeat that is being processed.
	reported []election.Report
}

// contact returns the soft state of a broker, and creates it if there is none.
func (c *Controller) contact(id int32) *contact {
	k := c.contacts[id]
	if k == nil {
		k = &contact{offset: -1}
		c.contacts[id] = k
	}
	return k
}

// Touch renews a broker's session for a heartbeat that arrived at now. It may be called before the heartbeat is
// processed.
func (c *Controller) Touch(now time.Time, id int32, epoch int64) {
	b, ok := c.img.Broker(id)
	if !ok || b.Epoch != epoch {
		return // a heartbeat of an earlier incarnation must not keep the current one unfenced
	}
	k := c.contact(id)
	// A heartbeat can be processed after a later one has been noted. The session must not become shorter.
	if now.After(k.last) {
		k.last = now
	}
	// The broker is alive, so all evidence of a failure is void.
	k.lost = time.Time{}
	k.refused = false
	k.unresponsive = time.Time{}
}

func (c *Controller) sessionTimeout() time.Duration {
	return c.opt.Static.Duration(config.BrokerSessionTimeoutMs)
}

// sessionValid reports whether a broker has a session that has not expired at now.
func (c *Controller) sessionValid(now time.Time, id int32) bool {
	k := c.contacts[id]
	return k != nil && !k.last.IsZero() && now.Sub(k.last) < c.sessionTimeout()
}

// RegisterBrokerReply is the result of BrokerRegistration.
type RegisterBrokerReply struct{ BrokerEpoch int64 }

// RegisterBroker handles BrokerRegistration (KIP-631). A new incarnation starts fenced, with the offset of the
// operation's first record as its epoch. The previous incarnation is first removed from ISRs.
func (c *Controller) RegisterBroker(at At, req *kmsg.BrokerRegistrationRequest) Result {
	o := c.begin(at)
	if err := o.checkRegistration(req); err != nil {
		return failed(err)
	}
	// Offsets only grow, so each incarnation gets a higher epoch than the one before.
	rec := registrationRecord(req, at.Next)
	old, exists := o.img.Broker(req.BrokerID)
	if exists {
		// Maintenance usually includes a restart, and a removal must continue after one.
		rec.Unknown = old.ModeTags()
	}
	switch {
	case !exists:
		// The ID is new or was unregistered, so there is no earlier incarnation to remove. If it was removed, a node with new
		// directories now takes it over.
		o.add(o.readmissionRecords(req.BrokerID)...)
	case old.IncarnationID == rec.IncarnationID:
		// The same process registers again, for example because the response was lost. It has lost no data, and keeps
		// its epoch and state.
		rec.BrokerEpoch = old.Epoch
		rec.Fenced = old.Fenced
		rec.InControlledShutdown = old.InControlledShutdown
		rec.CordonedLogDirs = old.CordonedDirectories
		rec.Unknown = append(rec.Unknown, metadata.DemotionTags(old.Demotion)...)
	default:
		o.replaceIncarnation(old, req)
		// A shutdown and a crash leave the same records otherwise. Doctor needs to tell a restart from a crash loop.
		// New disks have no marker of a clean shutdown either.
		hasNewDisks := len(old.Directories) > 0 && !slices.ContainsFunc(old.Directories, func(dir kafka.UUID) bool {
			return slices.Contains(req.LogDirs, [16]byte(dir))
		})
		crashed := req.Version >= 3 && req.PreviousBrokerEpoch < 0 && !hasNewDisks
		if crashed {
			rec.MarkFollowsCrash()
		}
		rec.Unknown = append(rec.Unknown, metadata.DemotionTags(o.demotionAfterRestart(old, crashed))...)
	}
	o.add(rec)
	return o.splittableResult(RegisterBrokerReply{BrokerEpoch: rec.BrokerEpoch})
}

// replaceIncarnation removes the previous incarnation of a restarted broker from its partitions and from the soft
// state.
func (o *op) replaceIncarnation(old *metadata.BrokerRegistration, req *kmsg.BrokerRegistrationRequest) {
	// A broker that has flushed its logs stores its epoch in the clean shutdown marker, and reports it from version 3
	// on (KIP-966). Without that proof, it may have lost acknowledged records.
	reportsMarker := req.Version >= 3
	logs := logsMayBeShorter
	if reportsMarker && req.PreviousBrokerEpoch == old.Epoch {
		logs = logsIntact
	}
	before := o.img
	o.leaveISRs(req.BrokerID, logs)
	// Every start removes the clean shutdown marker, so one of an earlier epoch points to an old copy of the disks.
	rolledBack := reportsMarker && req.PreviousBrokerEpoch >= 0 && req.PreviousBrokerEpoch < old.Epoch
	k := o.c.contact(req.BrokerID)
	sentNoHeartbeat := !k.registered.IsZero() && k.offset < 0
	if sentNoHeartbeat && k.marker == req.PreviousBrokerEpoch {
		// The previous incarnation was stopped before it learned its epoch. It wrote nothing, and left the marker that it
		// had found, so the disks are as old or as new as they were then.
		rolledBack = k.rolledBack
	}
	*k = contact{offset: -1, registered: o.now, rolledBack: rolledBack, marker: req.PreviousBrokerEpoch}
	k.previous = previousIncarnation{epoch: old.Epoch, complete: o.completeAtCrash(before, old.ID)}
}

func registrationRecord(req *kmsg.BrokerRegistrationRequest, epoch int64) *metadata.RegisterBrokerRecord {
	rec := &metadata.RegisterBrokerRecord{
		BrokerID: req.BrokerID, IncarnationID: req.IncarnationID, BrokerEpoch: epoch, Rack: req.Rack, Fenced: true,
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
	}
	for _, dir := range req.LogDirs {
		rec.LogDirs = append(rec.LogDirs, dir)
	}
	return rec
}

func (o *op) checkRegistration(req *kmsg.BrokerRegistrationRequest) *Error {
	if req.ClusterID != o.c.opt.ClusterID {
		return errorf(ErrInconsistentClusterID, "this cluster is %s, not %s", o.c.opt.ClusterID, req.ClusterID)
	}
	if err := o.checkIncarnation(req); err != nil {
		return err
	}
	if o.img.RemovedWithAny(req.BrokerID, req.LogDirs) {
		return errorf(ErrInvalidRegistration, "broker %d has been removed from the cluster", req.BrokerID)
	}
	if req.IsMigratingZkBroker {
		return errorf(ErrBrokerIDNotRegistered, "a broker that runs with ZooKeeper cannot register")
	}
	if o.img.MetadataVersion() >= metadata.LevelDirectories {
		// Older metadata versions do not store directories (KIP-858), so brokers need not send them.
		if err := o.checkDirectories(req); err != nil {
			return err
		}
	}
	return o.checkFeatures(req)
}

// checkIncarnation rejects a new incarnation while the old one has a valid session, unless the old one closed its
// connection and both have the same directories.
func (o *op) checkIncarnation(req *kmsg.BrokerRegistrationRequest) *Error {
	old, exists := o.img.Broker(req.BrokerID)
	isNewIncarnation := exists && old.IncarnationID != kafka.UUID(req.IncarnationID)
	if !isNewIncarnation || !o.c.sessionValid(o.now, req.BrokerID) {
		// No other process can be running under this ID as far as the controller knows.
		return nil
	}
	k := o.c.contacts[req.BrokerID]
	closedConnection := k != nil && !k.lost.IsZero()
	if closedConnection && sameDirectories(old.Directories, req.LogDirs) {
		// This is a quick restart on the same disks, and not a second broker with the same node.id. It need not wait
		// for the old session to expire.
		return nil
	}
	return errorf(ErrDuplicateBrokerRegistration, "another broker with id %d is registered", req.BrokerID)
}

// sameDirectories reports whether both lists have the same directories. An empty old list proves nothing, and gives
// false.
func sameDirectories(old []kafka.UUID, now [][16]byte) bool {
	if len(old) == 0 || len(old) != len(now) {
		return false
	}
	for _, dir := range now {
		if !slices.Contains(old, kafka.UUID(dir)) {
			return false
		}
	}
	return true
}

// checkDirectories verifies that each log directory ID identifies one disk in the cluster.
func (o *op) checkDirectories(req *kmsg.BrokerRegistrationRequest) *Error {
	if len(req.LogDirs) == 0 {
		return errorf(ErrInvalidRegistration, "no log directories are given")
	}
	for i, dir := range req.LogDirs {
		id := kafka.UUID(dir)
		if id.Reserved() {
			return errorf(ErrInvalidRegistration, "log directory id %s is reserved", id)
		}
		if slices.Contains(req.LogDirs[:i], dir) {
			return errorf(ErrInvalidRegistration, "log directory %s is given twice", id)
		}
		for _, other := range o.img.Brokers().All() {
			if other.ID != req.BrokerID && slices.Contains(other.Directories, id) {
				// A copied disk or meta.properties file has the ID of its original.
				return errorf(ErrInvalidRegistration, "log directory %s belongs to broker %d", id, other.ID)
			}
		}
	}
	return nil
}

// checkFeatures verifies that the broker supports every finalized feature level, and so can read the metadata log.
func (o *op) checkFeatures(req *kmsg.BrokerRegistrationRequest) *Error {
	named := map[string]bool{}
	for _, f := range req.Features {
		named[f.Name] = true
		if f.Name == metadata.FeatureKRaftVersion {
			continue // stored in control records, not in the image
		}
		if level := o.img.Feature(f.Name); level < f.MinSupportedVersion || level > f.MaxSupportedVersion {
			if f.Name == metadata.FeatureMetadataVersion && level == 0 {
				continue // the cluster has no metadata.version yet, so there is nothing to compare
			}
			return errorf(ErrUnsupportedVersion, "%s is at level %d, the broker supports %d to %d", f.Name, level,
				f.MinSupportedVersion, f.MaxSupportedVersion)
		}
	}
	if !named[metadata.FeatureMetadataVersion] {
		return errorf(ErrInvalidRegistration, "the broker did not specify its supported levels of %s",
			metadata.FeatureMetadataVersion)
	}
	for name, level := range o.img.Features().All() {
		// A broker that does not list a feature supports only level 0.
		if level > 0 && !named[name] {
			return errorf(ErrUnsupportedVersion, "%s is at level %d, the broker does not support it", name, level)
		}
	}
	return nil
}

// UnregisterBroker removes a broker, alive or not; its replicas stay assigned.
func (c *Controller) UnregisterBroker(at At, id int32) Result {
	o := c.begin(at)
	b, ok := o.img.Broker(id)
	if !ok {
		return failed(errorf(ErrBrokerIDNotRegistered, "broker %d is not registered", id))
	}
	// The broker's next registration finds no earlier epoch, so a crash in between would go unnoticed.
	o.leaveISRs(id, logsMayBeShorter)
	o.add(&metadata.UnregisterBrokerRecord{BrokerID: id, BrokerEpoch: b.Epoch})
	return o.splittableResult(nil)
}

// HeartbeatReply is the result of BrokerHeartbeat.
type HeartbeatReply struct {
	IsCaughtUp     bool
	IsFenced       bool
	ShouldShutDown bool
	// Candidates has all replicas of the reported partitions that remain leaderless, grouped by partition.
	Candidates []election.Report
}

// Heartbeat renews a broker's session and applies its requested state and log directory changes (KIP-631).
func (c *Controller) Heartbeat(at At, req *kmsg.BrokerHeartbeatRequest) Result {
	o := c.begin(at)
	b, err := o.checkEpoch(req.BrokerID, req.BrokerEpoch)
	if err != nil {
		return failed(err)
	}
	c.Touch(at.Now, req.BrokerID, req.BrokerEpoch)
	k := c.contact(req.BrokerID)
	k.offset = max(k.offset, req.CurrentMetadataOffset)
	// A broker that has applied its own registration knows every change that removed its previous incarnation.
	reply := HeartbeatReply{IsCaughtUp: req.CurrentMetadataOffset >= b.RegisteredAt}
	o.nextState(b, k, req, &reply)
	o.directoriesFailed(req)
	o.directoriesCordoned(req)
	o.electAwaited(b.ID, k)
	o.judgeLinks(b.ID)
	o.judgeHealth(b.ID)
	shuttingDown := b.InControlledShutdown || req.WantShutdown
	if shuttingDown && len(o.recs) > 0 {
		// The broker may exit only when the others know these changes; see nextState.
		k.shutdownOffset = at.Next + int64(len(o.recs))
	}
	reply.Candidates = o.electReported(k)
	if reply.ShouldShutDown {
		*k = contact{offset: -1} // end the session so that a restart can register immediately
	}
	// Not atomic, because the changes may exceed one batch. If only a prefix commits, the broker stays unfenced and its
	// next heartbeat continues the work.
	return o.splittableResult(reply)
}

// nextState moves a broker between fenced, unfenced and shutting down.
func (o *op) nextState(
	b *metadata.BrokerRegistration, k *contact, req *kmsg.BrokerHeartbeatRequest, reply *HeartbeatReply,
) {
	switch {
	case b.Fenced && req.WantShutdown:
		// A fenced broker has no leadership to hand over.
		reply.IsFenced, reply.ShouldShutDown = true, true
	case b.Fenced && !req.WantFence && reply.IsCaughtUp:
		// The broker has finished starting, or is back after its session expired.
		o.unfence(b)
	case b.Fenced:
		// It is still recovering its logs, or its metadata is so old that it could act on outdated leaderships.
		reply.IsFenced = true
	case b.InControlledShutdown:
		// Other brokers send clients to this one until they have applied the new leaders. If it exited earlier, those
		// clients would get connection errors.
		if !leadsAny(o.img, b.ID) && o.c.othersHaveSeen(b.ID, k.shutdownOffset) {
			o.fence(b)
			reply.IsFenced, reply.ShouldShutDown = true, true
		}
	case req.WantFence:
		// The broker asks to be fenced at once, without a controlled shutdown.
		o.fence(b)
		reply.IsFenced, reply.ShouldShutDown = true, req.WantShutdown
	case req.WantShutdown && leadsAny(o.img, b.ID):
		// Start a controlled shutdown. The record keeps the broker out of ISRs and elections, even after a controller
		// failover (KIP-841).
		o.add(&metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch, InControlledShutdown: 1})
		o.leaveISRs(b.ID, logsIntact)
	case req.WantShutdown:
		// It leads nothing, so no client needs time to move. Without InControlledShutdown in the record, the other
		// brokers would report this planned stop as a crash.
		o.leaveISRs(b.ID, logsIntact)
		o.add(&metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch, Fenced: 1, InControlledShutdown: 1})
		reply.IsFenced, reply.ShouldShutDown = true, true
	}
}

// othersHaveSeen reports whether all other active brokers have applied the metadata log below end.
func (c *Controller) othersHaveSeen(except int32, end int64) bool {
	for _, b := range c.img.Brokers().All() {
		if b.ID == except || !b.Active() {
			// Only brokers that serve clients can direct them to the wrong leader.
			continue
		}
		k := c.contacts[b.ID]
		// Without a heartbeat to this controller, the broker's offset is not known.
		if k == nil || k.offset < end-1 {
			return false
		}
	}
	return true
}

// fence removes a broker from its ISRs and marks it as fenced. The mark comes last: if only a prefix of the records
// commits, the broker is still unfenced and is fenced again.
func (o *op) fence(b *metadata.BrokerRegistration) {
	// If the broker has crashed, its next registration shows that.
	o.leaveISRs(b.ID, logsIntact)
	o.add(&metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch, Fenced: 1})
}

// unfence marks a broker as unfenced, and runs the elections that were waiting for it.
func (o *op) unfence(b *metadata.BrokerRegistration) {
	o.add(&metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch, Fenced: -1})
	o.takeLeaderless(b.ID)
}

// directoriesFailed removes a broker's offline directories from its registration, and their replicas from the ISRs
// (KIP-858).
func (o *op) directoriesFailed(req *kmsg.BrokerHeartbeatRequest) {
	b, ok := o.img.Broker(req.BrokerID)
	if !ok || o.img.MetadataVersion() < metadata.LevelDirectories || len(req.OfflineLogDirs) == 0 {
		return
	}
	var left []kafka.UUID
	failedDirs := map[kafka.UUID]bool{}
	for _, dir := range b.Directories {
		if slices.Contains(req.OfflineLogDirs, [16]byte(dir)) {
			failedDirs[dir] = true
		} else {
			left = append(left, dir)
		}
	}
	if len(failedDirs) == 0 {
		return // an earlier heartbeat has reported them
	}
	var recs []metadata.Record
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		dir, ok := p.Directory(b.ID)
		if !ok || !failedDirs[dir] || !slices.Contains(p.ISR, b.ID) {
			// Only an ISR member in a failed directory could be counted on for records that it can no longer serve.
			return
		}
		change := o.change(topic, p)
		change.leaving = b.ID
		change.isr = without(p.ISR, b.ID)
		if rec := change.build(); rec != nil {
			recs = append(recs, rec)
		}
	})
	o.add(recs...)
	// An empty list would mean "no change". A broker with no directories left exits anyway.
	if len(left) > 0 {
		o.add(&metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch, LogDirs: left})
	}
}

// directoriesCordoned stores which of a broker's directories must get no new replicas (KIP-1066).
func (o *op) directoriesCordoned(req *kmsg.BrokerHeartbeatRequest) {
	b, ok := o.img.Broker(req.BrokerID)
	// A nil list means that the broker does not report; an empty one, that nothing is cordoned.
	if !ok || o.img.MetadataVersion() < metadata.LevelCordonedDirs || req.CordonedLogDirs == nil {
		return
	}
	cordoned := make([]kafka.UUID, len(req.CordonedLogDirs))
	for i, dir := range req.CordonedLogDirs {
		cordoned[i] = dir
	}
	isNew := func(dir kafka.UUID) bool { return !slices.Contains(b.CordonedDirectories, dir) }
	unchanged := b.CordonedDirectories != nil && len(cordoned) == len(b.CordonedDirectories) &&
		!slices.ContainsFunc(cordoned, isNew)
	if unchanged {
		return // otherwise every heartbeat would write a record
	}
	o.add(&metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch, CordonedLogDirs: cordoned})
}

// AssignedReplica is the outcome for one replica's directory.
type AssignedReplica struct {
	Directory kafka.UUID
	TopicID   kafka.UUID
	Partition int32
	Err       *Error
}

// AssignReplicasReply holds the AssignReplicasToDirs results in request order.
type AssignReplicasReply struct{ Replicas []AssignedReplica }

// AssignReplicasToDirs records the log directories of a broker's replicas (KIP-858). Assigning a replica to an offline
// or LOST directory removes it from the ISR.
func (c *Controller) AssignReplicasToDirs(at At, req *kmsg.AssignReplicasToDirsRequest) Result {
	o := c.begin(at)
	if o.img.MetadataVersion() < metadata.LevelDirectories {
		return failed(errorf(ErrUnsupportedVersion, "metadata.version is below %d", metadata.LevelDirectories))
	}
	b, err := o.checkEpoch(req.BrokerID, req.BrokerEpoch)
	if err != nil {
		return failed(err)
	}
	var reply AssignReplicasReply
	for _, d := range req.Directories {
		for _, t := range d.Topics {
			for _, r := range t.Partitions {
				out := AssignedReplica{Directory: d.ID, TopicID: t.TopicID, Partition: r.Partition}
				out.Err = o.assignOne(b, out)
				reply.Replicas = append(reply.Replicas, out)
			}
		}
	}
	return o.splittableResult(reply)
}

// assignOne records the directory of one replica of broker b.
func (o *op) assignOne(b *metadata.BrokerRegistration, r AssignedReplica) *Error {
	topic, ok := o.img.TopicByID(r.TopicID)
	if !ok {
		return errorf(ErrUnknownTopicID, "no topic has id %s", r.TopicID)
	}
	p, ok := topic.Partition(r.Partition)
	if !ok {
		return errorf(ErrUnknownTopicOrPartition, "no partition %s-%d", topic.Name, r.Partition)
	}
	if !slices.Contains(p.Replicas, b.ID) {
		// A reassignment has removed the replica since the broker queued this request.
		return errorf(ErrNotLeaderOrFollower, "broker %d is not a replica of %s-%d", b.ID, topic.Name, r.Partition)
	}
	change := o.change(topic, p)
	previous, assigned := p.Directory(b.ID)
	leftOfflineDirectory := assigned && previous != r.Directory && !b.DirectoryOnline(previous)
	if r.Directory == kafka.DirLost || leftOfflineDirectory {
		// The replica may have lost its data, so it must leave the ELR, and no election may count on its log.
		change.unclean = []int32{b.ID}
		change.replaced = []int32{b.ID}
		delete(o.c.departures[b.ID].partitions, change.key())
	}
	change.dirs[b.ID] = r.Directory
	if !b.DirectoryOnline(r.Directory) {
		// The directory failed before this assignment arrived, so directoriesFailed did not find the replica in it.
		change.isr = without(p.ISR, b.ID)
	}
	if rec := change.build(); rec != nil {
		o.add(rec)
	}
	return nil
}
