package mirrorlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A copied ACL must affect only what the link mirrors. A prefix or a wildcard would also apply to this cluster's own
// resources, so it becomes one literal ACL for each mirrored resource that it matches. ACLs on the cluster are never
// copied, so the source cannot appoint administrators here. See "ACLs" in docs/design/mirroring.md.

// The resource types whose ACLs are copied.
const (
	onTopic           = int8(kmsg.ACLResourceTypeTopic)
	onGroup           = int8(kmsg.ACLResourceTypeGroup)
	onTransactionalID = int8(kmsg.ACLResourceTypeTransactionalId)
)

// maxACLBytes bounds the resource name, the principal and the host of an ACL together.
const maxACLBytes = 2048

// syncACLs copies the source's ACLs, and removes the copies that the source no longer has.
func (r *round) syncACLs(ctx context.Context) {
	report, err := r.planACLs(ctx, r.copiedGroups())
	if err != nil {
		r.problem("acls", "", err.Error())
	}
	if len(report.AddACLs)+len(report.RemoveACLs) > 0 {
		r.report(ctx, "acls", report)
	}
}

// planACLs returns a report with the next ACLs to add and to remove. It notes the differences that the link leaves.
func (r *round) planACLs(ctx context.Context, groups *groupsSummary) (report extension.MirrorReport, _ error) {
	if !r.definition.ACLs || r.state != extension.MirrorFollowing {
		return report, nil
	}
	acls, err := r.readACLs(ctx)
	if err != nil {
		return report, err
	}
	r.noteACLsOnlyHere(acls, groups)
	report.AddACLs = r.missingACLs(acls, groups)
	for _, obsolete := range r.obsoleteACLs(acls, groups) {
		report.RemoveACLs = append(report.RemoveACLs, obsolete.ID)
	}
	return report, nil
}

// mirrorsAllOf reports whether every name of a resource type belongs to the link, so that its ACLs are copied as they
// are. That holds for the groups and transactional IDs of a link that mirrors a whole cluster, whose applications make up
// such names as they run. It never holds for topics.
func (r *round) mirrorsAllOf(resourceType int8) bool {
	isWholeCluster := r.definition.Topics == "" && r.definition.Groups == ""
	return isWholeCluster && (resourceType == onGroup || resourceType == onTransactionalID)
}

// mirroredNames returns the sorted names of the resources that belong to the link, by resource type.
func (r *round) mirroredNames(acls []extension.MirrorACL, groups *groupsSummary) map[int8][]string {
	names := map[int8][]string{}
	for topic, state := range r.image.TopicsOf(r.definition) {
		// After its promotion, the ACLs of a topic are up to the operators here.
		if state.ReadOnly() {
			names[onTopic] = append(names[onTopic], topic.Name)
		}
	}
	slices.Sort(names[onTopic])
	for _, group := range groups.atSource {
		names[onGroup] = append(names[onGroup], group.id)
	}
	writers := map[string]bool{}
	for _, a := range acls {
		operation := kmsg.ACLOperation(a.Operation)
		allowsWrite := a.PermissionType == metadata.ACLAllow &&
			(operation == kmsg.ACLOperationWrite || operation == kmsg.ACLOperationAll)
		if a.ResourceType == onTopic && allowsWrite && len(matchingNames(a, names[onTopic])) > 0 {
			writers[a.Principal] = true
		}
	}
	for _, a := range acls {
		isChosenGroup := a.ResourceType == onGroup && r.definition.Groups != "" && r.selection.groups.MatchString(a.ResourceName)
		isIDOfWriter := a.ResourceType == onTransactionalID && writers[a.Principal]
		if isLiteral(a) && (isChosenGroup || isIDOfWriter) {
			names[a.ResourceType] = append(names[a.ResourceType], a.ResourceName)
		}
	}
	for resourceType := range names {
		// A group can be called "*", and a literal ACL with that name is a wildcard.
		literal := slices.DeleteFunc(names[resourceType], func(name string) bool {
			return name == metadata.ACLWildcard || name == ""
		})
		slices.Sort(literal)
		names[resourceType] = slices.Compact(literal)
	}
	return names
}

// ownACLs returns the ACLs of this cluster that the link has not created.
func (r *round) ownACLs() (own []extension.MirrorACL) {
	for _, rec := range r.image.ACLs().All() {
		if !r.definition.Copied(rec) {
			own = append(own, rec.MirrorACL())
		}
	}
	return own
}

// missingACLs returns the copies that this cluster lacks, as many as fit a report.
func (r *round) missingACLs(acls []extension.MirrorACL, groups *groupsSummary) (missing []extension.MirrorACL) {
	// After a reversal, this cluster has the wildcards from which the source's literal ACLs were made. Copying those back
	// would keep a permission alive after its wildcard is deleted.
	own := newACLSet(r.ownACLs())
	add := func(copied extension.MirrorACL) {
		if !r.image.ACLIndex().Contains(metadata.NewACLRecord(copied)) && !own.covers(copied) {
			missing = append(missing, copied)
		}
	}
	// If not all copies fit, no ALLOW may take effect before a DENY that limits it. DENY has the lower code.
	slices.SortStableFunc(acls, func(a, b extension.MirrorACL) int { return cmp.Compare(a.PermissionType, b.PermissionType) })
	names := r.mirroredNames(acls, groups)
	for _, a := range acls {
		if r.mirrorsAllOf(a.ResourceType) {
			add(a)
			continue
		}
		matching := matchingNames(a, names[a.ResourceType])
		// Operators add some ACLs to both clusters, such as those of the link's user. No application misses those.
		if !own.covers(a) {
			r.noteNarrowedACL(a, len(matching))
		}
		for i := 0; i < len(matching) && len(missing) < maxReportItems; i++ {
			add(withPattern(a, metadata.ACLLiteral, matching[i]))
		}
	}
	return missing[:min(len(missing), maxReportItems)]
}

// noteNarrowedACL notes an omission if an application could miss an ACL of the source that matches some mirrored names.
func (r *round) noteNarrowedACL(a extension.MirrorACL, matches int) {
	const advice = "; add what an application still needs with `stele acl add`"
	isOfOtherTopics := a.ResourceType == onTopic && matches == 0 && r.definition.Topics != ""
	if isOfOtherTopics || (isLiteral(a) && matches > 0) {
		return
	}
	detail := "not copied, because the link mirrors nothing of that name"
	if matches > 0 {
		detail = "copied only for the names that the link mirrors"
	}
	r.omitted.add("ACL", "("+acl.Format(metadata.NewACLRecord(a))+")", "%s", detail+advice)
}

// obsoleteACLs returns the copies to remove, as many as fit a report.
func (r *round) obsoleteACLs(acls []extension.MirrorACL, groups *groupsSummary) (obsolete []*acl.Entry) {
	atSource := newACLSet(acls)
	anyPromoted := false
	for _, state := range r.image.TopicsOf(r.definition) {
		anyPromoted = anyPromoted || !state.ReadOnly()
	}
	groupNames := r.mirroredNames(acls, groups)[onGroup]
	isNeeded := func(copied extension.MirrorACL) bool {
		// Applications that have moved here depend on their ACLs, and whoever cleans up the source must not lock them out.
		switch {
		case copied.ResourceType == onTopic:
			mirror := r.image.MirrorNamed(r.definition, copied.ResourceName)
			return mirror != nil && (!mirror.ReadOnly() || atSource.covers(copied))
		case anyPromoted:
			return true
		case r.mirrorsAllOf(copied.ResourceType):
			return atSource[copied]
		}
		_, isMirrored := slices.BinarySearch(groupNames, copied.ResourceName)
		isGoneGroup := copied.ResourceType == onGroup && !isMirrored && groups.here != nil && !groups.here[copied.ResourceName]
		return isLiteral(copied) && !isGoneGroup && atSource.covers(copied)
	}
	for _, rec := range r.image.ACLs().All() {
		if r.definition.Copied(rec) && !isNeeded(rec.MirrorACL()) {
			obsolete = append(obsolete, rec)
		}
	}
	// The reverse of the order in which they were added.
	slices.SortStableFunc(obsolete, func(a, b *acl.Entry) int { return cmp.Compare(b.PermissionType, a.PermissionType) })
	return obsolete[:min(len(obsolete), maxReportItems)]
}

func isLiteral(a extension.MirrorACL) bool {
	return a.PatternType == metadata.ACLLiteral && a.ResourceName != metadata.ACLWildcard
}

func withPattern(a extension.MirrorACL, patternType int8, name string) extension.MirrorACL {
	a.PatternType, a.ResourceName = patternType, name
	return a
}

// matchingNames returns those of the sorted names to which an ACL applies.
func matchingNames(a extension.MirrorACL, names []string) []string {
	first, found := slices.BinarySearch(names, a.ResourceName)
	switch {
	case a.PatternType == metadata.ACLPrefixed && a.ResourceName != "":
		end := first
		for end < len(names) && strings.HasPrefix(names[end], a.ResourceName) {
			end++
		}
		return names[first:end]
	case a.PatternType == metadata.ACLLiteral && a.ResourceName == metadata.ACLWildcard:
		return names
	case a.PatternType == metadata.ACLLiteral && found:
		return names[first : first+1]
	}
	return nil
}

// aclSet is a set of ACLs.
type aclSet map[extension.MirrorACL]bool

func newACLSet(acls []extension.MirrorACL) aclSet {
	set := aclSet{}
	for _, a := range acls {
		set[a] = true
	}
	return set
}

// covers reports whether the set has a literal ACL, or the same ACL with a wildcard or a prefix that matches its name.
func (s aclSet) covers(a extension.MirrorACL) bool {
	if s[a] || !isLiteral(a) {
		return s[a]
	}
	for length := 1; length <= len(a.ResourceName); length++ {
		if s[withPattern(a, metadata.ACLPrefixed, a.ResourceName[:length])] {
			return true
		}
	}
	return s[withPattern(a, metadata.ACLLiteral, metadata.ACLWildcard)]
}

// aclEvent returns the same event for a copied ACL as a client's CreateAcls or DeleteAcls request causes.
func aclEvent(note extension.MirrorNote) events.Entry {
	rec, reason := metadata.NewACLRecord(*note.ACL), events.Reason(note.Reason)
	info := events.AccessInfo{ACL: acl.Format(rec)}
	if reason == events.ACLCreated && rec.PermissionType == metadata.ACLAllow {
		info.Grantee = rec.Principal
		info.ResourceType, info.Resource = security.ResourceType(rec.ResourceType).String(), rec.ResourceName
		info.Prefixed = rec.PatternType == metadata.ACLPrefixed
	}
	return events.Entry{Reason: reason, Cause: "the mirror link " + note.Link + " " + note.Detail, Info: info}
}

// errUnreadableACLs is in the errors of readACLs that last until an operator acts.
var errUnreadableACLs = errors.New("the link cannot read the source's ACLs")

// readACLs returns all ACLs of the source.
func (r *round) readACLs(ctx context.Context) (acls []extension.MirrorACL, _ error) {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType, req.ResourcePatternType = kmsg.ACLResourceTypeAny, kmsg.ACLResourcePatternTypeAny
	req.Operation, req.PermissionType = kmsg.ACLOperationAny, kmsg.ACLPermissionTypeAny
	resp, err := request[*kmsg.DescribeACLsResponse](ctx, r.source, r.source.current, req)
	switch {
	case err != nil:
		return nil, err
	case resp.ErrorCode == kerr.ClusterAuthorizationFailed.Code:
		return nil, fmt.Errorf("%w: the source denies the link DESCRIBE on the cluster; grant it there", errUnreadableACLs)
	case resp.ErrorCode != 0:
		return nil, fmt.Errorf("%w: %s; if the source has none, run `stele mirror update %s --acls=false`",
			errUnreadableACLs, codeName(resp.ErrorCode), r.definition.Name)
	}
	for _, resource := range resp.Resources {
		for _, entry := range resource.ACLs {
			// Each copy repeats these strings, so long ones would multiply in a report.
			if len(resource.ResourceName)+len(entry.Principal)+len(entry.Host) > maxACLBytes {
				return nil, fmt.Errorf("%w: an ACL of %.100s has more than %d bytes; delete it there", errUnreadableACLs,
					entry.Principal, maxACLBytes)
			}
			acls = append(acls, extension.MirrorACL{
				ResourceType: int8(resource.ResourceType), ResourceName: resource.ResourceName,
				PatternType: int8(resource.ResourcePatternType), Principal: entry.Principal, Host: entry.Host,
				Operation: int8(entry.Operation), PermissionType: int8(entry.PermissionType),
			})
		}
	}
	return acls, nil
}
