package controller

import (
	"cmp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// errTooManyRecords aborts an oversized request early, so that it cannot stall the controller.
var errTooManyRecords = errorf(ErrPolicyViolation,
	"the request needs more than %d records, one for each topic, partition and setting: request fewer at a time, and add partitions afterwards",
	MaxRecordsPerRequest)

// CreatedTopic is the outcome for one topic.
type CreatedTopic struct {
	Name              string
	TopicID           kafka.UUID
	NumPartitions     int32
	ReplicationFactor int16
	// Configs lists the effective settings by name; it is nil with Err. It may be called from any goroutine, which
	// keeps the most expensive part of a large request off the controller's.
	Configs func() []config.Entry
	Err     *Error
}

// CreateTopicsReply holds the CreateTopics results, with duplicate and reserved names last.
type CreateTopicsReply struct {
	Topics []CreatedTopic
	// Users, ProducerIDsIssued and Unfinished are set only by RestoreTopics.
	Users             []string
	ProducerIDsIssued bool
	Unfinished        map[string]extension.UnfinishedTopic
}

// CreateTopics creates the valid topics in one atomic batch. The caller must remove unauthorized topics first.
func (c *Controller) CreateTopics(at At, req *kmsg.CreateTopicsRequest) Result {
	return c.begin(at).createTopics(req, nil, CreateTopicsReply{})
}

// createTopics adds the results to reply. restored has the identities of the topics that do not get new ones.
func (o *op) createTopics(
	req *kmsg.CreateTopicsRequest, restored map[string]extension.RestoredTopic, reply CreateTopicsReply,
) Result {
	// Rejected names are reported after all others; see CreateTopicsReply.
	var rejected []CreatedTopic
	count, reported := map[string]int{}, map[string]bool{}
	// Count the partitions before placing any, so that a huge number costs neither time nor memory.
	total := 0
	for _, t := range req.Topics {
		count[t.Topic]++
		if n := max(int(t.NumPartitions), len(t.ReplicaAssignment)); n > 0 {
			total += n
		}
	}
	if total > MaxRecordsPerRequest {
		return failed(errorf(ErrPolicyViolation,
			"%d partitions in one request, at most %d are possible: request fewer at a time, and add partitions afterwards",
			total, MaxRecordsPerRequest))
	}
	for i := range req.Topics {
		t := &req.Topics[i]
		switch {
		case count[t.Topic] > 1:
			// The entries may contradict each other, so none is applied. The response has one result for the name.
			if !reported[t.Topic] {
				reported[t.Topic] = true
				rejected = append(rejected, CreatedTopic{
					Name: t.Topic, NumPartitions: -1, ReplicationFactor: -1,
					Err: errorf(ErrInvalidRequest, "the request names topic %s more than once", t.Topic),
				})
			}
		case t.Topic == kafka.MetadataTopic:
			// The metadata log is not in the image, so checkName would not find it.
			rejected = append(rejected, CreatedTopic{
				Name: t.Topic, NumPartitions: -1, ReplicationFactor: -1,
				Err: errorf(ErrInvalidRequest, "topic %s cannot be created", t.Topic),
			})
		default:
			out, err := o.createOne(t, restored)
			if err != nil {
				out = CreatedTopic{Name: t.Topic, NumPartitions: -1, ReplicationFactor: -1, Err: err}
			}
			reply.Topics = append(reply.Topics, out)
		}
		if len(o.recs) > MaxRecordsPerRequest {
			// Settings and default partition counts need records too, which the first count did not include.
			return failed(errTooManyRecords)
		}
	}
	reply.Topics = append(reply.Topics, rejected...)
	if req.ValidateOnly {
		// The records were built so that each topic was checked against the ones before. They are not written.
		o.recs = nil
	}
	if o.c.createsCoordinatorTopic(req) {
		return o.atomicResult(reply)
	}
	return o.boundedResult(reply)
}

// createOne validates one topic and adds its records. After an error it has added none.
func (o *op) createOne(t *kmsg.CreateTopicsRequestTopic, restored map[string]extension.RestoredTopic) (CreatedTopic, *Error) {
	if identity := restored[t.Topic]; identity.FirstPartition > 0 {
		return o.continueTopic(t, identity)
	}
	identity, isRestored := restored[t.Topic]
	checkName := o.checkName
	if isRestored {
		// The source can have both a.b and a_b, and a restore may need several requests.
		checkName = o.checkValidAndUnused
	}
	if err := checkName(t.Topic); err != nil {
		return CreatedTopic{}, err
	}
	if err := o.checkNotReserved(t.Topic); err != nil {
		return CreatedTopic{}, err
	}
	overrides, recs, err := o.newTopicConfigs(t)
	if err != nil {
		return CreatedTopic{}, err
	}
	partitions, err := o.planPartitions(t)
	if err != nil {
		return CreatedTopic{}, err
	}
	if err := o.charge(len(partitions)); err != nil {
		return CreatedTopic{}, err
	}
	// A restored topic keeps its ID, under which its remote log is stored. A new one starts at leader epoch 0.
	if !isRestored {
		identity.ID = o.c.newTopicID()
	} else if err := o.checkIdentity(identity); err != nil {
		return CreatedTopic{}, err
	}
	id := identity.ID
	o.add(&metadata.TopicRecord{Name: t.Topic, TopicID: id, Unknown: metadata.OwnerTags(o.owner)})
	o.add(recs...)
	o.add(restoreSourceRecords(t.Topic, identity)...)
	if _, set := overrides["min.insync.replicas"]; set && o.img.ELREnabled() {
		// As in Kafka, every change of this setting is followed by this record, although a new topic has no ELR.
		o.add(&metadata.ClearELRRecord{TopicName: t.Topic})
	}
	batch := make([]metadata.Record, 0, len(partitions))
	for i, replicas := range partitions {
		rec := o.newPartition(id, int32(i), replicas)
		rec.LeaderEpoch = identity.LeaderEpoch
		rec.Unknown = requestedGap(identity.GapEnds, i, identity.LeaderEpoch).Tags()
		if len(t.ReplicaAssignment) > 0 {
			rec.Unknown = append(rec.Unknown, metadata.PlacedByHand.Tags()...)
		}
		batch = append(batch, rec)
	}
	o.add(batch...)
	// Configs runs on another goroutine, so it may use only this immutable image and the options.
	c, img := o.c, o.c.img
	return CreatedTopic{Name: t.Topic, TopicID: id, NumPartitions: int32(len(partitions)),
		ReplicationFactor: int16(len(partitions[0])),
		Configs:           func() []config.Entry { return c.layers(img).DescribeTopic(overrides) }}, nil
}

// newTopicConfigs validates a new topic's settings, and returns them by name and as records.
func (o *op) newTopicConfigs(t *kmsg.CreateTopicsRequestTopic) (map[string]string, []metadata.Record, *Error) {
	overrides := map[string]string{}
	var recs []metadata.Record
	for _, cfg := range t.Configs {
		if cfg.Value == nil {
			return nil, nil, errorf(ErrInvalidConfig, "Null value not supported for topic configs: %s", cfg.Name)
		}
		overrides[cfg.Name] = *cfg.Value
		recs = append(recs, &metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: t.Topic, Name: cfg.Name, Value: cfg.Value,
			Unknown: metadata.OwnerTags(o.owner),
		})
	}
	for name, value := range overrides {
		if len(value) > maxConfigLength {
			return nil, nil, errorf(ErrInvalidConfig, "the value of %s is longer than %d", name, maxConfigLength)
		}
	}
	if err := cmp.Or(config.ValidateTopic(overrides), o.checkTiering(t.Topic, nil, overrides),
		checkSupported(metadata.ResourceTopic, nil, overrides)); err != nil {
		return nil, nil, errorf(ErrInvalidConfig, "%v", err)
	}
	if err := o.checkSafetyNets(t.Topic, nil, overrides); err != nil {
		return nil, nil, err
	}
	return overrides, recs, nil
}

// checkValidAndUnused verifies that a name is well-formed, and that no topic has exactly this name.
func (o *op) checkValidAndUnused(name string) *Error {
	if wrong := kafka.ValidTopicName(name); wrong != "" {
		return errorf(ErrInvalidTopic, "%s", wrong)
	}
	if _, exists := o.img.Topic(name); exists {
		return errorf(ErrTopicAlreadyExists, "Topic '%s' already exists.", name)
	}
	return nil
}

// checkName verifies that a new topic may have this name.
func (o *op) checkName(name string) *Error {
	if err := o.checkValidAndUnused(name); err != nil {
		return err
	}
	if !strings.ContainsAny(name, "._") {
		// The name cannot collide with another in metric names.
		return nil
	}
	// Metric names replace "." with "_", so topic names that differ only in those characters collide.
	if o.metricNames == nil {
		// Build the table once per request: a scan of all topics for each new one would take quadratic time.
		// As in Kafka, the topics of this request are left out: an application may create a.b and a_b together.
		o.metricNames = map[string]string{}
		for other := range o.img.Topics().All() {
			if strings.ContainsAny(other, "._") {
				o.metricNames[strings.ReplaceAll(other, ".", "_")] = other
			}
		}
	}
	if other, taken := o.metricNames[strings.ReplaceAll(name, ".", "_")]; taken {
		return errorf(ErrInvalidTopic, "Topic '%s' collides with existing topic: %s", name, other)
	}
	return nil
}

// planPartitions decides the replicas of a new topic's partitions.
func (o *op) planPartitions(t *kmsg.CreateTopicsRequestTopic) ([][]int32, *Error) {
	if len(t.ReplicaAssignment) > 0 {
		return o.assignedPartitions(t)
	}
	partitions, factor := int(t.NumPartitions), int(t.ReplicationFactor)
	if factor < -1 || factor == 0 {
		return nil, errorf(ErrInvalidReplicationFactor,
			"Replication factor must be larger than 0, or -1 to use the default value.")
	}
	if partitions < -1 || partitions == 0 {
		return nil, errorf(ErrInvalidPartitions, "Number of partitions was set to an invalid non-positive value.")
	}
	// -1 selects the controller's default (KIP-464).
	if partitions == -1 {
		partitions = o.c.opt.Static.Int(config.NumPartitions)
	}
	if factor == -1 {
		factor = o.defaultReplicationFactor()
	}
	return o.placeAll(nil, partitions, factor)
}

func (o *op) defaultReplicationFactor() int {
	return o.c.layers(o.img).EffectiveBroker().Int(config.DefaultReplicationFactor)
}

func (o *op) activeBroker(id int32) bool {
	b, ok := o.img.Broker(id)
	return ok && b.Active()
}

// assignedPartitions validates a manual assignment, and returns the replicas by partition number.
func (o *op) assignedPartitions(t *kmsg.CreateTopicsRequestTopic) ([][]int32, *Error) {
	if t.ReplicationFactor != -1 || t.NumPartitions != -1 {
		return nil, errorf(ErrInvalidRequest,
			"a manual assignment was given, but replication factor or partitions are not -1")
	}
	out := make([][]int32, len(t.ReplicaAssignment))
	for _, a := range t.ReplicaAssignment {
		if a.Partition < 0 || int(a.Partition) >= len(out) {
			return nil, errorf(ErrInvalidReplicaAssignment, "partition numbers must be 0 to %d, %d is not", len(out)-1,
				a.Partition)
		}
		if out[a.Partition] != nil {
			return nil, errorf(ErrInvalidReplicaAssignment, "partition %d is assigned twice", a.Partition)
		}
		if err := o.checkAssignment(a.Replicas, len(t.ReplicaAssignment[0].Replicas)); err != nil {
			return nil, err
		}
		out[a.Partition] = a.Replicas
	}
	return out, nil
}

// checkAssignment validates the replicas of a new partition, which must number factor.
func (o *op) checkAssignment(replicas []int32, factor int) *Error {
	if err := o.checkReplicas(replicas, nil); err != nil {
		return err
	}
	if len(replicas) != factor {
		return errorf(ErrInvalidReplicaAssignment, "the assignment has %d replicas, others have %d", len(replicas),
			factor)
	}
	if !slices.ContainsFunc(replicas, o.activeBroker) {
		// The partition would start with an empty ISR, and so could never have a clean election.
		return errorf(ErrInvalidReplicaAssignment, "no assigned broker is alive")
	}
	return nil
}

// newPartition returns a new partition's record. Its active replicas form the ISR.
func (o *op) newPartition(topic kafka.UUID, id int32, replicas []int32) *metadata.PartitionRecord {
	rec := &metadata.PartitionRecord{PartitionID: id, TopicID: topic, Replicas: replicas, Leader: metadata.NoLeader}
	for _, r := range replicas {
		if o.activeBroker(r) {
			// A fenced replica joins the ISR later. In it, it would hold back the high watermark.
			rec.ISR = append(rec.ISR, r)
		}
		if o.img.MetadataVersion() >= metadata.LevelDirectories {
			rec.Directories = append(rec.Directories, o.directoryFor(r))
		}
	}
	if len(rec.ISR) > 0 {
		rec.Leader = o.firstLeader(rec)
	}
	return rec
}

// DeletedTopic is the result for one topic. Name is empty if the topic ID is unknown.
type DeletedTopic struct {
	Name    string
	TopicID kafka.UUID
	Err     *Error
}

// DeleteTopicsReply holds the DeleteTopics results.
type DeleteTopicsReply struct{ Topics []DeletedTopic }

// DeleteTopics deletes topics by name or ID. The caller must remove unauthorized topics first.
func (c *Controller) DeleteTopics(at At, req *kmsg.DeleteTopicsRequest) Result {
	if !c.opt.Static.Bool(config.DeleteTopicEnable) {
		return failed(errorf(ErrTopicDeletionDisabled, "delete.topic.enable is false"))
	}
	o := c.begin(at)
	// Up to version 5, the request has a list of names. Later ones have a name or an ID for each topic.
	wanted := req.Topics
	for _, name := range req.TopicNames {
		wanted = append(wanted, kmsg.DeleteTopicsRequestTopic{Topic: new(name)})
	}
	// Count the mentions of each topic. One that is given by name and also by ID counts twice.
	names, ids := map[string]int{}, map[kafka.UUID]int{}
	for _, t := range wanted {
		if t.Topic != nil {
			names[*t.Topic]++
			if topic, ok := o.img.Topic(*t.Topic); ok {
				ids[topic.ID]++
			}
		} else {
			ids[t.TopicID]++
		}
	}
	var reply DeleteTopicsReply
	seen := map[DeletedTopic]bool{}
	for _, t := range wanted {
		out := DeletedTopic{TopicID: t.TopicID}
		if t.Topic != nil {
			out.Name = *t.Topic
		}
		if seen[out] {
			continue // the response has one result for identical entries
		}
		seen[out] = true
		out = o.deleteOne(out, t.Topic != nil, names, ids)
		reply.Topics = append(reply.Topics, out)
	}
	return o.atomicResult(reply)
}

// deleteOne deletes the topic that out identifies, and returns out with the result. names and ids count the mentions in
// the request.
func (o *op) deleteOne(out DeletedTopic, byName bool, names map[string]int, ids map[kafka.UUID]int) DeletedTopic {
	hasID := out.TopicID != kafka.ZeroUUID
	var topic *metadata.Topic
	var ok bool
	// Look in the image from before the request, so that the result does not depend on the order of its entries.
	switch {
	case byName == hasID: // both or neither
		out.Err = errorf(ErrInvalidRequest, "a topic is named either by name or by id")
		return out
	case byName:
		if topic, ok = o.c.img.Topic(out.Name); !ok {
			out.Err = errorf(ErrUnknownTopicOrPartition, "no topic %s", out.Name)
		}
	default:
		if topic, ok = o.c.img.TopicByID(out.TopicID); !ok {
			out.Err = errorf(ErrUnknownTopicID, "no topic has id %s", out.TopicID)
		}
	}
	repeatedName := byName && names[out.Name] > 1
	repeatedID := !byName && ids[out.TopicID] > 1
	repeatedTopic := topic != nil && ids[topic.ID] > 1
	if repeatedName || repeatedID || repeatedTopic {
		out.Err = errorf(ErrInvalidRequest, "the request names the topic more than once")
	}
	if topic != nil {
		// The response has both the name and the ID, whichever the client gave.
		out.Name, out.TopicID = topic.Name, topic.ID
	}
	if out.Err == nil {
		out.Err = o.checkDeletable(topic)
	}
	if out.Err == nil {
		out.Err = o.charge(topic.NumPartitions())
	}
	if out.Err == nil {
		o.add(o.deletionRecord(topic))
	}
	return out
}

// GrownTopic is the CreatePartitions result for one topic.
type GrownTopic struct {
	Name string
	Err  *Error
}

// CreatePartitionsReply holds the CreatePartitions results, with duplicate names last.
type CreatePartitionsReply struct{ Topics []GrownTopic }

// CreatePartitions adds partitions to topics.
func (c *Controller) CreatePartitions(at At, req *kmsg.CreatePartitionsRequest) Result {
	o := c.begin(at)
	count := map[string]int{}
	for _, t := range req.Topics {
		count[t.Topic]++
	}
	var reply CreatePartitionsReply
	for name, n := range count {
		if n > 1 {
			reply.Topics = append(reply.Topics, GrownTopic{
				name, errorf(ErrInvalidRequest, "the request names topic %s more than once", name),
			})
		}
	}
	// Map order is random, and the response must be deterministic.
	slices.SortFunc(reply.Topics, func(a, b GrownTopic) int { return strings.Compare(a.Name, b.Name) })
	var done []GrownTopic
	for i := range req.Topics {
		if t := &req.Topics[i]; count[t.Topic] == 1 {
			done = append(done, GrownTopic{t.Topic, o.growOne(t)})
		}
		if len(o.recs) > MaxRecordsPerRequest {
			return failed(errTooManyRecords)
		}
	}
	reply.Topics = append(done, reply.Topics...)
	if req.ValidateOnly {
		o.recs = nil
	}
	return o.boundedResult(reply)
}

// growOne validates the request for one topic and adds its new partitions.
func (o *op) growOne(t *kmsg.CreatePartitionsRequestTopic) *Error {
	topic, ok := o.img.Topic(t.Topic)
	if !ok {
		return errorf(ErrUnknownTopicOrPartition, "no topic %s", t.Topic)
	}
	mirror := o.img.MirroredTopic(topic.ID)
	if o.img.WritesStopped(topic.Name) {
		// A topic with more partitions than the other cluster's could not be reversed.
		return errorf(ErrPolicyViolation, "topic %s is handed over to another cluster; add the partitions there", t.Topic)
	}
	if mirror.ReadOnly() {
		return errorf(ErrPolicyViolation, "topic %s is a mirror, and gets its partitions from the source of link %s; "+
			"add them there, or promote the topic first", t.Topic, mirror.Link)
	}
	firstEpoch := int32(0)
	if mirror != nil {
		// The source may have this partition too. With the same epochs, a failback could not tell the two histories apart.
		firstEpoch = mirror.Promotion.LeaderEpoch
	}
	return o.addPartitions(topic, t, firstEpoch)
}

// addPartitions adds the partitions that t requests, in the given leader epoch. After an error it has added none.
func (o *op) addPartitions(topic *metadata.Topic, t *kmsg.CreatePartitionsRequestTopic, leaderEpoch int32) *Error {
	existing := topic.NumPartitions()
	more := int(t.Count) - existing
	switch {
	case more <= 0:
		return errorf(ErrInvalidPartitions, "Topic %s cannot go from %d to %d partitions", t.Topic, existing, t.Count)
	case more > MaxRecordsPerRequest:
		return errorf(ErrInvalidPartitions, "%d partitions cannot be added at once", more)
	case t.Assignment != nil && len(t.Assignment) != more:
		return errorf(ErrInvalidReplicaAssignment, "%d partitions are to be added, but %d assignments are given", more,
			len(t.Assignment))
	}
	if err := o.charge(more); err != nil {
		return err
	}
	// A topic has no stored replication factor, so new partitions follow partition 0.
	first, _ := topic.Partition(0)
	factor := len(first.TargetReplicas())
	placed := make([][]int32, 0, more)
	for _, a := range t.Assignment {
		if err := o.checkAssignment(a.Replicas, factor); err != nil {
			return err
		}
		placed = append(placed, a.Replicas)
	}
	if len(placed) == 0 {
		// The client left the placement to the controller.
		var err *Error
		if placed, err = o.placeAll(topic, more, factor); err != nil {
			return err
		}
	}
	recs := make([]metadata.Record, 0, more)
	for i, replicas := range placed {
		rec := o.newPartition(topic.ID, int32(existing+i), replicas)
		rec.LeaderEpoch = leaderEpoch
		if len(t.Assignment) > 0 {
			rec.Unknown = metadata.PlacedByHand.Tags()
		}
		if i == 0 && o.owner != topic.LastOwner() {
			// Otherwise a tenant with ALTER on the topic could use up its creator's share of the memory.
			rec.Unknown = append(rec.Unknown, metadata.OwnerTags(o.owner)...)
		}
		recs = append(recs, rec)
	}
	o.add(recs...)
	return nil
}
