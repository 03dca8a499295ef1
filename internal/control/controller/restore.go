package controller

import (
	"crypto/sha256"
	"crypto/sha512"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Restore has the state from the remote tier that ordinary requests cannot set.
type Restore struct {
	// Topics has the identities of topics in the CreateTopics request, by name.
	Topics map[string]extension.RestoredTopic
	// Replaces, unless it is zero, is the ID of a topic that gives its name to the only topic in the request.
	Replaces kafka.UUID
	// Credentials replace only the existing ones whose StoredKey is in ReplacedKeys.
	Credentials  []*metadata.UserScramCredentialRecord
	ReplacedKeys [][]byte
	// Revoked has the passwords that the old cluster had revoked.
	Revoked []extension.RevokedPassword
	// Released has the topics that no longer have to wait; see metadata.RestoreSource.Waits.
	Released []kafka.UUID
	// Finished has the topics whose replicas have all records of their backup.
	Finished []kafka.UUID
}

// RestoreTopics is CreateTopics for a restore. The reply also lists the users whose credentials were created.
func (c *Controller) RestoreTopics(at At, req *kmsg.CreateTopicsRequest, restore Restore) Result {
	if len(restore.Credentials)+len(restore.Released)+len(restore.Finished) > MaxRecordsPerRequest {
		return failed(errTooManyRecords)
	}
	o := c.begin(at)
	reply := CreateTopicsReply{ProducerIDsIssued: o.img.NextProducerID() > 0}
	for _, rec := range restore.Credentials {
		if err := o.checkStoredCredential(rec); err != nil {
			return failed(err)
		}
		key := metadata.ScramKey{User: rec.Name, Mechanism: rec.Mechanism}
		// A credential that was created since the backup is newer, and must not be replaced.
		existing, exists := o.img.ScramCredentials().Get(key)
		if !exists || slices.ContainsFunc(restore.ReplacedKeys, existing.Accepts) {
			o.add(rec)
			reply.Users = append(reply.Users, rec.Name)
		}
	}
	o.rememberRevoked(restore.Revoked)
	for _, id := range restore.Released {
		if topic, ok := o.img.TopicByID(id); ok && o.img.RestoreSource(topic.Name).Waits {
			source := o.img.RestoreSource(topic.Name)
			source.Waits = false
			o.add(source.Record(topic.Name))
		}
	}
	for _, id := range restore.Finished {
		if topic, ok := o.img.TopicByID(id); ok && o.img.RestoreSource(topic.Name).Active() {
			o.add(metadata.RestoreSource{}.Record(topic.Name))
		}
	}
	if len(req.Topics) == 0 {
		reply.Unfinished = o.unfinishedTopics()
	}
	if restore.Replaces != kafka.ZeroUUID {
		return o.replaceTopic(req, restore)
	}
	return o.createTopics(req, restore.Topics, reply)
}

// unfinishedTopics returns the topics that have a restore source, by name.
func (o *op) unfinishedTopics() map[string]extension.UnfinishedTopic {
	unfinished := map[string]extension.UnfinishedTopic{}
	for name, topic := range o.img.Topics().All() {
		if source := o.img.RestoreSource(name); source.Active() {
			unfinished[name] = extension.UnfinishedTopic{
				ID: topic.ID, LeaderEpoch: source.LeaderEpoch, Source: source.Topic, Point: source.Point, Waits: source.Waits,
			}
		}
	}
	return unfinished
}

// replaceTopic deletes a topic and creates the only topic of req under its name. It does both or neither.
func (o *op) replaceTopic(req *kmsg.CreateTopicsRequest, restore Restore) Result {
	name := req.Topics[0].Topic
	present, exists := o.img.Topic(name)
	switch {
	case !exists || present.ID != restore.Replaces:
		return failed(errorf(ErrUnknownTopicID, "topic %s no longer has the id %s", name, restore.Replaces))
	case !o.c.opt.Static.Bool(config.DeleteTopicEnable):
		return failed(errorf(ErrTopicDeletionDisabled, "topic %s cannot be replaced, because delete.topic.enable is false", name))
	case kafka.OwnedByCluster(name):
		return failed(errorf(ErrInvalidRequest, "the internal topic %s cannot be replaced", name))
	case o.img.MirroredTopic(present.ID).ReadOnly():
		return failed(errorf(ErrPolicyViolation, "topic %s is a mirror; promote it first, or restore it under another name", name))
	}
	if err := o.checkDeletable(present); err != nil {
		return failed(err)
	}
	o.add(o.deletionRecord(present))
	result := o.createTopics(req, restore.Topics, CreateTopicsReply{})
	if reply, ok := result.Reply.(CreateTopicsReply); ok && reply.Topics[0].Err != nil {
		return failed(reply.Topics[0].Err) // result has the deletion alone
	}
	return result
}

// restoreSourceRecords returns the record that makes the leaders of a new topic download its backup, if they should.
func restoreSourceRecords(topic string, identity extension.RestoredTopic) []metadata.Record {
	source := metadata.RestoreSource{
		Topic: identity.Source, LeaderEpoch: identity.LeaderEpoch, Point: identity.Point, Committed: identity.Committed,
		Parts: identity.Parts, Waits: identity.Waits,
	}
	if !source.Active() {
		return nil
	}
	return []metadata.Record{source.Record(topic)}
}

// continueTopic adds further partitions to a restored topic. Unlike those of CreatePartitions, they begin in the leader
// epoch of the restore.
func (o *op) continueTopic(t *kmsg.CreateTopicsRequestTopic, identity extension.RestoredTopic) (CreatedTopic, *Error) {
	topic, ok := o.img.Topic(t.Topic)
	if !ok || topic.ID != identity.ID || topic.NumPartitions() != int(identity.FirstPartition) || !validEpoch(identity) {
		return CreatedTopic{}, errorf(ErrInvalidRequest, "topic %s cannot be continued at partition %d with id %s",
			t.Topic, identity.FirstPartition, identity.ID)
	}
	partitions, err := o.planPartitions(t)
	if err != nil {
		return CreatedTopic{}, err
	}
	var batch []metadata.Record
	for i, replicas := range partitions {
		rec := o.newPartition(topic.ID, identity.FirstPartition+int32(i), replicas)
		rec.LeaderEpoch = identity.LeaderEpoch
		rec.Unknown = requestedGap(identity.GapEnds, i, identity.LeaderEpoch).Tags()
		batch = append(batch, rec)
	}
	o.add(batch...)
	return CreatedTopic{
		Name: t.Topic, TopicID: topic.ID, NumPartitions: identity.FirstPartition + int32(len(partitions)),
		ReplicationFactor: int16(len(partitions[0])), Configs: func() []config.Entry { return nil },
	}, nil
}

// validEpoch reports whether the leader epoch is positive, and leaves room for later elections. It must never wrap around.
func validEpoch(i extension.RestoredTopic) bool {
	return i.LeaderEpoch > 0 && i.LeaderEpoch <= math.MaxInt32/2
}

// checkStoredCredential validates a credential from a backup, which has the derived keys and no password.
func (o *op) checkStoredCredential(rec *metadata.UserScramCredentialRecord) *Error {
	if err := o.checkScramUser(rec.Name, rec.Mechanism); err != nil {
		return err
	}
	size := sha256.Size
	if rec.Mechanism == scramSHA512 {
		size = sha512.Size
	}
	rightKeySize := len(rec.StoredKey) == size && len(rec.ServerKey) == size
	if old := rec.OldPassword(); old != nil {
		rightKeySize = rightKeySize && len(old.StoredKey) == size && len(old.ServerKey) == size
	}
	tooLong := len(rec.Name) > maxConfigLength || len(rec.Salt) > maxConfigLength
	if rec.Iterations < MinScramIterations || !rightKeySize || tooLong {
		return errorf(ErrInvalidRequest, "a restored SCRAM credential is malformed")
	}
	return nil
}

// checkIdentity validates the identity of a restored topic. A leader reads the remote log before its first append only
// if its epoch is positive.
func (o *op) checkIdentity(identity extension.RestoredTopic) *Error {
	if other, taken := o.img.TopicByID(identity.ID); taken {
		return errorf(ErrInvalidRequest, "topic %s already has the id %s", other.Name, identity.ID)
	}
	if len(identity.Parts) > 0 && identity.Source == identity.ID {
		return errorf(ErrInvalidRequest, "only a copy can have parts of a backup")
	}
	if identity.ID.Reserved() || !validEpoch(identity) {
		return errorf(ErrInvalidRequest, "a topic cannot be restored with id %s and leader epoch %d", identity.ID,
			identity.LeaderEpoch)
	}
	return nil
}
