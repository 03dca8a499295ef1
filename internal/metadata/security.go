package metadata

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha512"
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ScramKey identifies a SCRAM credential. Mechanism is 1 for SHA-256 and 2 for SHA-512.
type ScramKey struct {
	User      string
	Mechanism int8
}

func (k ScramKey) compare(o ScramKey) int {
	return cmp.Or(strings.Compare(k.User, o.User), cmp.Compare(k.Mechanism, o.Mechanism))
}

// Rotation is the state of a password whose replacement Stele's commands have begun or finished (P22). It is stored in
// extension.TagRotation. Both keys are empty once the old password is revoked.
type Rotation struct {
	OldStoredKey []byte
	OldServerKey []byte
}

// Rotation returns nil for a credential that was set as in Kafka, where connections outlive their password.
func (r *UserScramCredentialRecord) Rotation() *Rotation {
	rotation, _ := decodeTag[Rotation](extension.TagRotation, r.Unknown) // nil if malformed, which no controller writes
	return rotation
}

// WithRotation returns a copy of r that has a rotation.
func (r *UserScramCredentialRecord) WithRotation(rotation Rotation) *UserScramCredentialRecord {
	changed := *r
	changed.Unknown = encodeTag(extension.TagRotation, &rotation)
	return &changed
}

// OldPassword returns the credential of a replaced password that still works, or nil. It has the same salt as r.
func (r *UserScramCredentialRecord) OldPassword() *UserScramCredentialRecord {
	rotation := r.Rotation()
	if rotation == nil || len(rotation.OldStoredKey) == 0 {
		return nil
	}
	old := *r
	old.StoredKey, old.ServerKey, old.Unknown = rotation.OldStoredKey, rotation.OldServerKey, nil
	return &old
}

// Accepts reports whether the password with this StoredKey logs in.
func (r *UserScramCredentialRecord) Accepts(storedKey []byte) bool {
	if hmac.Equal(r.StoredKey, storedKey) {
		return true
	}
	old := r.OldPassword()
	return old != nil && hmac.Equal(old.StoredKey, storedKey)
}

// ACLs returns the ACLs by ID. The caller must not modify the records.
func (i *Image) ACLs() Map[kafka.UUID, *AccessControlEntryRecord] { return i.acls }

// ScramCredentials returns all SCRAM credentials. The caller must not modify the records.
func (i *Image) ScramCredentials() Map[ScramKey, *UserScramCredentialRecord] { return i.scram }

// HasScramUser reports whether a user has a credential of any SCRAM mechanism.
func (i *Image) HasScramUser(name string) bool {
	_, hasSHA256 := i.scram.Get(ScramKey{name, 1})
	_, hasSHA512 := i.scram.Get(ScramKey{name, 2})
	return hasSHA256 || hasSHA512
}

// DelegationTokens returns the tokens by ID. The caller must not modify the records.
func (i *Image) DelegationTokens() Map[string, *DelegationTokenRecord] { return i.tokens }

// HMAC derives the token's password from delegation.token.secret.key (KIP-48). It is never stored.
func (r *DelegationTokenRecord) HMAC(secret string) []byte {
	mac := hmac.New(sha512.New, []byte(secret))
	mac.Write([]byte(r.TokenID))
	return mac.Sum(nil)
}

func (d *Delta) replaySecurity(rec Record) string {
	i := &d.next
	switch r := rec.(type) {
	case *AccessControlEntryRecord:
		if old, ok := i.acls.Get(r.ID); ok {
			i.aclIndex = i.aclIndex.without(old)
		}
		i.acls, i.aclIndex = i.acls.Set(r.ID, r), i.aclIndex.With(r)
	case *RemoveAccessControlEntryRecord:
		old, ok := i.acls.Get(r.ID)
		if !ok {
			return fmt.Sprintf("no ACL has id %s", r.ID)
		}
		i.acls, i.aclIndex = i.acls.Delete(r.ID), i.aclIndex.without(old)
	case *UserScramCredentialRecord:
		d.Scram = true
		i.scram = i.scram.Set(ScramKey{r.Name, r.Mechanism}, r)
	case *RemoveUserScramCredentialRecord:
		key := ScramKey{r.Name, r.Mechanism}
		if _, ok := i.scram.Get(key); !ok {
			return fmt.Sprintf("user %s has no credential of mechanism %d", r.Name, r.Mechanism)
		}
		d.Scram = true
		i.scram = i.scram.Delete(key)
	case *DelegationTokenRecord:
		i.tokens = i.tokens.Set(r.TokenID, r)
	case *RemoveDelegationTokenRecord:
		i.tokens = i.tokens.Delete(r.TokenID)
	}
	return ""
}

func (i *Image) securityRecords(add func(Record)) {
	for _, r := range i.acls.All() {
		add(r)
	}
	for _, r := range i.scram.All() {
		add(r)
	}
	for _, r := range i.tokens.All() {
		add(r)
	}
}
