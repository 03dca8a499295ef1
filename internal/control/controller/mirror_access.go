package controller

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file makes the users, ACLs, quotas and applications of a standby equal to those of its primary. See "A standby's users" in
// docs/design/mirroring.md.

// LocalPrincipals returns the principals whose passwords and ACLs belong to one cluster of a pair, given a node's settings. They
// let the nodes, the administrator and the other cluster's link in, whatever happens to the other cluster.
func LocalPrincipals(static *config.Broker) []string {
	return append(config.SplitPrincipals(static.String(config.SuperUsers)), userPrincipal+":"+kafka.LinkUser)
}

// checkNotStandby rejects a client's change that a standby's link would undo within seconds. principal is the one whom the change
// concerns, or empty.
func (o *op) checkNotStandby(principal string) *Error {
	link := o.img.StandbyLink()
	if link == nil || slices.Contains(LocalPrincipals(o.c.opt.Static), principal) {
		return nil
	}
	return errorf(ErrPolicyViolation, "this cluster is a standby, and gets its users, applications, ACLs and quotas from its primary; "+
		"make the change there, or if the primary is lost, first run `stele mirror pause %s`", link.Name)
}

// checkOneStandbyLink rejects a second link that would overwrite the copies of a first.
func (o *mirrorOp) checkOneStandbyLink(link *metadata.MirrorLink) *Error {
	for _, other := range o.img.MirrorLinks().All() {
		isStandbyToo := other.Standby && other.State != extension.MirrorPromoted
		if link.Standby && isStandbyToo && other.Name != link.Name {
			return errorf(ErrPolicyViolation, "this cluster is a standby already, by the link %s; delete that link first", other.Name)
		}
	}
	return nil
}

// copyAccess applies report.Access. What does not fit into the batch waits for the next report, so revocations come first.
func (o *mirrorOp) copyAccess(link *metadata.MirrorLink, report extension.MirrorReport) {
	if report.Access == nil || link != o.img.StandbyLink() {
		return
	}
	local := LocalPrincipals(o.c.opt.Static)
	if o.c.opt.Static.String(config.AuthorizerClassName) != "" && !slices.Contains(local, report.Principal) {
		o.reject("access", "", errorf(ErrPolicyViolation, "the link would replace the ACLs with which the nodes of this cluster "+
			"reach each other; add %s to super.users on every node", report.Principal))
		return
	}
	local = append(local, report.Principal)
	wanted, present := report.Access.Without(local), o.img.Access().Without(local)
	o.copyCredentials(link, wanted.Credentials, present.Credentials)
	o.rememberRevoked(wanted.Revoked)
	o.copyAllACLs(link, wanted.ACLs, local)
	o.copyQuotas(link, wanted.Quotas, present.Quotas)
	o.copyApplications(link, wanted.Applications, present.Applications)
}

func (o *mirrorOp) copyCredentials(link *metadata.MirrorLink, wanted, present []extension.StoredCredential) {
	keyOf := func(c extension.StoredCredential) metadata.ScramKey {
		return metadata.ScramKey{User: c.User, Mechanism: c.Mechanism}
	}
	isWanted := map[metadata.ScramKey]bool{}
	for _, c := range wanted {
		isWanted[keyOf(c)] = true
	}
	for _, c := range present {
		if !isWanted[keyOf(c)] && o.revokeTokensFirst(c.User) {
			o.add(&metadata.RemoveUserScramCredentialRecord{Name: c.User, Mechanism: c.Mechanism})
			o.note(events.CredentialDeleted, extension.MirrorNote{Link: link.Name, User: c.User, Detail: notAtSource})
		}
	}
	for _, c := range wanted {
		next := metadata.NewCredentialRecord(c)
		current, exists := o.img.ScramCredentials().Get(keyOf(c))
		if o.batchIsFull() || (exists && reflect.DeepEqual(current.Stored(), next.Stored())) {
			continue
		}
		if o.hasRevoked(next) {
			o.reject("access", "", errorf(ErrPolicyViolation, "the source accepts a password of %s that this cluster has revoked, as after "+
				"a failover that has missed the revocation; at the source, run `stele user rotate %[1]s --leaked`, or delete the user", c.User))
			continue
		}
		if err := o.checkStoredCredential(next); err != nil {
			o.reject("access", "", err)
			continue
		}
		revokesPassword := exists && len(current.RevokedBy(next)) > 0
		if !revokesPassword || o.revokeTokensFirst(c.User) {
			o.add(next)
			o.note(events.CredentialSet, extension.MirrorNote{Link: link.Name, User: c.User, Detail: copiedFromSource})
		}
	}
}

// hasRevoked reports whether a credential has a password that this cluster remembers as revoked. A password that was set again on
// purpose has another salt, and so another key.
func (o *mirrorOp) hasRevoked(credential *metadata.UserScramCredentialRecord) bool {
	known := o.img.ClusterState().Revoked
	return slices.ContainsFunc(credential.RevokedBy(nil), func(p extension.RevokedPassword) bool { return slices.ContainsFunc(known, p.Equal) })
}

// The causes in the events about copies.
const (
	copiedFromSource = "has copied it from its source"
	notAtSource      = "no longer finds it at its source"
)

// revokeTokensFirst removes a user's delegation tokens, and reports whether the batch has room for another record.
func (o *mirrorOp) revokeTokensFirst(user string) bool {
	for _, removal := range o.tokenRemovals(map[string]bool{userPrincipal + ":" + user: true}) {
		if !o.batchIsFull() {
			o.add(removal)
		}
	}
	return !o.batchIsFull()
}

// copyAllACLs changes the ACLs in an order in which no part of the changes allows more than both clusters do.
func (o *mirrorOp) copyAllACLs(link *metadata.MirrorLink, wanted []extension.MirrorACL, local []string) {
	isWanted := map[extension.MirrorACL]bool{}
	for _, acl := range wanted {
		isWanted[acl] = true
	}
	remove := func(permission int8) {
		for _, acl := range o.img.ACLs().All() {
			isObsolete := !isWanted[acl.MirrorACL()] && !slices.Contains(local, acl.Principal)
			if isObsolete && acl.PermissionType == permission && !o.batchIsFull() {
				o.removeCopiedACL(link, acl, notAtSource)
			}
		}
	}
	remove(metadata.ACLAllow)
	// DENY has the lower code.
	slices.SortStableFunc(wanted, func(a, b extension.MirrorACL) int { return cmp.Compare(a.PermissionType, b.PermissionType) })
	o.addACLs(link, wanted, func(acl extension.MirrorACL) *metadata.AccessControlEntryRecord {
		rec := metadata.NewACLRecord(acl)
		rec.ID = o.c.newACLID()
		return rec
	})
	remove(metadata.ACLDeny)
}

func (o *mirrorOp) copyQuotas(link *metadata.MirrorLink, wanted, present []extension.Quota) {
	keyOf := func(q extension.Quota) string { return metadata.QuotaKey(metadata.NewQuotaEntity(q.Entity)) + q.Key }
	change := func(q extension.Quota, remove bool, cause string) {
		entity, before := metadata.NewQuotaEntity(q.Entity), len(o.recs)
		err := checkQuotaEntity(entity)
		if err == nil && !o.batchIsFull() {
			err = o.alterQuotas(entity, []kmsg.AlterClientQuotasRequestEntryOp{{Key: q.Key, Value: q.Value, Remove: remove}})
		}
		o.reject("access", "", err)
		if len(o.recs) > before {
			o.note(events.QuotaChanged, extension.MirrorNote{Link: link.Name, Quota: &q, Detail: cause})
		}
	}
	isWanted := map[string]bool{}
	for _, q := range wanted {
		isWanted[keyOf(q)] = true
		change(q, false, copiedFromSource)
	}
	for _, q := range present {
		if !isWanted[keyOf(q)] {
			change(extension.Quota{Entity: q.Entity, Key: q.Key}, true, notAtSource)
		}
	}
}

func (o *mirrorOp) copyApplications(link *metadata.MirrorLink, wanted, present map[string]string) {
	cluster := metadata.ConfigResource{Type: metadata.ResourceBroker}
	all := maps.Clone(present)
	maps.Copy(all, wanted)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if o.batchIsFull() || wanted[name] == present[name] {
			continue
		}
		change := configChange{name: config.ApplicationSetting(name)}
		if value, isWanted := wanted[name]; isWanted {
			change.value = &value
		}
		err := o.applyConfigs(cluster, []configChange{change})
		o.reject("access", "", err)
		if err == nil {
			o.note(events.MirrorApplicationChanged, extension.MirrorNote{Link: link.Name, Detail: "the source has changed " + name})
		}
	}
}
