package metadata

import (
	"math"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file tells what a link has copied from what was done in this cluster, and says which copies are kept.

const mirrorOwnerPrefix = "Mirror:"

// MirrorOwner returns the owner of the offsets and group settings that a link has copied.
func MirrorOwner(link string) fair.Owner { return fair.Owner(mirrorOwnerPrefix + link) }

// IsMirrorOwner reports whether owner is the MirrorOwner of any link.
func IsMirrorOwner(owner fair.Owner) bool { return strings.HasPrefix(string(owner), mirrorOwnerPrefix) }

// Period returns a positive number that changes only when the topic is reversed. It is 0 for nil. A coordinator stores it
// with each offset that a client sets, as extension.TagMirrorPeriod. Comparing the offset's timestamp with ReversedAt
// instead would depend on two clocks.
func (t *MirroredTopic) Period() int32 {
	if t == nil {
		return 0
	}
	return int32(t.ReversedAt%math.MaxInt32) + 1
}

// OriginOf says who has set an offset in the topic, given the owner and the Period that are stored with the offset. t
// may be nil.
func (t *MirroredTopic) OriginOf(owner fair.Owner, period int32) extension.OffsetOrigin {
	switch {
	case period != 0 && period == t.Period():
		return extension.OffsetSetOnMirror
	case period == 0 && IsMirrorOwner(owner):
		return extension.OffsetCopied
	}
	return extension.OffsetSetBeforeReversal
}

// Kept is extension.MirrorTopic.Kept. It is false for nil.
func (t *MirroredTopic) Kept() bool {
	return t != nil && t.Failure.Cause == extension.MirrorSourceDeleted
}

// MirrorCompactionHold is how long the source must keep settings with which compaction removes more, before its mirror
// is compacted again. The change may be a mistake that is corrected before the source's cleaner has run, and Kafka
// does not tell a client what it has compacted.
const MirrorCompactionHold = 24 * time.Hour

// HoldsCompaction reports whether the topic's logs must not be compacted. It is false for nil.
func (t *MirroredTopic) HoldsCompaction() bool { return t.ReadOnly() && t.CompactionHeldSince != 0 }

// MirrorNamed returns the state of the topic with this name if the link mirrors it or has promoted it, and otherwise nil.
func (i *Image) MirrorNamed(link *MirrorLink, name string) *MirroredTopic {
	topic, exists := i.Topic(name)
	if !exists || !link.Owns(i.MirroredTopic(topic.ID)) {
		return nil
	}
	return i.MirroredTopic(topic.ID)
}

// NewACLRecord returns the record of an ACL, without an ID.
func NewACLRecord(acl extension.MirrorACL) *AccessControlEntryRecord {
	return &AccessControlEntryRecord{
		ResourceType: acl.ResourceType, ResourceName: acl.ResourceName, PatternType: acl.PatternType,
		Principal: acl.Principal, Host: acl.Host, Operation: acl.Operation, PermissionType: acl.PermissionType,
	}
}

// MirrorACL is the inverse of NewACLRecord.
func (r *AccessControlEntryRecord) MirrorACL() extension.MirrorACL {
	return extension.MirrorACL{
		ResourceType: r.ResourceType, ResourceName: r.ResourceName, PatternType: r.PatternType,
		Principal: r.Principal, Host: r.Host, Operation: r.Operation, PermissionType: r.PermissionType,
	}
}
