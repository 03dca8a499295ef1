package metadata

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Access returns the image's users, ACLs, quotas and applications. Two clusters that are equal in these return equal results.
func (i *Image) Access() extension.Access {
	access := extension.Access{Revoked: i.ClusterState().Revoked, Applications: map[string]string{}}
	for _, credential := range i.scram.All() {
		access.Credentials = append(access.Credentials, credential.Stored())
	}
	for _, acl := range i.acls.All() {
		access.ACLs = append(access.ACLs, acl.MirrorACL())
	}
	slices.SortFunc(access.ACLs, func(a, b extension.MirrorACL) int {
		return cmp.Or(strings.Compare(a.Principal, b.Principal), cmp.Compare(a.ResourceType, b.ResourceType),
			strings.Compare(a.ResourceName, b.ResourceName), cmp.Compare(a.PatternType, b.PatternType),
			strings.Compare(a.Host, b.Host), cmp.Compare(a.Operation, b.Operation), cmp.Compare(a.PermissionType, b.PermissionType))
	})
	for _, quota := range i.quotas.All() {
		entity := map[string]string{}
		for _, part := range quota.Entity {
			entity[part.EntityType] = *cmp.Or(part.EntityName, new(""))
		}
		for key, value := range quota.values.All() {
			access.Quotas = append(access.Quotas, extension.Quota{Entity: entity, Key: key, Value: value})
		}
	}
	for setting, value := range i.Config(ConfigResource{Type: ResourceBroker}) {
		if name, isApplication := config.ApplicationOf(setting); isApplication {
			access.Applications[name] = value
		}
	}
	return access
}

// NewQuotaEntity converts the entity of an extension.Quota.
func NewQuotaEntity(names map[string]string) (entity []QuotaEntity) {
	for _, entityType := range slices.Sorted(maps.Keys(names)) {
		part := QuotaEntity{EntityType: entityType}
		if name := names[entityType]; name != "" {
			part.EntityName = &name
		}
		entity = append(entity, part)
	}
	return entity
}

// Stored returns the credential in the form in which it moves to another cluster.
func (r *UserScramCredentialRecord) Stored() extension.StoredCredential {
	stored := extension.StoredCredential{
		User: r.Name, Mechanism: r.Mechanism, Iterations: r.Iterations, Salt: r.Salt, StoredKey: r.StoredKey, ServerKey: r.ServerKey,
	}
	if old := r.OldPassword(); old != nil {
		stored.OldStoredKey, stored.OldServerKey = old.StoredKey, old.ServerKey
	}
	return stored
}

// NewCredentialRecord is the inverse of Stored. The record has a Rotation, so it ends the sessions of any password that it replaces.
func NewCredentialRecord(c extension.StoredCredential) *UserScramCredentialRecord {
	record := &UserScramCredentialRecord{
		Name: c.User, Mechanism: c.Mechanism, Iterations: c.Iterations, Salt: c.Salt, StoredKey: c.StoredKey, ServerKey: c.ServerKey,
	}
	return record.WithRotation(Rotation{OldStoredKey: c.OldStoredKey, OldServerKey: c.OldServerKey})
}

// RevokedBy returns the passwords of r that no longer work once next has replaced r. next is nil for a deletion.
func (r *UserScramCredentialRecord) RevokedBy(next *UserScramCredentialRecord) (revoked []extension.RevokedPassword) {
	for _, c := range []*UserScramCredentialRecord{r.OldPassword(), r} {
		if c == nil || (next != nil && next.Accepts(c.StoredKey)) {
			continue
		}
		revoked = append(revoked, extension.RevokedPassword{
			User: c.Name, Mechanism: c.Mechanism, Iterations: c.Iterations, Salt: c.Salt,
			KeyStart: c.StoredKey[:min(len(c.StoredKey), extension.RevokedKeyBytes)],
		})
	}
	return revoked
}

// StandbyLink returns the link that keeps this cluster's access equal to that of a primary now, or nil.
func (i *Image) StandbyLink() *MirrorLink {
	for _, link := range i.MirrorLinks().All() {
		if link.Standby && link.State == extension.MirrorFollowing {
			return link
		}
	}
	return nil
}
