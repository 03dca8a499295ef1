// Package apply reads the state of a cluster, and validates and makes the changes that package desired has planned.
//
// It keeps no state between runs. After any error, the caller can read the cluster and plan again. Start reading at
// Executor.
package apply

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

// Read returns the state of a cluster. It needs DESCRIBE and DESCRIBE_CONFIGS on the cluster and on the topics.
func Read(ctx context.Context, client *kgo.Client) (*desired.Cluster, error) {
	cluster := &desired.Cluster{Topics: map[string]desired.Topic{}, Quotas: map[string]desired.Quota{}}
	type reader func(context.Context, *kgo.Client, *desired.Cluster) error
	for _, read := range []reader{readID, readTopics, readSettings, readApplications, readUsers, readACLs, readQuotas, readStandbyLink} {
		limited, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
		err := read(limited, client, cluster)
		cancel()
		if err != nil {
			return nil, err
		}
	}
	return cluster, nil
}

func readID(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	described, err := admin.RequestCluster(ctx, client)
	if err != nil {
		return admin.WrapError("describe the cluster", err)
	}
	cluster.ID = described.ClusterID
	return nil
}

func readTopics(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	states, err := admin.ListTopicStates(ctx, client)
	if err != nil {
		return err
	}
	for _, state := range states {
		if state.Internal || kafka.OwnedByCluster(state.Name) || len(state.Partitions) == 0 {
			continue
		}
		first := state.Partitions[0]
		cluster.Topics[state.Name] = desired.Topic{
			Name: state.Name, Partitions: len(state.Partitions), Replicas: len(first.Replicas) - len(first.Adding),
		}
	}
	const topicsPerRequest = 500
	for names := range slices.Chunk(slices.Sorted(maps.Keys(cluster.Topics)), topicsPerRequest) {
		resources, err := kadm.NewClient(client).DescribeTopicConfigs(ctx, names...)
		if err != nil {
			return admin.WrapError("read the settings of the topics", err)
		}
		for _, resource := range resources {
			if resource.Err != nil {
				return admin.WrapError("read the settings of topic "+resource.Name, resource.Err, resource.ErrMessage)
			}
			topic := cluster.Topics[resource.Name]
			topic.Settings = settingsFrom(resource.Configs, kmsg.ConfigSourceDynamicTopicConfig)
			cluster.Topics[resource.Name] = topic
		}
	}
	return nil
}

func readSettings(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	configs, err := topics.DescribeConfigs(ctx, client, topics.ConfigTarget{AllBrokers: true})
	cluster.Settings = settingsFrom(configs, kmsg.ConfigSourceDynamicDefaultBrokerConfig)
	maps.DeleteFunc(cluster.Settings, func(setting, _ string) bool {
		_, storesApplication := config.ApplicationOf(setting)
		return storesApplication
	})
	return err
}

// readApplications asks every broker, because any of them may get the request that stores an application. One that does not
// know applications would reject that request.
func readApplications(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	responses, err := admin.CallBrokers(ctx, client, "list the applications of", call.Applications, call.None{})
	if err != nil || slices.ContainsFunc(responses.Missing, applications.IsUnsupported) {
		return err
	}
	if err := responses.AllFailed(); err != nil {
		return err
	}
	declared := responses.Values[0]
	for _, other := range responses.Values[1:] {
		// If a broker that lags behind were believed, the plan could omit a change that is needed.
		if !reflect.DeepEqual(other.Applications, declared.Applications) {
			return admin.Unavailable("the brokers do not agree on the applications yet")
		}
	}
	cluster.StoresApplications, cluster.Applications, cluster.Receivers = true, declared.Applications, declared.Receivers
	return nil
}

func settingsFrom(configs []kadm.Config, source kmsg.ConfigSource) desired.Settings {
	settings := desired.Settings{}
	for _, c := range configs {
		if c.Source == source && !c.Sensitive {
			settings[c.Key] = c.MaybeValue()
		}
	}
	return settings
}

func readUsers(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	users, err := access.ListUsers(ctx, client)
	if err != nil {
		return err
	}
	delete(users, kafka.LinkUser)
	cluster.Users = slices.Sorted(maps.Keys(users))
	return nil
}

func readACLs(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	entries, err := access.ListACLs(ctx, client, access.AllACLs)
	if access.IsSecurityDisabled(err) {
		return nil
	}
	if err != nil {
		return err
	}
	cluster.EnforcesACLs = true
	ofLink := access.LinkACLs()
	for _, e := range entries {
		if slices.ContainsFunc(ofLink, func(own acl.Entry) bool { return own.MirrorACL() == e.MirrorACL() }) {
			continue // no file declares these
		}
		cluster.ACLs = append(cluster.ACLs, desired.ACL{
			Principal: e.Principal, Host: e.Host, Type: security.ResourceType(e.ResourceType),
			Pattern:   desired.Pattern{Name: e.ResourceName, IsPrefix: e.PatternType == metadata.ACLPrefixed},
			Operation: security.Operation(e.Operation), Deny: e.PermissionType == metadata.ACLDeny,
		})
	}
	policy, _, err := access.ACLPolicy(ctx, client) // an unknown policy has no super users, as Cluster expects
	if err != nil {
		return err
	}
	cluster.AllowsWithoutACL = policy.AllowIfNoACL
	for principal := range policy.SuperUsers {
		cluster.SuperUsers = append(cluster.SuperUsers, principal.String())
	}
	return nil
}

func entryOf(a desired.ACL) acl.Entry {
	entry := acl.Entry{
		Principal: a.Principal, Host: a.Host, ResourceType: int8(a.Type), ResourceName: a.Pattern.Name,
		PatternType: metadata.ACLLiteral, Operation: int8(a.Operation), PermissionType: metadata.ACLAllow,
	}
	if a.Pattern.IsPrefix {
		entry.PatternType = metadata.ACLPrefixed
	}
	if a.Deny {
		entry.PermissionType = metadata.ACLDeny
	}
	return entry
}

func readQuotas(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	described, err := access.ListQuotas(ctx, client, false, nil)
	if err != nil {
		return err
	}
	for _, found := range described {
		quota := desired.Quota{Entity: map[string]string{}, Limits: desired.Settings{}}
		for _, part := range found.Entity {
			quota.Entity[part.Type] = admin.StringOrEmpty(part.Name)
		}
		for _, limit := range found.Values {
			quota.Limits[limit.Key] = strconv.FormatFloat(limit.Value, 'f', -1, 64)
		}
		cluster.Quotas[quota.Name()] = quota
	}
	return nil
}

func readStandbyLink(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) error {
	if !cluster.StoresApplications {
		return nil // such brokers have no standby links either
	}
	mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{})
	cluster.StandbyLink = mirrors.StandbyLink()
	for _, t := range mirrors.Topics {
		// A standby keeps its copy of a topic that the primary has deleted, in case that was a mistake. No file declares that copy.
		if t.Kept() && t.Link == cluster.StandbyLink {
			delete(cluster.Topics, t.Topic)
		}
	}
	return err
}
