package api

import (
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// recordAccessChanges records an event for each ACL, credential, token or quota that a request changed. It must never
// pass on a salt, a salted password or a token's HMAC.
func recordAccessChanges(r *network.Request, resp kmsg.Response) {
	done := func(code int16, reason events.Reason, info events.AccessInfo) {
		if code == 0 {
			recordEvent(r, events.Entry{Reason: reason, Info: info})
		}
	}
	token := func(code int16, reason events.Reason, info events.TokenInfo) {
		info.Principal, info.Host = r.Principal.String(), r.ClientAddr.String()
		if code == 0 {
			recordEvent(r, events.Entry{Reason: reason, Info: info})
		}
	}
	switch resp := resp.(type) {
	case *kmsg.CreateACLsResponse:
		creations := r.Msg.(*kmsg.CreateACLsRequest).Creations
		for i, c := range creations[:min(len(creations), len(resp.Results))] {
			info := events.AccessInfo{ACL: acl.Format(&acl.Entry{
				ResourceType: int8(c.ResourceType), ResourceName: c.ResourceName,
				PatternType: int8(c.ResourcePatternType), Principal: c.Principal, Host: c.Host,
				Operation: int8(c.Operation), PermissionType: int8(c.PermissionType),
			})}
			if c.PermissionType == kmsg.ACLPermissionTypeAllow {
				info.Grantee = c.Principal
				info.ResourceType, info.Resource = security.ResourceType(c.ResourceType).String(), c.ResourceName
				info.Prefixed = c.ResourcePatternType == kmsg.ACLResourcePatternTypePrefixed
			}
			done(resp.Results[i].ErrorCode, events.ACLCreated, info)
		}
	case *kmsg.DeleteACLsResponse:
		for _, result := range resp.Results {
			for _, m := range result.MatchingACLs {
				done(m.ErrorCode, events.ACLDeleted, events.AccessInfo{ACL: acl.Format(&acl.Entry{
					ResourceType: int8(m.ResourceType), ResourceName: m.ResourceName,
					PatternType: int8(m.ResourcePatternType), Principal: m.Principal, Host: m.Host,
					Operation: int8(m.Operation), PermissionType: int8(m.PermissionType),
				})})
			}
		}
	case *kmsg.AlterUserSCRAMCredentialsResponse:
		req, codes := r.Msg.(*kmsg.AlterUserSCRAMCredentialsRequest), map[string]int16{}
		for _, result := range resp.Results {
			codes[result.User] = result.ErrorCode
		}
		mechanisms := map[int8]string{1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
		for _, d := range req.Deletions {
			done(codes[d.Name], events.CredentialDeleted,
				events.AccessInfo{User: d.Name, Mechanism: mechanisms[d.Mechanism]})
		}
		for _, u := range req.Upsertions {
			done(codes[u.Name], events.CredentialSet,
				events.AccessInfo{User: u.Name, Mechanism: mechanisms[u.Mechanism]})
		}
	case *kmsg.AlterClientQuotasResponse:
		req, accepted := r.Msg.(*kmsg.AlterClientQuotasRequest), map[string]bool{}
		for _, entry := range resp.Entries {
			accepted[quotaEntityText(entry.Entity)] = entry.ErrorCode == 0 && !req.ValidateOnly
		}
		for _, entry := range req.Entries {
			entity := quotaEntityText(entry.Entity)
			for _, op := range entry.Ops {
				info := events.AccessInfo{Entity: entity, Quota: op.Key}
				if !op.Remove {
					info.Value = strconv.FormatFloat(op.Value, 'f', -1, 64)
				}
				if accepted[entity] {
					done(0, events.QuotaChanged, info)
				}
			}
		}
	case *kmsg.CreateDelegationTokenResponse:
		token(resp.ErrorCode, events.TokenCreated, events.TokenInfo{
			Token: resp.TokenID, Owner: resp.PrincipalType + ":" + resp.PrincipalName, Expiry: resp.ExpiryTimestamp,
		})
	case *kmsg.RenewDelegationTokenResponse:
		token(resp.ErrorCode, events.TokenRenewed, events.TokenInfo{Expiry: resp.ExpiryTimestamp})
	case *kmsg.ExpireDelegationTokenResponse:
		token(resp.ErrorCode, events.TokenExpired, events.TokenInfo{Expiry: resp.ExpiryTimestamp})
	}
}

// quotaEntityText formats an entity of a request or response, with its parts in a fixed order.
func quotaEntityText[Part kmsg.AlterClientQuotasRequestEntryEntity | kmsg.AlterClientQuotasResponseEntryEntity](
	entity []Part,
) string {
	var parts []string
	for _, part := range entity {
		p, name := kmsg.AlterClientQuotasRequestEntryEntity(part), "<default>"
		if p.Name != nil {
			name = *p.Name
		}
		parts = append(parts, p.Type+"="+name)
	}
	slices.Sort(parts)
	return strings.Join(parts, ",")
}

// recordClusterChanges records an event for each change that a request made to features, voters, registrations, groups
// or replica directories.
func recordClusterChanges(r *network.Request, resp kmsg.Response) {
	node := func(code int16, reason events.Reason, id int32) {
		if code == 0 {
			recordEvent(r, events.Entry{Reason: reason, Info: events.AdminInfo{Node: &id}})
		}
	}
	switch resp := resp.(type) {
	case *kmsg.UpdateFeaturesResponse:
		if req := r.Msg.(*kmsg.UpdateFeaturesRequest); resp.ErrorCode == 0 && !req.ValidateOnly {
			for _, u := range req.FeatureUpdates {
				recordEvent(r, events.Entry{
					Reason: events.FeatureUpdated,
					Info:   events.AdminInfo{Feature: u.Feature, Level: &u.MaxVersionLevel},
				})
			}
		}
	case *kmsg.AddRaftVoterResponse:
		node(resp.ErrorCode, events.VoterAdded, r.Msg.(*kmsg.AddRaftVoterRequest).VoterID)
	case *kmsg.RemoveRaftVoterResponse:
		node(resp.ErrorCode, events.VoterRemoved, r.Msg.(*kmsg.RemoveRaftVoterRequest).VoterID)
	case *kmsg.UnregisterBrokerResponse:
		node(resp.ErrorCode, events.NodeUnregistered, r.Msg.(*kmsg.UnregisterBrokerRequest).BrokerID)
	case *kmsg.UnregisterControllerResponse:
		node(resp.ErrorCode, events.NodeUnregistered, r.Msg.(*kmsg.UnregisterControllerRequest).ControllerID)
	case *kmsg.DeleteGroupsResponse:
		for _, g := range resp.Groups {
			if g.ErrorCode == 0 {
				recordEvent(r, events.Entry{Group: g.Group, Reason: events.GroupRemoved, Info: events.AdminInfo{}})
			}
		}
	case *kmsg.AlterReplicaLogDirsResponse:
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					recordEvent(r, events.Entry{
						Topic: t.Topic, Partition: &p.Partition, Reason: events.ReplicaMoveRequested,
						Info: events.AdminInfo{},
					})
				}
			}
		}
	}
}

// recordDeletedOffsets records an event for each topic of which a request has deleted committed offsets. The
// coordinator's own events lack the client, and are summarized above a rate.
func recordDeletedOffsets(r *network.Request, group string, topics []string) {
	for _, topic := range topics {
		recordEvent(r, events.Entry{
			Group: group, Topic: topic, Reason: events.GroupOffsetsDeleted, Info: events.AdminInfo{},
		})
	}
}

// recordDeletedRecords records an event if a request has deleted records of a partition. It may have done so despite an
// error, for example if only the wait for the followers failed.
func recordDeletedRecords(r *network.Request, result replica.DeletedRecords) {
	if !result.Advanced {
		return
	}
	info := events.AdminInfo{Requester: r.Principal.String()}
	if result.Err == nil {
		info.Below = &result.LowWatermark
	}
	recordEvent(r, events.Entry{
		Topic: result.Topic, Partition: &result.Partition, Reason: events.RecordsDeleted, Info: info,
	})
}
