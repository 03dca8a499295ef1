package quorumrecovery

import (
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A survivor that was down when access was revoked still grants that access. The latest restore point usually has the
// revocation, so the newer of the two decides the ACLs, the users and the declared applications.

// RestorePoint has the access of the latest restore point in the cluster's bucket.
type RestorePoint struct {
	// Failure says why no point could be read. The other fields are then empty.
	Failure string
	ID      string
	// Time (Unix ms), StoreEpoch and Position say when the cluster last had this access. Position has no records.
	Time       int64
	StoreEpoch int64
	Position   metadata.Copy
	ACLs       []*metadata.AccessControlEntryRecord
	// Credentials and Revoked are both empty unless the cluster backs up its users.
	Credentials []*metadata.UserScramCredentialRecord
	Revoked     []extension.RevokedPassword
	// Settings has the cluster-wide broker settings, of which only the declared applications are used.
	Settings map[string]string
}

// isNewerThan reports whether the point knows changes that a copy of the metadata with a store epoch lacks.
func (r *RestorePoint) isNewerThan(source *metadata.Copy, storeEpoch int64) bool {
	switch {
	case r.Time+maxClockSkew.Milliseconds() < source.Timestamp:
		// A cluster that was set up again without a restore finds the points of its predecessor, whose offsets can be higher.
		return false
	case r.StoreEpoch != storeEpoch:
		// A restore raises the store epoch, and begins a new metadata log.
		return r.StoreEpoch > storeEpoch
	}
	return r.Position.Newer(source)
}

// accessChanges has the names of the users, principals and applications that change, by the words for the change.
type accessChanges map[string][]string

func (c accessChanges) note(change, name string) { c[change] = append(c[change], name) }

// takeAccess replaces the surviving access by that of the restore point, if the point is newer.
func (p *planner) takeAccess(source *metadata.Copy) {
	point := p.RestorePoint
	if point == nil {
		if p.old.ACLs().Len()+p.old.ScramCredentials().Len() > 0 {
			p.warn("no backup was read, so ACLs, users and passwords that were revoked just before the loss can come back; run " +
				"`stele apply --prune` afterwards, and replace leaked passwords again")
		}
		return
	}
	if point.Failure != "" {
		p.warn("revoked ACLs, users and passwords can come back, because the backup cannot be read (%s); repeat the command "+
			"with access to the bucket before any node starts, or else run `stele apply --prune` afterwards, and replace "+
			"leaked passwords again", point.Failure)
		return
	}
	if !point.isNewerThan(source, p.state.Incarnation) {
		return
	}
	changes := accessChanges{}
	p.takeACLs(changes)
	p.takeUsers(changes)
	p.takeApplications(changes)
	if len(changes) == 0 {
		return
	}
	p.warn("users, ACLs and applications are taken from the backup of %s (restore point %s), which is newer than the "+
		"surviving metadata; if you do not recognize the next changes, somebody may have tampered with the bucket, so pass "+
		"--without-backup", humanize.Timestamp(point.Time), point.ID)
	for _, change := range slices.Sorted(maps.Keys(changes)) {
		names := slices.Compact(slices.Sorted(slices.Values(changes[change])))
		p.warn("the backup %s %s", change, strings.Join(names, ", "))
	}
}

func (p *planner) takeACLs(changes accessChanges) {
	inPoint := map[extension.MirrorACL]bool{}
	for _, acl := range p.RestorePoint.ACLs {
		inPoint[acl.MirrorACL()] = true
		if !p.old.ACLIndex().Contains(acl) {
			p.add(acl)
			changes.note("adds ACLs of", acl.Principal)
		}
	}
	for id, acl := range p.old.ACLs().All() {
		if !inPoint[acl.MirrorACL()] {
			p.add(&metadata.RemoveAccessControlEntryRecord{ID: id})
			changes.note("removes ACLs of", acl.Principal)
		}
	}
}

func (p *planner) takeUsers(changes accessChanges) {
	point := p.RestorePoint
	if len(point.Credentials) == 0 && len(point.Revoked) == 0 {
		if p.old.ScramCredentials().Len() > 0 {
			p.warn("the backup has no users, so a deleted user or a replaced password can come back; check `stele user list` " +
				"afterwards, and replace leaked passwords again")
		}
		return
	}
	p.state.Revoked = point.Revoked
	latest := map[metadata.ScramKey]*metadata.UserScramCredentialRecord{}
	for _, credential := range point.Credentials {
		key := metadata.ScramKey{User: credential.Name, Mechanism: credential.Mechanism}
		latest[key] = credential
		if _, exists := p.old.ScramCredentials().Get(key); !exists {
			p.add(credential)
			changes.note("adds the users", key.User)
		}
	}
	for key, old := range p.old.ScramCredentials().All() {
		next := latest[key]
		locksNodesOut := p.AdmitsNode(old) && (next == nil || !p.AdmitsNode(next))
		switch {
		case locksNodesOut:
			// The node's settings are as old as its disk. The cluster would not start without their password.
			p.warn("the nodes log in to each other as %s with a password that was revoked since, and that keeps working; "+
				"replace it afterwards, as with `stele init rotate`", key.User)
			continue
		case next == nil:
			p.add(&metadata.RemoveUserScramCredentialRecord{Name: key.User, Mechanism: key.Mechanism})
			changes.note("deletes the users", key.User)
		default:
			p.add(next)
			if len(old.RevokedBy(next))+len(next.RevokedBy(old)) > 0 {
				changes.note("changes the passwords of", key.User)
			}
		}
		if len(old.RevokedBy(next)) > 0 {
			p.revokeTokens(key.User)
		}
	}
}

// revokeTokens does what the controller did when it revoked the user's password. A restore point has no delegation tokens.
func (p *planner) revokeTokens(user string) {
	principal := "User:" + user
	for id, token := range p.old.DelegationTokens().All() {
		if token.Owner == principal || token.Requester == principal {
			p.add(&metadata.RemoveDelegationTokenRecord{TokenID: id})
		}
	}
}

func (p *planner) takeApplications(changes accessChanges) {
	old, latest := p.old.Config(metadata.ConfigResource{Type: metadata.ResourceBroker}), p.RestorePoint.Settings
	all := map[string]string{}
	maps.Copy(all, old)
	maps.Copy(all, latest)
	for _, setting := range slices.Sorted(maps.Keys(all)) {
		name, isApplication := config.ApplicationOf(setting)
		if !isApplication || old[setting] == latest[setting] {
			continue
		}
		record := &metadata.ConfigRecord{ResourceType: metadata.ResourceBroker, Name: setting}
		if value, isDeclared := latest[setting]; isDeclared {
			record.Value = &value
			changes.note("adds or changes the applications", name)
		} else {
			changes.note("removes the applications", name)
		}
		p.add(record)
	}
}
