package controller

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"hash"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The valid range of a SCRAM credential's iteration count.
const (
	MinScramIterations = 4096
	MaxScramIterations = 16384
)

// The SCRAM mechanisms, by their codes in KIP-554.
const (
	scramSHA256 int8 = 1
	scramSHA512 int8 = 2
)

// scramHash is the hash of a mechanism, nil for one that is not known.
func scramHash(mechanism int8) func() hash.Hash {
	switch mechanism {
	case scramSHA256:
		return sha256.New
	case scramSHA512:
		return sha512.New
	}
	return nil
}

// UserOutcome is the outcome for one user.
type UserOutcome struct {
	User string
	Err  *Error
}

// AlterScramReply holds one AlterUserScramCredentials result per user, in request order with deletions first.
type AlterScramReply struct{ Users []UserOutcome }

// scramAlteration is the single change that a request may make for one user.
type scramAlteration struct {
	rec metadata.Record
	err *Error
}

// AlterUserScramCredentials sets and deletes credentials (KIP-554). A user who appears twice is left unchanged. The
// salted password is not stored. A user who loses the last credential is deleted, together with its delegation tokens.
func (c *Controller) AlterUserScramCredentials(at At, req *kmsg.AlterUserSCRAMCredentialsRequest) Result {
	o := c.begin(at)
	wanted := map[string]*scramAlteration{}
	var order []string
	add := func(user string, rec metadata.Record, err *Error) {
		err = cmp.Or(o.checkNotStandby(userPrincipal+":"+user), err)
		switch earlier := wanted[user]; {
		case earlier == nil:
			order = append(order, user)
			wanted[user] = &scramAlteration{rec, err}
		case earlier.err == nil:
			// The response has one result per user. An earlier error of that user is kept, since it is more specific.
			earlier.err = errorf(ErrDuplicateResource, "A user credential cannot be altered twice in the same request")
		}
	}
	for i := range req.Deletions {
		d := &req.Deletions[i]
		add(d.Name, &metadata.RemoveUserScramCredentialRecord{Name: d.Name, Mechanism: d.Mechanism},
			o.checkScramDeletion(d))
	}
	for i := range req.Upsertions {
		u := &req.Upsertions[i]
		if err := o.checkScramUpsertion(u); err != nil {
			add(u.Name, nil, err)
			continue
		}
		add(u.Name, scramRecord(u), nil)
	}
	deleted := map[string]bool{} // by principal
	for _, d := range req.Deletions {
		if wanted[d.Name].err == nil && o.isLastCredential(d.Name, d.Mechanism) {
			deleted[userPrincipal+":"+d.Name] = true
		}
	}
	revoked := o.revokeTokens(deleted)
	var reply AlterScramReply
	var changed []metadata.Record
	for _, user := range order {
		w := wanted[user]
		reply.Users = append(reply.Users, UserOutcome{user, w.err})
		if w.err == nil {
			changed = append(changed, w.rec)
		}
	}
	o.changeCredentials(changed)
	result := o.boundedResult(reply)
	if revoked > 0 {
		// A user must not be able to prevent its deletion by holding more tokens than one batch can remove. The tokens
		// come first, so that none outlives its user if the controller fails between two batches.
		result.Atomic = false
	}
	return result
}

// isLastCredential reports whether a user has no credential of the other mechanism.
func (o *op) isLastCredential(user string, mechanism int8) bool {
	other := scramSHA256
	if mechanism == scramSHA256 {
		other = scramSHA512
	}
	_, hasOther := o.img.ScramCredentials().Get(metadata.ScramKey{User: user, Mechanism: other})
	return !hasOther
}

// revokeTokens removes the delegation tokens of some principals, and returns their number.
func (o *op) revokeTokens(principals map[string]bool) int {
	removals := o.tokenRemovals(principals)
	o.add(removals...)
	return len(removals)
}

// tokenRemovals returns the records that remove the delegation tokens of some principals. That includes the tokens that they have
// requested for others, because the requester knows a token's HMAC.
func (o *op) tokenRemovals(principals map[string]bool) (removals []metadata.Record) {
	for id, token := range o.img.DelegationTokens().All() {
		if principals[token.Owner] || principals[token.Requester] {
			removals = append(removals, &metadata.RemoveDelegationTokenRecord{TokenID: id})
		}
	}
	return removals
}

// changeCredentials adds records that set or remove SCRAM credentials, and remembers the passwords that these records revoke.
func (o *op) changeCredentials(changes []metadata.Record) {
	var revoked []extension.RevokedPassword
	for _, change := range changes {
		var key metadata.ScramKey
		var next *metadata.UserScramCredentialRecord
		switch rec := change.(type) {
		case *metadata.UserScramCredentialRecord:
			key, next = metadata.ScramKey{User: rec.Name, Mechanism: rec.Mechanism}, rec
		case *metadata.RemoveUserScramCredentialRecord:
			key = metadata.ScramKey{User: rec.Name, Mechanism: rec.Mechanism}
		}
		if current, exists := o.img.ScramCredentials().Get(key); exists {
			revoked = append(revoked, current.RevokedBy(next)...)
		}
	}
	o.add(changes...)
	o.rememberRevoked(revoked)
}

// Bounds on metadata.ClusterState.Revoked, which is one record.
const (
	maxRevoked          = 1000
	maxRevokedOfUser    = 8 // a password that is changed every hour must not displace those of other users
	maxRevokedTextBytes = 512
)

// rememberRevoked adds passwords to those that the cluster knows as revoked, and forgets the oldest beyond the bounds. The result
// does not depend on which of more were known before, so repeating the call writes no record.
func (o *op) rememberRevoked(more []extension.RevokedPassword) {
	state := o.img.ClusterState()
	var kept []extension.RevokedPassword
	ofUser := map[string][]extension.RevokedPassword{}
	for _, p := range slices.Backward(slices.Concat(state.Revoked, more)) {
		hasRoom := len(kept) < maxRevoked && len(ofUser[p.User]) < maxRevokedOfUser
		isOversized := len(p.User)+len(p.Salt)+len(p.KeyStart) > maxRevokedTextBytes
		if hasRoom && !isOversized && !slices.ContainsFunc(ofUser[p.User], p.Equal) {
			kept, ofUser[p.User] = append(kept, p), append(ofUser[p.User], p)
		}
	}
	slices.Reverse(kept)
	if !slices.EqualFunc(kept, state.Revoked, extension.RevokedPassword.Equal) {
		state.Revoked = kept
		o.add(state.Record())
	}
}

func (o *op) checkScramUser(name string, mechanism int8) *Error {
	switch {
	case o.img.MetadataVersion() < metadata.LevelScram:
		return errorf(ErrUnsupportedVersion, "The current metadata version does not support SCRAM")
	case name == "":
		return errorf(ErrUnacceptableCredential, "Username must not be empty")
	case scramHash(mechanism) == nil:
		return errorf(ErrUnsupportedSASLMechanism, "Unknown SCRAM mechanism")
	}
	return nil
}

func (o *op) checkScramDeletion(d *kmsg.AlterUserSCRAMCredentialsRequestDeletion) *Error {
	if err := o.checkScramUser(d.Name, d.Mechanism); err != nil {
		return err
	}
	if _, ok := o.img.ScramCredentials().Get(metadata.ScramKey{User: d.Name, Mechanism: d.Mechanism}); !ok {
		return errorf(ErrResourceNotFound, "Attempt to delete a user credential that does not exist")
	}
	return nil
}

func (o *op) checkScramUpsertion(u *kmsg.AlterUserSCRAMCredentialsRequestUpsertion) *Error {
	if err := o.checkScramUser(u.Name, u.Mechanism); err != nil {
		return err
	}
	switch {
	case u.Iterations < MinScramIterations:
		return errorf(ErrUnacceptableCredential, "Too few iterations")
	case u.Iterations > MaxScramIterations:
		return errorf(ErrUnacceptableCredential, "Too many iterations")
	case len(u.SaltedPassword) == 0:
		return errorf(ErrUnacceptableCredential, "The salted password must not be empty")
	}
	return nil
}

// scramRecord derives the StoredKey and ServerKey from the salted password (RFC 5802).
func scramRecord(u *kmsg.AlterUserSCRAMCredentialsRequestUpsertion) *metadata.UserScramCredentialRecord {
	newHash := scramHash(u.Mechanism)
	sign := func(text string) []byte {
		mac := hmac.New(newHash, u.SaltedPassword)
		mac.Write([]byte(text))
		return mac.Sum(nil)
	}
	stored := newHash()
	stored.Write(sign("Client Key"))
	return &metadata.UserScramCredentialRecord{Name: u.Name, Mechanism: u.Mechanism, Iterations: u.Iterations,
		Salt:      slices.Clone(u.Salt), // a slice of the request would keep its whole frame alive
		StoredKey: stored.Sum(nil), ServerKey: sign("Server Key")}
}

// ChangePassword is a step in the rotation of a user's password, for all of its mechanisms at once. Repeating a step changes
// nothing.
func (c *Controller) ChangePassword(at At, change extension.PasswordChange) Result {
	o := c.begin(at)
	if !o.img.HasScramUser(change.User) {
		return failed(errorf(ErrResourceNotFound, "there is no user %s", change.User))
	}
	if err := o.checkNotStandby(userPrincipal + ":" + change.User); err != nil {
		return failed(err)
	}
	var changed []metadata.Record
	for _, mechanism := range []int8{scramSHA256, scramSHA512} {
		current, exists := o.img.ScramCredentials().Get(metadata.ScramKey{User: change.User, Mechanism: mechanism})
		if !exists {
			continue
		}
		next, err := rotated(current, change)
		if err != nil {
			return failed(err)
		}
		changed = append(changed, next)
	}
	revoked := 0
	if !change.KeepOld {
		// Whoever knew the old password may have created a token with it.
		revoked = o.revokeTokens(map[string]bool{userPrincipal + ":" + change.User: true})
	}
	o.changeCredentials(changed)
	result := o.boundedResult(AlterScramReply{})
	if revoked > 0 {
		result.Atomic = false // as in AlterUserScramCredentials
	}
	return result
}

// rotated returns the credential that follows current.
func rotated(
	current *metadata.UserScramCredentialRecord, change extension.PasswordChange,
) (*metadata.UserScramCredentialRecord, *Error) {
	next := current
	if len(change.New) > 0 {
		fits := func(p extension.SaltedPassword) bool {
			return p.Mechanism == current.Mechanism && bytes.Equal(p.Salt, current.Salt) && len(p.Salted) > 0
		}
		at := slices.IndexFunc(change.New, fits)
		if at < 0 {
			return nil, errorf(ErrUnacceptableCredential, "the password of %s has just been changed by somebody else; try again",
				change.User)
		}
		next = scramRecord(&kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
			Name: current.Name, Mechanism: current.Mechanism, Iterations: current.Iterations, Salt: current.Salt,
			SaltedPassword: change.New[at].Salted,
		})
	}
	switch {
	case !change.KeepOld:
		return next.WithRotation(metadata.Rotation{}), nil
	case bytes.Equal(next.StoredKey, current.StoredKey):
		return current, nil
	case current.OldPassword() != nil:
		// A third password would lock out the clients of the first.
		return nil, errorf(ErrUnacceptableCredential, "%s already has two passwords; first run `stele user finish-rotation %[1]s`",
			change.User)
	}
	return next.WithRotation(metadata.Rotation{OldStoredKey: current.StoredKey, OldServerKey: current.ServerKey}), nil
}

// ScramCredential describes a credential without its salt or keys.
type ScramCredential struct {
	Mechanism  int8
	Iterations int32
}

// DescribedScramUser holds one user's credentials or error.
type DescribedScramUser struct {
	User        string
	Credentials []ScramCredential
	Err         *Error
}

// DescribeUserScramCredentials returns one result per requested user, in request order. If no users are given, it
// returns all, sorted by name.
func DescribeUserScramCredentials(
	image *metadata.Image, req *kmsg.DescribeUserSCRAMCredentialsRequest,
) []DescribedScramUser {
	found := map[string][]ScramCredential{}
	var all, users []string
	for key, rec := range image.ScramCredentials().All() {
		if len(found[key.User]) == 0 {
			all = append(all, key.User)
		}
		found[key.User] = append(found[key.User], ScramCredential{key.Mechanism, rec.Iterations})
	}
	times := map[string]int{}
	for _, u := range req.Users {
		times[u.Name]++
		if times[u.Name] == 1 {
			users = append(users, u.Name)
		}
	}
	if len(users) == 0 {
		users = all
	}
	var out []DescribedScramUser
	for _, user := range users {
		one := DescribedScramUser{User: user, Credentials: found[user]}
		switch {
		case times[user] > 1:
			one.Credentials = nil
			one.Err = errorf(ErrDuplicateResource,
				"Cannot describe SCRAM credentials for the same user twice in a single request: %s", user)
		case len(found[user]) == 0:
			one.Err = errorf(ErrResourceNotFound, "Attempt to describe a user credential that does not exist: %s", user)
		}
		out = append(out, one)
	}
	return out
}
