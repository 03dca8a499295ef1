package api

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
)

// describeConfigs returns the settings of topics, groups, client metrics subscriptions and this broker. v1 adds sources
// and synonyms; v3 adds types and documentation.
func (a *brokerAPI) describeConfigs(
	r *network.Request, req *kmsg.DescribeConfigsRequest,
) *kmsg.DescribeConfigsResponse {
	return configView{a.image(), a.Config, nodeLoggers{a.ID, a.LogLevel}}.describe(r, req)
}

// describeConfigs serves DescribeConfigs from the controller's static settings and committed metadata.
func (a *ControllerAPI) describeConfigs(
	r *network.Request, req *kmsg.DescribeConfigsRequest,
) *kmsg.DescribeConfigsResponse {
	return configView{a.host.Committed(), a.node.Config, nodeLoggers{a.node.ID, a.node.LogLevel}}.describe(r, req)
}

// configView holds the configuration sources visible to one node.
type configView struct {
	image   *metadata.Image
	static  *config.Broker
	loggers nodeLoggers
}

func (v configView) describe(r *network.Request, req *kmsg.DescribeConfigsRequest) *kmsg.DescribeConfigsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
	for i := range req.Resources {
		requested := &req.Resources[i]
		out := kmsg.NewDescribeConfigsResponseResource()
		out.ResourceType, out.ResourceName = requested.ResourceType, requested.ResourceName
		out.Configs, out.ErrorMessage = []kmsg.DescribeConfigsResponseResourceConfig{}, new("")
		entries, err := v.entries(r, requested)
		if err != nil {
			out.ErrorCode = protocolError(err).Code
			if own := (*describedError)(nil); errors.As(err, &own) {
				out.ErrorMessage = &own.message
			}
		}
		for _, entry := range entries {
			if len(requested.ConfigNames) == 0 || slices.Contains(requested.ConfigNames, entry.Name) {
				out.Configs = append(out.Configs, describedConfig(entry, req))
			}
		}
		if !r.Reserve(&out) {
			return resp
		}
		resp.Resources = append(resp.Resources, out)
	}
	return resp
}

// describedError is a protocol error with a custom message.
type describedError struct {
	code    *kerr.Error
	message string
}

func (e *describedError) Error() string { return e.message }
func (e *describedError) Unwrap() error { return e.code }

func (v configView) entries(
	r *network.Request, requested *kmsg.DescribeConfigsRequestResource,
) ([]config.Entry, error) {
	stored := func(kind int8) map[string]string {
		return v.image.Config(metadata.ConfigResource{Type: kind, Name: requested.ResourceName})
	}
	switch requested.ResourceType {
	case kmsg.ConfigResourceTypeTopic:
		if !authorizeTopic(r, security.DescribeConfigs, requested.ResourceName) {
			return nil, kerr.TopicAuthorizationFailed
		}
		if wrong := kafka.ValidTopicName(requested.ResourceName); wrong != "" {
			return nil, describe(kerr.InvalidTopicException, "%s", wrong)
		}
		if _, ok := v.image.Topic(requested.ResourceName); !ok {
			return nil, kerr.UnknownTopicOrPartition
		}
		return lifecycle.Layers(v.image, v.static, v.loggers.id).DescribeTopic(stored(metadata.ResourceTopic)), nil
	case kmsg.ConfigResourceTypeGroupConfig:
		if !authorizeGroup(r, security.DescribeConfigs, requested.ResourceName) {
			return nil, kerr.GroupAuthorizationFailed
		}
		if requested.ResourceName == "" {
			return nil, describe(kerr.InvalidRequest, "Group name must not be empty")
		}
		return lifecycle.Layers(v.image, v.static, v.loggers.id).DescribeGroup(stored(metadata.ResourceGroup)), nil
	}
	if !authorizeCluster(r, security.DescribeConfigs) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	switch requested.ResourceType {
	case kmsg.ConfigResourceTypeBroker:
		if requested.ResourceName == "" {
			return config.DescribeClusterBroker(stored(metadata.ResourceBroker)), nil
		}
		id, err := strconv.ParseInt(requested.ResourceName, 10, 32)
		if err != nil {
			return nil, describe(kerr.InvalidRequest, "Broker id must be an integer, but it is: %s",
				requested.ResourceName)
		}
		if int32(id) != v.loggers.id {
			return nil, describe(kerr.InvalidRequest,
				"Unexpected broker id, expected %d or empty string, but received %s; ask that node", v.loggers.id,
				requested.ResourceName)
		}
		return v.brokerEntries(), nil
	case kmsg.ConfigResourceTypeBrokerLogger:
		return v.loggers.describe(requested.ResourceName)
	case kmsg.ConfigResourceTypeClientMetrics:
		if requested.ResourceName == "" {
			return nil, describe(kerr.InvalidRequest, "Client metrics subscription name must not be empty")
		}
		return config.DescribeClientMetrics(stored(metadata.ResourceClientMetrics)), nil
	}
	return nil, describe(kerr.InvalidRequest, "resource type %d has no configuration", requested.ResourceType)
}

// brokerEntries returns the settings of this node.
func (v configView) brokerEntries() []config.Entry {
	settings := lifecycle.Layers(v.image, v.static, v.loggers.id)
	entries := settings.DescribeBroker()
	for i := range entries {
		entry := &entries[i]
		if entry.Name != config.BalancerMode.Name() || entry.Source != config.Default {
			continue
		}
		// This default depends on the cluster: it is off in one that Apache Kafka has created.
		entry.Value = new(string(controller.ReadBalancerSettings(v.image, settings.EffectiveBroker()).Mode))
		entry.Synonyms = []config.Synonym{{Name: entry.Name, Value: entry.Value, Source: config.Default}}
	}
	return entries
}

func describe(err *kerr.Error, format string, args ...any) error {
	return &describedError{code: err, message: fmt.Sprintf(format, args...)}
}

func describedConfig(entry config.Entry, req *kmsg.DescribeConfigsRequest) kmsg.DescribeConfigsResponseResourceConfig {
	out := kmsg.NewDescribeConfigsResponseResourceConfig()
	out.Name, out.Value, out.ReadOnly, out.IsSensitive = entry.Name, entry.Value, entry.ReadOnly, entry.Sensitive
	out.Source, out.IsDefault = kmsg.ConfigSource(entry.Source), entry.Source == config.Default
	out.ConfigType = kmsg.ConfigType(entry.Type)
	if req.IncludeSynonyms {
		for _, s := range entry.Synonyms {
			synonym := kmsg.NewDescribeConfigsResponseResourceConfigConfigSynonym()
			synonym.Name, synonym.Value, synonym.Source = s.Name, s.Value, kmsg.ConfigSource(s.Source)
			out.ConfigSynonyms = append(out.ConfigSynonyms, synonym)
		}
	}
	if req.IncludeDocumentation {
		out.Documentation = &entry.Doc
	}
	return out
}
