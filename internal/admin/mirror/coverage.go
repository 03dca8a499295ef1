package mirror

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A source hides what the link may not describe, without an error. This file looks at a Stele source with the credentials
// of its administrator instead. For a switchover it also finds what the link's patterns leave out: those applications
// would move like all others, and find nothing here.

const widenLink = "a switchover moves all applications, so widen the link with `stele mirror update`, or move only a " +
	"part with `stele mirror promote`"

// findUncovered returns the topics and groups of the source that the link lacks. compared names the topics to promote.
func (p *promotion) findUncovered(ctx context.Context, compared []string) []extension.MirrorDifference {
	var ofTopics MirrorComparison
	var topicsErr error
	var listing sync.WaitGroup
	listing.Go(func() { topicsErr = p.findUncoveredTopics(ctx, &ofTopics) })
	var ofUsers []extension.MirrorDifference
	if p.isSwitchover {
		listing.Go(func() { ofUsers = p.findUncoveredUsers(ctx) })
	}
	ofGroups := MirrorComparison{Topics: compared}
	groupsErr := p.findUncoveredGroups(ctx, &ofGroups)
	listing.Wait()
	if err := cmp.Or(topicsErr, groupsErr); err != nil {
		ofGroups.add(delaysPromotion, "", "%v", admin.WrapError("list the topics and groups of both clusters", err))
	}
	return slices.Concat(ofTopics.Differences, ofGroups.Differences, ofUsers)
}

// findUncoveredUsers names the users who could not log in to this cluster, or use it. Only a declared application prevents a
// switchover, because each site may have administrators and links of its own.
func (p *promotion) findUncoveredUsers(ctx context.Context) (differences []extension.MirrorDifference) {
	atSource, sourceErr := access.Describe(ctx, p.source.client)
	here, err := access.Describe(ctx, p.client)
	if err := cmp.Or(sourceErr, err); err != nil {
		return []extension.MirrorDifference{{Kind: "access", Detail: "could not compare the users: " + err.Error()}}
	}
	isReported := map[string]bool{}
	report := func(principal string, isCertain bool, problem, fix string) {
		_, isApplication := atSource.Applications[strings.TrimPrefix(principal, "User:")]
		d := extension.MirrorDifference{Kind: "access", Blocks: isApplication && (isCertain || p.link.Standby), Passes: p.link.Standby}
		d.Detail = fmt.Sprintf("%s %s; if applications use that name, %s, or run `stele mirror update %s --standby`", principal,
			problem, fix, p.name)
		if p.link.Standby {
			d.Detail = fmt.Sprintf("%s %s; allow more time, or see `stele mirror status`", principal, problem)
		}
		if !isReported[d.Detail] {
			differences, isReported[d.Detail] = append(differences, d), true
		}
	}
	storedKeys := map[metadata.ScramKey][]byte{}
	for _, c := range here.Credentials {
		storedKeys[metadata.ScramKey{User: c.User, Mechanism: c.Mechanism}] = c.StoredKey
	}
	for _, c := range atSource.Credentials {
		switch key, exists := storedKeys[metadata.ScramKey{User: c.User, Mechanism: c.Mechanism}]; {
		case !exists:
			report("User:"+c.User, true, "has a password only at the source", "run `stele user create` here")
		case !bytes.Equal(key, c.StoredKey):
			// The same password has another hash if it was set in each cluster separately.
			report("User:"+c.User, false, "may have another password here", "check that its password works here")
		}
	}
	hasACL, hasAnyACL := map[extension.MirrorACL]bool{}, map[string]bool{}
	for _, a := range here.ACLs {
		hasACL[a], hasAnyACL[a.Principal] = true, true
	}
	for _, a := range atSource.ACLs {
		// Any other link narrows the ACLs that it copies.
		if !hasAnyACL[a.Principal] || (p.link.Standby && !hasACL[a]) {
			report(a.Principal, true, "has ACLs only at the source", "run `stele acl add` here")
		}
	}
	return differences
}

func (p *promotion) findUncoveredTopics(ctx context.Context, c *MirrorComparison) error {
	if !p.isWholeLink() {
		return nil
	}
	selects, patternErr := metadata.MirrorTopicFilter(p.link.Topics)
	listed, err := admin.RequestMetadata(ctx, admin.ViaBootstrap(p.source.client))
	if err = cmp.Or(patternErr, err); err != nil {
		return err
	}
	covered := p.followersIn(p.source.before)
	for _, t := range p.mirrors.Topics {
		covered[t.ID] = t
	}
	for _, t := range p.source.before.Topics {
		if t.Kept() {
			covered[t.ID] = t
		}
	}
	for _, t := range listed.Topics {
		if _, isCovered := covered[t.TopicID]; isCovered || t.Topic == nil || t.IsInternal {
			continue
		}
		name := *t.Topic
		if selects(name) {
			c.add(delaysPromotion, name, "the link has not found topic %s; check that it may describe the topic, or "+
				"leave the name out with --topics", name)
		} else if p.isSwitchover {
			c.add(preventsPromotion, name, "the link's --topics leaves out topic %s; %s", name, widenLink)
		}
	}
	return nil
}

func (p *promotion) findUncoveredGroups(ctx context.Context, c *MirrorComparison) error {
	source := kadm.NewClient(p.source.client)
	pattern, patternErr := metadata.MirrorPattern(p.link.Groups)
	atSource, sourceErr := source.ListGroups(ctx)
	here, err := kadm.NewClient(p.client).ListGroups(ctx)
	if err = cmp.Or(patternErr, sourceErr, err); err != nil {
		return err
	}
	var uncopied []kadm.ListedGroup
	for _, g := range atSource.Sorted() {
		_, isHere := here[g.Group]
		isSelected := pattern.MatchString(g.Group)
		strandsMembers := p.isSwitchover && !isSelected && !isHere && g.State != "Empty"
		switch {
		case strandsMembers:
			c.Differences = append(c.Differences, extension.MirrorDifference{
				Kind: "group", Name: g.Group, Blocks: true,
				Detail: fmt.Sprintf("the link's --groups leaves out group %s, which has members; %s", g.Group, widenLink),
			})
		case !isSelected || !isHere:
			uncopied = append(uncopied, g)
		}
	}
	offsets, err := offsetsOfGroups(ctx, source, uncopied)
	for _, g := range uncopied {
		readsPromotedTopic := slices.ContainsFunc(offsets[g.Group].Sorted(), func(o kadm.OffsetResponse) bool {
			return o.At >= 0 && slices.Contains(c.Topics, o.Topic)
		})
		switch {
		case !readsPromotedTopic:
		case pattern.MatchString(g.Group):
			c.Differences = append(c.Differences, extension.MirrorDifference{
				Kind: "group", Name: g.Group, Blocks: true, Passes: true,
				Detail: fmt.Sprintf("the link has not copied group %s yet; if that lasts, check that it may describe the "+
					"group, or leave the name out with --groups", g.Group),
			})
		default:
			// The pattern may be older than the group, so the operator must not be told that nothing was lost.
			c.Differences = append(c.Differences, extension.MirrorDifference{
				Kind: "group", Name: g.Group,
				Detail: fmt.Sprintf("the link's --groups leaves out group %s, which reads these topics at the source; set "+
					"its offsets in this cluster, or it may skip or repeat records here", g.Group),
			})
		}
	}
	return err
}

// offsetsOfGroups returns the committed offsets, or the start offsets of a share group, by group.
func offsetsOfGroups(ctx context.Context, client *kadm.Client, groupList []kadm.ListedGroup) (map[string]kadm.OffsetResponses, error) {
	offsets := map[string]kadm.OffsetResponses{}
	var consumerGroups []string
	for _, g := range groupList {
		if g.ProtocolType != "share" {
			consumerGroups = append(consumerGroups, g.Group)
			continue
		}
		share := groups.Membership{Group: g.Group, Protocol: groups.ShareProtocol}
		starts, _, err := share.Offsets(ctx, client)
		if err != nil {
			return nil, err
		}
		offsets[g.Group] = starts
	}
	fetched := client.FetchManyOffsets(ctx, consumerGroups...)
	for group, response := range fetched {
		offsets[group] = response.Fetched
	}
	return offsets, fetched.Error()
}
