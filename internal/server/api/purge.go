package api

import (
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// purgeTime is how long one request deletes groups. It is well below the time after which a client gives up.
	purgeTime = 3 * time.Second
	// maxPurgeBytes limits the settings of the groups that one response names, as estimated by the size of the records
	// that remove them. Those must fit into one batch of the metadata log, and each repeats an id of up to 32 kB.
	maxPurgeBytes     = 512 << 10
	configRecordBytes = 128 // without the group id
)

// purge serves call.PurgeOwner.
func (a *brokerAPI) purge(r *network.Request, req extension.Purge) (result extension.Purged, err error) {
	if req.Owner == "" { // the empty owner has all state that Kafka has written
		return result, kerr.InvalidRequest
	}
	r.Enter(activity.Replication)
	result.ErrorCode = errorCode(coordinatorError(a.purgeCoordinators(r, req, &result)))
	listOwnedMetadata(a.image(), req, &result)
	if !req.DryRun && result.TransactionalIDs+result.Groups > 0 {
		recordEvent(r, events.Entry{Reason: events.OwnerPurged, Info: events.AdminInfo{
			Owner: req.Owner, TransactionalIDs: result.TransactionalIDs, Groups: result.Groups,
		}})
	}
	return result, nil
}

// purgeCoordinators removes an owner's transactional ids and groups, and counts them in result.
func (a *brokerAPI) purgeCoordinators(r *network.Request, req extension.Purge, result *extension.Purged) error {
	ids, transactionCoverage := a.Txns.Purge(r.Context(), req)
	result.TransactionalIDNames = namePatterns(ids.IDs)
	result.TransactionalIDs, result.OpenTransactions, result.More = ids.Removed, ids.Open, ids.More
	if ids.Err != nil || ids.More {
		return ids.Err
	}
	owned, groupCoverage, err := a.Groups.GroupsOf(r.Context(), req)
	if err != nil {
		return err
	}
	result.TransactionCoverage, result.GroupCoverage = &transactionCoverage, &groupCoverage
	result.GroupsWithMembers = owned.WithMembers
	if req.DryRun {
		result.Groups = len(owned.Empty)
		result.GroupNames = namePatterns(owned.Empty)
		return nil
	}
	for _, id := range owned.Empty {
		// Each request deletes at least one group, so that repeating it comes to an end.
		if result.Groups > 0 && time.Since(r.Received) > purgeTime {
			result.More = true
			break
		}
		switch err := a.deleteGroup(r.Context(), id); {
		case err == nil:
			result.Groups++
		case errors.Is(err, group.ErrNonEmptyGroup): // a member has joined since
			result.GroupsWithMembers++
		case !errors.Is(err, group.ErrGroupIDNotFound):
			return err
		}
	}
	return nil
}

func namePatterns(names []string) extension.NamePatterns {
	patterns := extension.NamePatterns{}
	for _, name := range names {
		patterns.AddName(name)
	}
	return patterns
}

// listOwnedMetadata adds an owner's selected group settings and delegation tokens to result.
func listOwnedMetadata(image *metadata.Image, req extension.Purge, result *extension.Purged) {
	if req.IdleMs != 0 {
		return // nothing records when a setting or a token was last used
	}
	owner := fair.Owner(req.Owner)
	result.ConfiguredGroupNames = extension.NamePatterns{}
	bytes := 0
	for resource, values := range image.ConfigResources().All() {
		if resource.Type != metadata.ResourceGroup || image.ConfigOwner(resource) != owner || !req.Matches(resource.Name) {
			continue
		}
		result.ConfiguredGroups++
		if req.DryRun {
			result.ConfiguredGroupNames.AddName(resource.Name)
		}
		if bytes < maxPurgeBytes {
			bytes += values.Len() * (configRecordBytes + len(resource.Name))
			result.ConfiguredGroupIDs = append(result.ConfiguredGroupIDs, []byte(resource.Name))
		}
	}
	for _, token := range image.DelegationTokens().All() {
		if fair.Owner(token.Owner) == owner && req.SelectsAll() {
			result.Tokens++
		}
	}
}
