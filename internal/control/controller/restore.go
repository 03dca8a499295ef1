package controller

import (
	"crypto/sha256"
	"crypto/sha512"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// Restore has the state from the remote tier that ordinary requests cannot set.
type Restore struct {
	// Topics has the identities of topics in the CreateTopics request, by name.
	Topics map[string]TopicIdentity
	// Credentials never replace existing ones.
	Credentials []*metadata.UserScramCredentialRecord
}

// TopicIdentity is the ID of a restored topic and the first leader epoch of its partitions.
type TopicIdentity struct {
	ID          kafka.UUID
	LeaderEpoch int32
}

// RestoreTopics is CreateTopics for a restore. The reply also lists the users whose credentials were created.
func (c *Controller) RestoreTopics(at At, req *kmsg.CreateTopicsRequest, restore Restore) Result {
	if len(restore.Credentials) > MaxRecordsPerRequest {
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
		if _, exists := o.img.ScramCredentials().Get(key); !exists {
			o.add(rec)
			reply.Users = append(reply.Users, rec.Name)
		}
	}
	return o.createTopics(req, restore.Topics, reply)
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
	tooLong := len(rec.Name) > maxConfigLength || len(rec.Salt) > maxConfigLength
	if rec.Iterations < MinScramIterations || !rightKeySize || tooLong {
		return errorf(ErrInvalidRequest, "a restored SCRAM credential is malformed")
	}
	return nil
}

// checkIdentity validates the identity of a restored topic. A leader reads the remote log before its first append only
// if its epoch is positive.
func (o *op) checkIdentity(identity TopicIdentity) *Error {
	if other, taken := o.img.TopicByID(identity.ID); taken {
		return errorf(ErrInvalidRequest, "topic %s already has the id %s", other.Name, identity.ID)
	}
	// The upper bound leaves room for later elections, since a leader epoch must never wrap around.
	if identity.ID.Reserved() || identity.LeaderEpoch <= 0 || identity.LeaderEpoch > math.MaxInt32/2 {
		return errorf(ErrInvalidRequest, "a topic cannot be restored with id %s and leader epoch %d", identity.ID,
			identity.LeaderEpoch)
	}
	return nil
}
