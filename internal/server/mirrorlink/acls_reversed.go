package mirrorlink

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

// After a reversal, this cluster has the original ACLs and the source has their copies. If someone revokes a copy, the
// original would grant the permission again when the applications return. The link does not remove the original, which
// may also apply to resources that are not mirrored, or be meant for this cluster only. An operator must decide.

// noteACLsOnlyHere notes the ACLs of a former source that apply to a mirrored resource here, but not at the current
// source. An ALLOW is a problem, which blocks a planned promotion. acls has all ACLs of the source.
func (r *round) noteACLsOnlyHere(acls []extension.MirrorACL, groups *groupsSummary) {
	reversed := r.reversedTopics()
	if len(reversed) == 0 {
		return
	}
	own, atSource := r.ownACLs(), newACLSet(acls)
	// Some groups and transactional IDs are known only from their ACLs, all of which the source may have lost.
	names := r.mirroredNames(slices.Concat(acls, own), groups)
	names[onTopic] = reversed
	for _, a := range own {
		lacking, found := r.firstLacking(a, names[a.ResourceType], atSource)
		if !found {
			continue
		}
		formatted := acl.Format(metadata.NewACLRecord(a))
		if a.PermissionType == metadata.ACLDeny {
			// A DENY here is the supported way to restrict a copied ALLOW, so it must not block a promotion.
			r.omitted.add("ACL", "("+formatted+")", "in effect here but not at the source; if that is not intended, "+
				"run `stele acl remove` here")
			continue
		}
		r.problem("acls", lacking.ResourceName, fmt.Sprintf("this cluster still has the ACL (%s), which the source lacks "+
			"for this name; if it was revoked there, run `stele acl remove %s` here; to keep it, run `stele acl add %s` at "+
			"the source", formatted, allowFlags(a), allowFlags(lacking)))
	}
}

// reversedTopics returns the sorted names of the link's mirrors that were once writable here. It omits the kept copies
// of deleted topics, whose ACLs the source has no reason to keep.
func (r *round) reversedTopics() (names []string) {
	for topic, state := range r.image.TopicsOf(r.definition) {
		if state.ReadOnly() && state.ReversedAt != 0 && !state.Kept() {
			names = append(names, topic.Name)
		}
	}
	slices.Sort(names)
	return names
}

// firstLacking returns the first of the copies that a link makes of an ACL for which the source has no equivalent.
// names has the sorted names of the mirrored resources of the ACL's type.
func (r *round) firstLacking(a extension.MirrorACL, names []string, atSource aclSet) (_ extension.MirrorACL, found bool) {
	if atSource.covers(a) {
		return extension.MirrorACL{}, false
	}
	if r.mirrorsAllOf(a.ResourceType) {
		return a, true
	}
	for _, name := range matchingNames(a, names) {
		if literal := withPattern(a, metadata.ACLLiteral, name); !atSource.covers(literal) {
			return literal, true
		}
	}
	return extension.MirrorACL{}, false
}

var resourceFlags = map[int8]string{onTopic: "--topic", onGroup: "--group", onTransactionalID: "--transactional-id"}

// allowFlags returns the flags with which `stele acl add` and `stele acl remove` name exactly one ALLOW.
func allowFlags(a extension.MirrorACL) string {
	operation := strings.ReplaceAll(strings.ToLower(security.Operation(a.Operation).String()), "_", "-")
	flags := fmt.Sprintf("--allow-principal %s --allow-host %s --operation %s %s %s", humanize.ShellQuote(a.Principal),
		humanize.ShellQuote(a.Host), operation, resourceFlags[a.ResourceType], humanize.ShellQuote(a.ResourceName))
	if a.PatternType == metadata.ACLPrefixed {
		flags += " --resource-pattern-type prefixed"
	}
	return flags
}
