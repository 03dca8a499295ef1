package restore

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/storage/tier"
)

// planACLs keeps the restore from granting what was revoked between the chosen point and the latest point: it leaves out each
// ALLOW that was deleted, and includes each DENY that was added. What both points allow stays allowed, even by different entries: if
// the prefix orders was replaced by the topic orders, or the other way round, the restore allows that topic.
func (r *Restore) planACLs(ctx context.Context, latest tier.Snapshot) error {
	if r.resumed || r.o.WithoutACLs {
		return nil
	}
	deleted := missingIn(latest.ACLs, r.settings.ACLs, metadata.ACLAllow)
	deleted = slices.DeleteFunc(deleted, func(entry *acl.Entry) bool { return isCovered(entry, latest.ACLs) })
	added := missingIn(r.settings.ACLs, latest.ACLs, metadata.ACLAllow)
	narrowed := slices.DeleteFunc(added, func(entry *acl.Entry) bool { return !isCovered(entry, deleted) })
	denied := missingIn(r.settings.ACLs, latest.ACLs, metadata.ACLDeny)
	var principals []string
	for _, entry := range slices.Concat(deleted, denied) {
		principals = append(principals, entry.Principal)
	}
	if len(principals) == 0 {
		return nil
	}
	slices.Sort(principals)
	policy, _, err := access.ACLPolicy(ctx, r.client)
	if err != nil {
		return err
	}
	// With allow.everyone.if.no.acl.found, leaving out a topic's last ACL would open its restored records to everybody.
	if r.o.WithRevokedACLs || policy.AllowIfNoACL {
		r.warn("these principals get back permissions that were revoked after the restore point: %s; check `stele acl list` "+
			"afterwards", listUsers(principals))
		return nil
	}
	r.warn("these principals lost permissions after the restore point, or in an earlier restore, and do not get them back: %s; "+
		"if that loss was a mistake, pass --with-revoked-acls", listUsers(principals))
	isDeleted := set[*acl.Entry]{}
	for _, entry := range deleted {
		isDeleted[entry] = true
	}
	kept := slices.DeleteFunc(slices.Clone(r.settings.ACLs), func(entry *acl.Entry) bool { return isDeleted[entry] })
	r.settings.ACLs = slices.Concat(denied, kept, narrowed)
	return nil
}

// isCovered reports whether one of some entries allows all that an ALLOW entry allows.
func isCovered(entry *acl.Entry, by []*acl.Entry) bool {
	return slices.ContainsFunc(by, func(wider *acl.Entry) bool { return acl.Covers(wider, entry) })
}

// missingIn returns those of the candidates with a permission type that have no equal in acls. IDs do not count, because a restore
// gives each ACL a new ID.
func missingIn(acls, candidates []*acl.Entry, permission int8) (missing []*acl.Entry) {
	exists := set[extension.MirrorACL]{}
	for _, entry := range acls {
		exists[entry.MirrorACL()] = true
	}
	for _, entry := range candidates {
		if entry.PermissionType == permission && !exists[entry.MirrorACL()] {
			missing = append(missing, entry)
		}
	}
	return missing
}
