package restore

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// A revoked password works nowhere, also after a restore (P22). The chosen point decides which users are restored, and the latest
// point decides their passwords:
//
//	user    chosen point  latest point  restored
//	shop    leaked        new           new
//	leaver  password      -             -
//	later   -             password      -

type credential = *metadata.UserScramCredentialRecord

// planCredentials replaces the credentials in r.settings by those of the latest point, and sets r.outdatedFirstUsers.
func (r *Restore) planCredentials(ctx context.Context, latest tier.Snapshot) error {
	if r.o.WithoutUsers || len(r.point.Metadata.Credentials) == 0 {
		return nil
	}
	current := map[metadata.ScramKey]credential{}
	for _, c := range latest.Credentials {
		current[metadata.ScramKey{User: c.Name, Mechanism: c.Mechanism}] = c
	}
	var restored []credential
	var deleted, changed []string
	for _, chosen := range r.settings.Credentials {
		c := current[metadata.ScramKey{User: chosen.Name, Mechanism: chosen.Mechanism}]
		if c == nil {
			deleted = append(deleted, chosen.Name)
			continue
		}
		if !bytes.Equal(c.StoredKey, chosen.StoredKey) {
			changed = append(changed, chosen.Name)
		}
		restored = append(restored, c)
	}
	r.settings.Credentials, r.revoked = restored, latest.Revoked
	if len(deleted) > 0 {
		r.warn("these users were deleted after the restore point, or left out by an earlier restore, and stay deleted: %s", listUsers(deleted))
	}
	if len(changed) > 0 {
		r.warn("these users got a new password after the restore point, and keep it: %s; if an intruder may have set it, "+
			"run `stele user rotate --leaked` afterwards", listUsers(changed))
	}
	return r.planFirstUsers(ctx, latest, current)
}

func listUsers(sorted []string) string {
	return humanize.FirstNames(slices.Compact(sorted), ", ", namesShown)
}

// planFirstUsers finds the credentials that initial.scram.credentials has given to the empty cluster, and that the old cluster had
// revoked.
func (r *Restore) planFirstUsers(ctx context.Context, latest tier.Snapshot, current map[metadata.ScramKey]credential) error {
	if len(latest.FirstCredentials) == 0 {
		return nil
	}
	usersOfNodes, err := access.UsersOfNodes(ctx, r.client)
	if err != nil {
		return err
	}
	existing, err := admin.RetryQuery(ctx, r.client, func() (extension.Passwords, error) {
		return call.Passwords.Send(ctx, r.client, call.None{})
	})
	if err != nil {
		return admin.WrapError("list the users", err)
	}
	hasSameFiles := false
	for _, first := range latest.FirstCredentials {
		isFirst := func(p extension.Password) bool { return p.User == first.Name && bytes.Equal(p.Salt, first.Salt) }
		if !slices.ContainsFunc(existing.Passwords, isFirst) {
			continue
		}
		hasSameFiles = true
		last := current[metadata.ScramKey{User: first.Name, Mechanism: first.Mechanism}]
		switch {
		case slices.Contains(usersOfNodes, first.Name):
			// The nodes have only the password in their settings, so any change would stop replication.
		case last == nil:
			r.warn("the old cluster had deleted the user %s, whom the nodes' settings have created again; run "+
				"`stele user delete %[1]s` afterwards", first.Name)
		case !last.Accepts(first.StoredKey):
			r.firstKeys = append(r.firstKeys, first.StoredKey)
			r.outdatedFirstUsers = append(r.outdatedFirstUsers, last)
		}
	}
	if !hasSameFiles && !r.resumed && !r.o.Rehearse {
		r.warn("the nodes have other passwords in their settings than the old cluster had last; if they come from an older copy of " +
			"the cluster's directory, the secrets in that copy work again, so run `stele init rotate` afterwards")
	}
	return nil
}

func (r *Restore) restoreCredentials(ctx context.Context) error {
	for batch := range slices.Chunk(r.settings.Credentials, restoreBatch) {
		if err := r.send(ctx, extension.Restore{Credentials: storedForm(batch)}); err != nil {
			return fmt.Errorf("restore the SCRAM credentials: %w", err)
		}
	}
	if len(r.revoked) == 0 {
		return nil
	}
	return r.send(ctx, extension.Restore{Revoked: r.revoked})
}

func storedForm(credentials []credential) (stored []extension.StoredCredential) {
	for _, c := range credentials {
		stored = append(stored, c.Stored())
	}
	return stored
}
