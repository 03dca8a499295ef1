package restore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security/acl"
)

// Access lists what an operator must recognize before a restore, because whoever can write to the store can add to it. Each
// list is sorted and complete.
type Access struct {
	// Users get a SCRAM credential, and Principals are named in an ACL.
	Users      []string `json:"users"`
	Principals []string `json:"principals"`
	// ClusterACLs has the ACLs on the cluster, and those on all resources of a type.
	ClusterACLs []string `json:"clusterAcls"`
	// Settings has the names of the cluster-wide broker settings.
	Settings []string `json:"settings"`
}

// planSettings chooses the settings, ACLs, quotas and credentials. A running cluster keeps its own.
func (r *Restore) planSettings(ctx context.Context) error {
	if r.o.Copies() {
		return nil
	}
	if r.Point.ID == "" {
		r.noteLoss("the store has no restore point, and so no committed offsets, ACLs, users or " +
			"cluster-wide settings")
	}
	r.settings = r.point.Metadata
	r.warnIfBackupStops()
	if r.resumed {
		// Repeating them would undo later changes, such as a revoked ACL.
		r.settings.ACLs, r.settings.Credentials, r.settings.Configs = nil, nil, nil
		r.warn("an earlier run has restored the users, ACLs and settings, which stay as they are now")
	}
	if r.o.WithoutACLs {
		r.settings.ACLs = nil
	}
	if r.o.WithoutUsers {
		r.settings.Credentials = nil
	}
	if err := r.keepRevocations(ctx); err != nil {
		return err
	}
	r.describeSettings()
	if r.ACLs == 0 {
		return nil
	}
	return r.checkAuthorizer(ctx)
}

// keepRevocations applies to r.settings the revocations that only later points have.
func (r *Restore) keepRevocations(ctx context.Context) error {
	if r.Point.ID == "" {
		return nil
	}
	latest, err := r.bucket.LatestPoint(ctx)
	if err != nil {
		return fmt.Errorf("read the latest passwords and ACLs: %w", err)
	}
	if err := r.planACLs(ctx, latest.Metadata); err != nil {
		return err
	}
	return r.planCredentials(ctx, latest.Metadata)
}

// describeSettings sets Access and the numbers of items.
func (r *Restore) describeSettings() {
	r.ACLs, r.Quotas, r.Credentials = len(r.settings.ACLs), len(r.settings.Quotas), len(r.settings.Credentials)
	a := &r.Access
	for _, c := range r.settings.Configs {
		r.Configs += len(c.Values)
		if c.Type != metadata.ResourceGroup {
			a.Settings = slices.AppendSeq(a.Settings, maps.Keys(c.Values))
		}
	}
	for _, credential := range r.settings.Credentials {
		a.Users = append(a.Users, credential.Name)
	}
	for _, entry := range r.settings.ACLs {
		a.Principals = append(a.Principals, entry.Principal)
		if kmsg.ACLResourceType(entry.ResourceType) == kmsg.ACLResourceTypeCluster || entry.ResourceName == "*" {
			a.ClusterACLs = append(a.ClusterACLs, acl.Format(entry))
		}
	}
	for _, list := range []*[]string{&a.Users, &a.Principals, &a.ClusterACLs, &a.Settings} {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
}

// warnIfBackupStops warns if the interval was in the old brokers' files, and is not in those of the new ones.
func (r *Restore) warnIfBackupStops() {
	name := config.RemoteLogBackupIntervalMs.Name()
	wasOn := slices.ContainsFunc(r.Topics, func(t *RestoredTopic) bool { return t.definition.BackedUp })
	willBeOn := slices.ContainsFunc(r.status.Brokers, func(b backup.TierBroker) bool { return b.BackupIntervalMs > 0 })
	for _, c := range r.settings.Configs {
		willBeOn = willBeOn || c.Values[name] != ""
	}
	if wasOn && !willBeOn && !r.o.Rehearse {
		r.warn("this cluster is not backed up; turn that on with `stele config set --all-brokers %s=5m`", name)
	}
}

// checkAuthorizer rejects a restore of protected topics into a cluster that enforces no ACLs.
func (r *Restore) checkAuthorizer(ctx context.Context) error {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType, req.ResourcePatternType = kmsg.ACLResourceTypeCluster, kmsg.ACLResourcePatternTypeLiteral
	req.Operation, req.PermissionType = kmsg.ACLOperationAny, kmsg.ACLPermissionTypeAny
	resp, err := req.RequestWith(ctx, r.client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if errors.Is(err, kerr.SecurityDisabled) {
		return errors.New("the backup has ACLs, but this cluster has no authorizer: set authorizer.class.name, or " +
			"pass --without-acls")
	} else if err != nil {
		return admin.WrapError("describe ACLs", err)
	}
	return nil
}

func (r *Restore) restoreACLs(ctx context.Context) error {
	for batch := range slices.Chunk(r.settings.ACLs, restoreBatch) {
		var entries []acl.Entry
		for _, entry := range batch {
			entries = append(entries, *entry)
		}
		if _, err := access.CreateACLs(ctx, r.client, entries); err != nil {
			return err
		}
	}
	return nil
}

// restoreConfigs continues after a failure: a setting may refer to a file or listener that the new cluster lacks.
func (r *Restore) restoreConfigs(ctx context.Context) error {
	for _, c := range r.settings.Configs {
		if topics.SetResourceConfig(ctx, r.client, c.Type, c.Name, c.Values) == nil {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(c.Values)) {
			if err := topics.SetResourceConfig(ctx, r.client, c.Type, c.Name, map[string]string{name: c.Values[name]}); err != nil {
				if strings.HasPrefix(name, retentionDefaults) {
					return err // the topics would be created with another retention
				}
				r.Failed = append(r.Failed, err)
			}
		}
	}
	return ctx.Err()
}

// restoreQuotas runs late, so that the quotas do not throttle the restore.
func (r *Restore) restoreQuotas(ctx context.Context) error {
	var entries []kadm.AlterClientQuotaEntry
	for i, q := range r.settings.Quotas {
		if i == 0 || metadata.QuotaKey(q.Entity) != metadata.QuotaKey(r.settings.Quotas[i-1].Entity) {
			var entity kadm.ClientQuotaEntity
			for _, e := range q.Entity {
				entity = append(entity, kadm.ClientQuotaEntityComponent{Type: e.EntityType, Name: e.EntityName})
			}
			entries = append(entries, kadm.AlterClientQuotaEntry{Entity: entity})
		}
		last := &entries[len(entries)-1]
		last.Ops = append(last.Ops, kadm.AlterClientQuotaOp{Key: q.Key, Value: q.Value})
	}
	for batch := range slices.Chunk(entries, restoreBatch) {
		var results kadm.AlteredClientQuotas
		err := r.retry(ctx, func() (err error) {
			results, err = kadm.NewClient(r.client).AlterClientQuotas(ctx, batch)
			// The controller fails over for all entries or for none.
			if len(results) > 0 && admin.IsTransient(results[0].Err) {
				return results[0].Err
			}
			return err
		})
		if err != nil {
			return admin.WrapError("restore the quotas", err)
		}
		for _, result := range results {
			if result.Err != nil {
				r.Failed = append(r.Failed,
					admin.WrapError(fmt.Sprint("restore the quota of ", result.Entity), result.Err, result.ErrMessage))
			}
		}
	}
	return nil
}
