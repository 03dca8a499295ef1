package topics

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

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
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
func (t *ConfigTarget) wrapError(what string, err error, message ...string) error {
	what += " the configuration of " + t.String()
	var protocol *kerr.Error
	if t.Topic == "" && !t.AllBrokers && !errors.As(err, &protocol) && strings.Contains(err.Error(), "unknown broker") {
		// The Metadata response omits a broker that is down, so the client cannot tell it from one that never existed.
		return fmt.Errorf("%s: the broker is down or does not exist, and it must be running for this command; "+
			"`stele cluster describe` lists the brokers and their states", what)
	}
	return admin.WrapTopicError(what, t.Topic, err, message...)
}

func (t *ConfigTarget) brokers() []int32 {
	if t.AllBrokers {
		return nil
	}
	return []int32{t.Broker}
}

// DescribeConfigs returns the target's settings, sorted by name.
func DescribeConfigs(ctx context.Context, client *kgo.Client, target ConfigTarget) ([]kadm.Config, error) {
	var resource kadm.ResourceConfig
	var err error
	// The bootstrap server is the same broker each time, so a change that awaitConfigs has seen stays visible.
	switch {
	case target.Topic != "":
		resource, err = admin.RequestConfigs(ctx, admin.ViaBootstrap(client), kmsg.ConfigResourceTypeTopic, target.Topic)
	case target.Group != "":
		resource, err = admin.RequestConfigs(ctx, admin.ViaBootstrap(client), kmsg.ConfigResourceTypeGroupConfig, target.Group)
	default:
		var resources kadm.ResourceConfigs
		resources, err = kadm.NewClient(client).DescribeBrokerConfigs(ctx, target.brokers()...)
		if err == nil && len(resources) > 0 {
			resource, err = resources[0], resources[0].Err
		}
	}
	if err != nil {
		return nil, target.wrapError("show", err, resource.ErrMessage)
	}
	slices.SortFunc(resource.Configs, func(a, b kadm.Config) int { return strings.Compare(a.Key, b.Key) })
	return resource.Configs, nil
}

// CleanupPolicies returns the items of a topic's cleanup.policy, such as "compact". It needs DESCRIBE_CONFIGS on the topic.
func CleanupPolicies(ctx context.Context, client *kgo.Client, topic string) ([]string, error) {
	settings, err := DescribeConfigs(ctx, client, ConfigTarget{Topic: topic})
	for _, setting := range settings {
		if setting.Key == "cleanup.policy" {
			return config.SplitList(setting.MaybeValue()), nil
		}
	}
	return nil, err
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
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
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
		if !chans.Sleep(ctx, 10*time.Millisecond) {
			return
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
		results, err = alterResource(ctx, admin.ViaBootstrap(client), kmsg.ConfigResourceTypeGroupConfig,
			target.Group, changes, dryRun)
	case target.Topic != "" && dryRun:
		results, err = adm.ValidateAlterTopicConfigs(ctx, changes, target.Topic)
	case target.Topic != "":
		results, err = adm.AlterTopicConfigs(ctx, changes, target.Topic)
	case dryRun:
		results, err = adm.ValidateAlterBrokerConfigs(ctx, changes, target.brokers()...)
	default:
		results, err = adm.AlterBrokerConfigs(ctx, changes, target.brokers()...)
	}
	if message, err := firstAlterFailure(results, err); err != nil {
		return target.wrapError("change", err, message)
	}
	if !dryRun {
		awaitConfigs(ctx, client, target, changes)
	}
	return nil
}

// SetResourceConfig sets dynamic settings of a resource. The name of the cluster-wide broker settings is "".
func SetResourceConfig(ctx context.Context, client *kgo.Client, kind int8, name string, values map[string]string) error {
	var changes []kadm.AlterConfig
	for key, value := range values {
		changes = append(changes, kadm.AlterConfig{Op: kadm.SetConfig, Name: key, Value: &value})
	}
	results, err := alterResource(ctx, client, kmsg.ConfigResourceType(kind), name, changes, false)
	message, err := firstAlterFailure(results, err)
	what := fmt.Sprintf("set %v on %s", slices.Sorted(maps.Keys(values)), cmp.Or(name, "the cluster"))
	return admin.WrapError(what, err, message)
}

// alterResource changes the settings of a resource of any type. kadm can change only those of topics and brokers.
func alterResource(
	ctx context.Context, to kmsg.Requestor, kind kmsg.ConfigResourceType, name string, changes []kadm.AlterConfig,
	dryRun bool,
) (results kadm.AlterConfigsResponses, err error) {
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: name}
	for _, c := range changes {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: c.Name, Op: kmsg.IncrementalAlterConfigOp(c.Op), Value: c.Value,
		})
	}
	req := &kmsg.IncrementalAlterConfigsRequest{ValidateOnly: dryRun}
	req.Resources = append(req.Resources, resource)
	resp, err := req.RequestWith(ctx, to)
	if err != nil {
		return nil, err
	}
	for _, r := range resp.Resources {
		results = append(results,
			kadm.AlterConfigsResponse{Err: kerr.ErrorForCode(r.ErrorCode), ErrMessage: admin.StringOrEmpty(r.ErrorMessage)})
	}
	return results, nil
}

// firstAlterFailure returns the error of a request that changes one resource, with the broker's message if it has one.
func firstAlterFailure(results kadm.AlterConfigsResponses, requestErr error) (message string, err error) {
	if requestErr != nil || len(results) == 0 {
		return "", requestErr
	}
	return results[0].ErrMessage, results[0].Err
}
