package clients

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Purged counts what Purge has removed, or would remove, and what it has kept.
type Purged struct {
	Owner  string `json:"owner"`
	DryRun bool   `json:"dryRun"`

	TransactionalIDs int `json:"transactionalIds"`
	Groups           int `json:"groups"`
	GroupSettings    int `json:"groupSettings"` // groups whose settings were removed
	Tokens           int `json:"tokens"`

	OpenTransactions  int `json:"keptOpenTransactions"`
	GroupsWithMembers int `json:"keptGroupsWithMembers"`

	// In a dry run, these have the names of TransactionalIDs, Groups and GroupSettings.
	TransactionalIDNames extension.NamePatterns `json:"transactionalIdNames,omitempty"`
	GroupNames           extension.NamePatterns `json:"groupNames,omitempty"`
	GroupSettingNames    extension.NamePatterns `json:"groupSettingNames,omitempty"`
}

// Removed returns the number of all things that were removed.
func (p Purged) Removed() int { return p.TransactionalIDs + p.Groups + p.GroupSettings + p.Tokens }

// Exceeds reports whether the dry run p has more tokens, or more names of any pattern, than an earlier dry run.
func (p Purged) Exceeds(earlier Purged) bool {
	hasMore := func(now, before extension.NamePatterns) bool {
		for pattern, names := range now {
			if names.Count > before[pattern].Count {
				return true
			}
		}
		return false
	}
	return p.Removed() > earlier.Removed() || p.Tokens > earlier.Tokens || hasMore(p.GroupNames, earlier.GroupNames) ||
		hasMore(p.TransactionalIDNames, earlier.TransactionalIDNames) ||
		hasMore(p.GroupSettingNames, earlier.GroupSettingNames)
}

// Purge removes the idle transactional ids, the empty groups with their offsets, the group settings and the delegation
// tokens of an owner, as far as req selects them. It requires ALTER on the cluster, and the usual
// permissions for settings and tokens. After an error, the result counts what was removed; repeating it is safe.
//
// The work has no bound, so each request has its own timeout, and ctx needs none.
func Purge(ctx context.Context, client *kgo.Client, req extension.Purge) (Purged, error) {
	p := &purge{client: client, selection: req.PurgeSelection, cleared: map[string]bool{}}
	p.result = Purged{
		Owner: req.Owner, DryRun: req.DryRun,
		TransactionalIDNames: extension.NamePatterns{}, GroupNames: extension.NamePatterns{},
	}
	err := admin.DescribeTimeout(p.run(ctx))
	return p.result, err
}

type purge struct {
	client    *kgo.Client
	selection extension.PurgeSelection
	result    Purged
	cleared   map[string]bool // groups whose settings were removed
}

func (p *purge) run(ctx context.Context) error {
	last, err := admin.RetryQuery(ctx, p.client, func() (extension.Purged, error) { return p.purgeAllBrokers(ctx) })
	if err != nil {
		return err
	}
	if p.result.DryRun {
		p.result.GroupSettings, p.result.Tokens = last.ConfiguredGroups, last.Tokens
		p.result.GroupSettingNames = last.ConfiguredGroupNames
		return nil
	}
	if last.Tokens > 0 {
		if err := p.expireTokens(ctx, last.Tokens); err != nil {
			return admin.WrapError("expire the delegation tokens of "+p.result.Owner, err)
		}
	}
	return nil
}

// purgeAllBrokers returns the last response of the last broker. It is safe to repeat.
func (p *purge) purgeAllBrokers(ctx context.Context) (last extension.Purged, err error) {
	// What stays is counted again by a repetition. What an earlier attempt has removed is not.
	p.result.OpenTransactions, p.result.GroupsWithMembers = 0, 0
	if p.result.DryRun {
		p.result.TransactionalIDs, p.result.Groups = 0, 0
		p.result.TransactionalIDNames, p.result.GroupNames = extension.NamePatterns{}, extension.NamePatterns{}
	}
	brief, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
	defer cancel()
	cluster, err := admin.RequestBrokers(brief, admin.ViaBootstrap(p.client))
	if err != nil {
		return last, admin.WrapError("list the brokers", err)
	}
	var ofTransactions, ofGroups []*extension.Coverage
	for _, b := range cluster.Brokers {
		if last, err = p.purgeBroker(ctx, p.client.Broker(int(b.NodeID))); err != nil {
			return last, admin.WrapError(fmt.Sprint("purge broker ", b.NodeID), err)
		}
		ofTransactions = append(ofTransactions, last.TransactionCoverage)
		ofGroups = append(ofGroups, last.GroupCoverage)
	}
	return last, cmp.Or(admin.CheckCoverage(kafka.TransactionTopic, ofTransactions), admin.CheckCoverage(kafka.GroupTopic, ofGroups))
}

// purgeBroker repeats the request until the broker has nothing left to remove, and returns its last response.
func (p *purge) purgeBroker(ctx context.Context, broker *kgo.Broker) (extension.Purged, error) {
	for {
		done, err := p.request(ctx, broker)
		p.result.TransactionalIDNames.Merge(done.TransactionalIDNames)
		p.result.GroupNames.Merge(done.GroupNames)
		p.result.TransactionalIDs += done.TransactionalIDs
		p.result.Groups += done.Groups
		if err != nil {
			return done, err
		}
		before := p.result.GroupSettings
		if !p.result.DryRun {
			if err := p.removeSettings(ctx, broker, done.ConfiguredGroupIDs); err != nil {
				return done, fmt.Errorf("remove group settings: %w", err)
			}
		}
		if !done.More && p.result.GroupSettings == before {
			p.result.OpenTransactions += done.OpenTransactions
			p.result.GroupsWithMembers += done.GroupsWithMembers
			return done, nil
		}
	}
}

func (p *purge) request(ctx context.Context, broker *kgo.Broker) (extension.Purged, error) {
	ctx, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
	defer cancel()
	wanted := extension.Purge{Owner: p.result.Owner, DryRun: p.result.DryRun, PurgeSelection: p.selection}
	done, err := call.PurgeOwner.Send(ctx, broker, wanted)
	if err != nil {
		return done, err
	}
	return done, kerr.ErrorForCode(done.ErrorCode)
}

// removeSettings removes all settings of the groups. It goes through the broker that has named them, which responds
// only when it has applied the change.
func (p *purge) removeSettings(ctx context.Context, broker *kgo.Broker, groups [][]byte) error {
	req := kmsg.NewPtrAlterConfigsRequest()
	for _, id := range groups {
		// A broker that lags behind the metadata log names groups whose settings are gone already.
		if !p.cleared[string(id)] {
			req.Resources = append(req.Resources, kmsg.AlterConfigsRequestResource{
				ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: string(id),
			})
		}
	}
	if len(req.Resources) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
	defer cancel()
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return err
	}
	for _, resource := range resp.Resources {
		if resource.ErrorCode != 0 {
			err = kerr.ErrorForCode(resource.ErrorCode)
			continue
		}
		p.cleared[resource.ResourceName] = true
	}
	p.result.GroupSettings = len(p.cleared)
	return err
}

// expireTokens expires the owner's tokens, of which the brokers have counted expected.
func (p *purge) expireTokens(ctx context.Context, expected int) error {
	adm := kadm.NewClient(p.client)
	kind, name, _ := strings.Cut(p.result.Owner, ":")
	brief, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
	defer cancel()
	tokens, err := adm.DescribeDelegationTokens(brief, kadm.Principal{Type: kind, Name: name})
	if err != nil {
		return err
	}
	seen := 0
	for _, token := range tokens {
		// The list also has the tokens of others that the principal may renew.
		if token.Owner.Type != kind || token.Owner.Name != name {
			continue
		}
		seen++
		brief, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
		_, err := adm.ExpireDelegationToken(brief, token.HMAC, -time.Millisecond)
		cancel()
		isGone := errors.Is(err, kerr.DelegationTokenExpired) || errors.Is(err, kerr.DelegationTokenNotFound)
		if err != nil && !isGone {
			return err
		}
		p.result.Tokens++
	}
	if seen < expected {
		return fmt.Errorf("you may see only %d of %d; that needs DESCRIBE_TOKENS on the user", seen, expected)
	}
	return nil
}
