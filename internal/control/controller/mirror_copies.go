package controller

import (
	"cmp"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file applies the ACLs and the settings that a link copies, and keeps them apart from those of this cluster.

// copyACLs adds copies of the source's ACLs, and removes copies that the link has made earlier.
func (o *mirrorOp) copyACLs(link *metadata.MirrorLink, add []extension.MirrorACL, remove []kafka.UUID) {
	if !link.ACLs || link.State != extension.MirrorFollowing {
		return
	}
	o.addACLs(link, add, link.ACLRecord)
	for _, id := range remove {
		if acl, exists := o.img.ACLs().Get(id); exists && link.Copied(acl) && !o.batchIsFull() {
			o.removeCopiedACL(link, acl, "no longer finds it at its source, or no longer mirrors its resource")
		}
	}
}

// addACLs adds those of the ACLs that this cluster lacks. Each DENY must precede all ALLOWs.
func (o *mirrorOp) addACLs(
	link *metadata.MirrorLink, acls []extension.MirrorACL, newRecord func(extension.MirrorACL) *metadata.AccessControlEntryRecord,
) {
	for _, acl := range acls {
		checked, err := o.newACL(&kmsg.CreateACLsRequestCreation{
			ResourceType: kmsg.ACLResourceType(acl.ResourceType), ResourceName: acl.ResourceName,
			ResourcePatternType: kmsg.ACLResourcePatternType(acl.PatternType), Principal: acl.Principal, Host: acl.Host,
			Operation: kmsg.ACLOperation(acl.Operation), PermissionType: kmsg.ACLPermissionType(acl.PermissionType),
		})
		o.reject("acls", acl.ResourceName, err)
		if err != nil && acl.PermissionType == metadata.ACLDeny {
			break // without it, the ACLs that follow could allow more than the source does
		}
		if err == nil && !o.img.ACLIndex().Contains(checked) && !o.batchIsFull() {
			o.add(newRecord(acl))
			o.note(events.ACLCreated, extension.MirrorNote{Link: link.Name, ACL: &acl, Detail: copiedFromSource})
		}
	}
}

func (o *mirrorOp) removeCopiedACL(link *metadata.MirrorLink, acl *metadata.AccessControlEntryRecord, why string) {
	o.add(&metadata.RemoveAccessControlEntryRecord{ID: acl.ID})
	o.note(events.ACLDeleted, extension.MirrorNote{Link: link.Name, ACL: new(acl.MirrorACL()), Detail: why})
}

func isOnTopic(acl *metadata.AccessControlEntryRecord) bool {
	return acl.ResourceType == int8(kmsg.ACLResourceTypeTopic)
}

// removeUnusedACLs removes the ACLs of a link that is being deleted, except those that the topics which it leaves behind
// and their applications need. A later topic or group of the same name would otherwise get them.
func (o *mirrorOp) removeUnusedACLs(link *metadata.MirrorLink) *Error {
	leavesTopics := false
	for range o.img.TopicsOf(link) {
		leavesTopics = true
	}
	var unused []*metadata.AccessControlEntryRecord
	for _, acl := range o.img.ACLs().All() {
		isOfDeletedTopic := isOnTopic(acl) && o.img.MirrorNamed(link, acl.ResourceName) == nil
		if (!leavesTopics || isOfDeletedTopic) && link.Copied(acl) {
			unused = append(unused, acl)
		}
	}
	if len(unused) >= MaxRecordsPerRequest {
		return errorf(ErrPolicyViolation, "the link %s has %d unused ACLs, too many to delete at once; run `stele mirror "+
			"update %[1]s --acls=false`, and delete some with `stele acl remove`", link.Name, len(unused))
	}
	for _, acl := range unused {
		o.removeCopiedACL(link, acl, "was deleted, and leaves nothing that needs it")
	}
	return nil
}

// checkNotCopied rejects a client's deletion of an ACL that a link would create again within seconds.
func (o *op) checkNotCopied(acl *metadata.AccessControlEntryRecord) *Error {
	for _, link := range o.img.MirrorLinks().All() {
		copiesACLs := link.ACLs && link.State != extension.MirrorPromoted
		isLeftToOperators := isOnTopic(acl) && !o.img.MirrorNamed(link, acl.ResourceName).ReadOnly()
		if copiesACLs && !isLeftToOperators && link.Copied(acl) {
			return errorf(ErrPolicyViolation, "the link %s copies the ACL of %s on %s from its source; delete it there, add a "+
				"DENY here, or first run `stele mirror update %[1]s --acls=false`", link.Name, acl.Principal, acl.ResourceName)
		}
	}
	return o.checkNotStandby(acl.Principal)
}

// copyGroupSettings gives groups the source's settings, unless someone has changed theirs in this cluster. The owner of
// a group's settings is whoever has changed them last.
func (o *mirrorOp) copyGroupSettings(link *metadata.MirrorLink, byGroup map[string]map[string]string) {
	owner := metadata.MirrorOwner(link.Name)
	for _, id := range slices.Sorted(maps.Keys(byGroup)) {
		resource := metadata.ConfigResource{Type: metadata.ResourceGroup, Name: id}
		wanted, stored := byGroup[id], o.img.Config(resource)
		isCopy := len(stored) == 0 || o.img.ConfigOwner(resource) == owner
		if o.batchIsFull() || (!isCopy && !maps.Equal(wanted, stored)) {
			continue
		}
		if err := cmp.Or(o.checkResource(resource, 1), o.checkConfigs(resource, wanted, nil)); err != nil {
			o.reject("group-settings", id, err)
			continue
		}
		all := map[string]string{}
		maps.Copy(all, stored)
		maps.Copy(all, wanted)
		for _, name := range slices.Sorted(maps.Keys(all)) {
			rec := &metadata.ConfigRecord{ResourceType: resource.Type, ResourceName: id, Name: name}
			if value, keep := wanted[name]; keep {
				rec.Value, rec.Unknown = &value, metadata.OwnerTags(owner)
			}
			o.add(rec)
		}
		o.note(events.MirrorGroupChanged, extension.MirrorNote{Link: link.Name, Group: id})
	}
}

// compaction has the settings that decide which records the cleaner may remove from a topic.
type compaction struct {
	enabled                     bool
	minLagMs, deleteRetentionMs int64
}

func (o *mirrorOp) compactionOf(topic *metadata.Topic) compaction {
	values := o.c.layers(o.img).Topic(o.img.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic.Name}))
	return compaction{
		enabled:  slices.Contains(values.List(config.TopicCleanupPolicy), "compact"),
		minLagMs: values.Long(config.TopicMinCompactionLagMs), deleteRetentionMs: values.Long(config.TopicDeleteRetentionMs),
	}
}

// holdCompaction starts or ends metadata.MirrorCompactionHold, after the settings of a mirror were copied. before has
// the previous settings.
func (o *mirrorOp) holdCompaction(topic *metadata.Topic, before compaction, confirmed bool) {
	state, after := o.img.MirroredTopic(topic.ID), o.compactionOf(topic)
	changed := *state
	removesMore := !before.enabled || after.minLagMs < before.minLagMs || after.deleteRetentionMs < before.deleteRetentionMs
	hasLasted := o.now.UnixMilli()-state.CompactionHeldSince >= metadata.MirrorCompactionHold.Milliseconds()
	switch {
	case after.enabled && removesMore:
		changed.CompactionHeldSince = o.now.UnixMilli()
	case !after.enabled, confirmed && hasLasted:
		changed.CompactionHeldSince = 0
	}
	if changed.CompactionHeldSince != state.CompactionHeldSince {
		o.add(changed.Record())
	}
}
