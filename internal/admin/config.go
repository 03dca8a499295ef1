package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ConfigTarget selects a config resource: Topic or Group if one is set, else the cluster-wide default if AllBrokers is
// set, else Broker.
type ConfigTarget struct {
	Topic      string
	Group      string
	Broker     int32
	AllBrokers bool
}

// String names the target for messages.
func (t *ConfigTarget) String() string {
	switch {
	case t.Topic != "":
		return "topic " + t.Topic
	case t.Group != "":
		return "group " + t.Group
	case t.AllBrokers:
		return "all brokers"
	}
	return "broker " + strconv.Itoa(int(t.Broker))
}

// Command returns the command line that lists the target's settings.
func (t *ConfigTarget) Command() string {
	switch {
	case t.Topic != "":
		return "stele config get --topic " + t.Topic
	case t.Group != "":
		return "stele config get --group " + t.Group
	case t.AllBrokers:
		return "stele config get --all-brokers"
	}
	return "stele config get --broker " + strconv.Itoa(int(t.Broker))
}

// wrapError is WrapError with a clearer message for an unknown broker ID.
func (t *ConfigTarget) wrapError(what string, err error) error {
	what += " the configuration of " + t.String()
	var protocol *kerr.Error
	if t.Topic == "" && !t.AllBrokers && !errors.As(err, &protocol) && strings.Contains(err.Error(), "unknown broker") {
		// The Metadata response omits a broker that is down, so the client cannot tell it from one that never existed.
		return fmt.Errorf("%s: the broker is down or does not exist, and it must be running for this command; "+
			"`stele cluster describe` lists the brokers and their states", what)
	}
	return WrapError(what, err)
}

func (t *ConfigTarget) brokers() []int32 {
	if t.AllBrokers {
		return nil
	}
	return []int32{t.Broker}
}

// DescribeConfigs returns the target's settings, sorted by name.
func DescribeConfigs(ctx context.Context, client *kgo.Client, target ConfigTarget) ([]kadm.Config, error) {
	var resources kadm.ResourceConfigs
	var err error
	switch {
	case target.Topic != "":
		resources, err = describeOnBootstrap(ctx, client, kmsg.ConfigResourceTypeTopic, target.Topic)
	case target.Group != "":
		resources, err = describeOnBootstrap(ctx, client, kmsg.ConfigResourceTypeGroupConfig, target.Group)
	default:
		resources, err = kadm.NewClient(client).DescribeBrokerConfigs(ctx, target.brokers()...)
	}
	if err != nil {
		return nil, target.wrapError("show", err)
	}
	var entries []kadm.Config
	for _, resource := range resources {
		if resource.Err != nil {
			return nil, WrapError("show the configuration of "+target.String(), resource.Err, resource.ErrMessage)
		}
		entries = append(entries, resource.Configs...)
	}
	slices.SortFunc(entries, func(a, b kadm.Config) int { return strings.Compare(a.Key, b.Key) })
	return entries, nil
}

// CheckRemovals returns an error if a name is not a setting of the target, because brokers silently accept such a
// deletion. The cluster-wide default is not checked: DescribeConfigs lists only the values that are set.
func CheckRemovals(ctx context.Context, client *kgo.Client, target ConfigTarget, names []string) error {
	if len(names) == 0 || target.AllBrokers {
		return nil
	}
	entries, err := DescribeConfigs(ctx, client, target)
	if err != nil {
		return err
	}
	for _, name := range names {
		if !slices.ContainsFunc(entries, func(c kadm.Config) bool { return c.Key == name }) {
			return fmt.Errorf("change the configuration of %s: no setting is called %s; `%s --all` lists them",
				target.String(), name, target.Command())
		}
	}
	return nil
}

// awaitConfigs waits up to QueryTimeout until a broker reports the changes, so that the caller can read its own
// write.
func awaitConfigs(ctx context.Context, client *kgo.Client, target ConfigTarget, changes []kadm.AlterConfig) {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	for {
		entries, err := DescribeConfigs(ctx, client, target)
		shown := map[string]kadm.Config{}
		for _, entry := range entries {
			shown[entry.Key] = entry
		}
		pending := slices.ContainsFunc(changes, func(c kadm.AlterConfig) bool {
			entry, ok := shown[c.Name]
			dynamic := ok && (entry.Source == kmsg.ConfigSourceDynamicTopicConfig ||
				entry.Source == kmsg.ConfigSourceGroupConfig ||
				entry.Source == kmsg.ConfigSourceDynamicBrokerConfig ||
				entry.Source == kmsg.ConfigSourceDynamicDefaultBrokerConfig)
			return dynamic != (c.Op == kadm.SetConfig) || (dynamic && !entry.Sensitive && entry.MaybeValue() != *c.Value)
		})
		if err == nil && !pending {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// AlterConfigs applies incremental changes (KIP-339) and waits briefly until they are visible. With dryRun it only
// validates them.
func AlterConfigs(
	ctx context.Context, client *kgo.Client, target ConfigTarget, changes []kadm.AlterConfig, dryRun bool,
) error {
	var results kadm.AlterConfigsResponses
	var err error
	switch adm := kadm.NewClient(client); {
	case target.Group != "":
		results, err = alterGroupConfigs(ctx, client, target.Group, changes, dryRun)
	case target.Topic != "" && dryRun:
		results, err = adm.ValidateAlterTopicConfigs(ctx, changes, target.Topic)
	case target.Topic != "":
		results, err = adm.AlterTopicConfigs(ctx, changes, target.Topic)
	case dryRun:
		results, err = adm.ValidateAlterBrokerConfigs(ctx, changes, target.brokers()...)
	default:
		results, err = adm.AlterBrokerConfigs(ctx, changes, target.brokers()...)
	}
	what := "change the configuration of " + target.String()
	if err != nil {
		return target.wrapError("change", err)
	}
	for _, result := range results {
		if result.Err != nil {
			return WrapError(what, result.Err, result.ErrMessage)
		}
	}
	if !dryRun {
		awaitConfigs(ctx, client, target, changes)
	}
	return nil
}

// describeOnBootstrap queries the same broker each time, so that a change that awaitConfigs has seen stays visible.
func describeOnBootstrap(
	ctx context.Context, client *kgo.Client, kind kmsg.ConfigResourceType, name string,
) (kadm.ResourceConfigs, error) {
	resp, err := bootstrapServers{client}.Request(ctx, &kmsg.DescribeConfigsRequest{
		Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: name}},
	})
	if err != nil {
		return nil, err
	}
	var resources kadm.ResourceConfigs
	for _, r := range resp.(*kmsg.DescribeConfigsResponse).Resources {
		resource := kadm.ResourceConfig{Err: kerr.ErrorForCode(r.ErrorCode), ErrMessage: StringOrEmpty(r.ErrorMessage)}
		for _, c := range r.Configs {
			resource.Configs = append(resource.Configs,
				kadm.Config{Key: c.Name, Value: c.Value, Sensitive: c.IsSensitive, Source: c.Source})
		}
		resources = append(resources, resource)
	}
	return resources, nil
}

// alterGroupConfigs is the counterpart of kadm's methods for topics.
func alterGroupConfigs(
	ctx context.Context, client *kgo.Client, group string, changes []kadm.AlterConfig, dryRun bool,
) (results kadm.AlterConfigsResponses, err error) {
	resource := kmsg.IncrementalAlterConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
	}
	for _, c := range changes {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: c.Name, Op: kmsg.IncrementalAlterConfigOp(c.Op), Value: c.Value,
		})
	}
	resp, err := bootstrapServers{client}.Request(ctx, &kmsg.IncrementalAlterConfigsRequest{
		Resources: []kmsg.IncrementalAlterConfigsRequestResource{resource}, ValidateOnly: dryRun,
	})
	if err != nil {
		return nil, err
	}
	for _, r := range resp.(*kmsg.IncrementalAlterConfigsResponse).Resources {
		results = append(results,
			kadm.AlterConfigsResponse{Err: kerr.ErrorForCode(r.ErrorCode), ErrMessage: StringOrEmpty(r.ErrorMessage)})
	}
	return results, nil
}

// SetResourceConfig sets dynamic settings of a resource. The name of the cluster-wide broker settings is "".
func SetResourceConfig(ctx context.Context, client *kgo.Client, kind int8, name string, values map[string]string) error {
	resource := kmsg.NewIncrementalAlterConfigsRequestResource()
	resource.ResourceType, resource.ResourceName = kmsg.ConfigResourceType(kind), name
	for key, value := range values {
		resource.Configs = append(resource.Configs,
			kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Value: &value})
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = append(req.Resources, resource)
	what := fmt.Sprintf("set %v on %s", slices.Sorted(maps.Keys(values)), cmp.Or(name, "the cluster"))
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return WrapError(what, err)
	}
	for _, result := range resp.Resources {
		if err := kerr.ErrorForCode(result.ErrorCode); err != nil {
			return WrapError(what, err, StringOrEmpty(result.ErrorMessage))
		}
	}
	return nil
}

// ParseOr returns the number in the value of a setting, or otherwise if it has none.
func ParseOr(text string, otherwise int64) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return otherwise
	}
	return n
}
