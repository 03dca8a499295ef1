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

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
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
	if t.isOneBroker() && !errors.As(err, &protocol) && strings.Contains(err.Error(), "unknown broker") {
		// The Metadata response omits a broker that is down, so the client cannot tell it from one that never existed.
		return fmt.Errorf("%s: the broker is down or does not exist, and it must be running for this command; "+
			"`stele cluster describe` lists the brokers and their states", what)
	}
	return admin.WrapTopicError(what, t.Topic, err, message...)
}

// resource returns the target as the protocol names it.
func (t *ConfigTarget) resource() (kind kmsg.ConfigResourceType, name string) {
	switch {
	case t.Topic != "":
		return kmsg.ConfigResourceTypeTopic, t.Topic
	case t.Group != "":
		return kmsg.ConfigResourceTypeGroupConfig, t.Group
	case t.AllBrokers:
		return kmsg.ConfigResourceTypeBroker, ""
	}
	return kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(t.Broker))
}

func (t *ConfigTarget) isOneBroker() bool { return t.Topic == "" && t.Group == "" && !t.AllBrokers }

// send calls request with the way to a broker that can serve the target, and waits for a failover.
func (t *ConfigTarget) send(ctx context.Context, client *kgo.Client, request func(to kmsg.Requestor) error) error {
	// Only a broker itself has its own settings, so no failover would help. The client finds that broker.
	if t.isOneBroker() {
		return request(client)
	}
	return admin.Retry(ctx, client, func() error { return request(admin.ViaBootstrap(client)) })
}

// DescribeConfigs returns the target's settings, sorted by name.
func DescribeConfigs(ctx context.Context, client *kgo.Client, target ConfigTarget) ([]kadm.Config, error) {
	var resource kadm.ResourceConfig
	kind, name := target.resource()
	err := target.send(ctx, client, func(to kmsg.Requestor) (err error) {
		resource, err = admin.RequestConfigs(ctx, to, kind, name)
		return err
	})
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

// awaitConfigs waits briefly until the brokers show the changes.
func awaitConfigs(ctx context.Context, client *kgo.Client, target ConfigTarget, changes []kadm.AlterConfig) {
	kind, name := target.resource()
	admin.AwaitApplied(ctx, client, func(ctx context.Context, id int32, broker kmsg.Requestor) (bool, error) {
		if target.isOneBroker() && id != target.Broker {
			return false, errNotTheTarget
		}
		resource, err := admin.RequestConfigs(ctx, broker, kind, name)
		// A broker that lags may not know a new topic yet.
		if admin.IsUnknownTopic(err) {
			return false, nil
		}
		return showsChanges(resource.Configs, changes), err
	})
}

var errNotTheTarget = errors.New("the settings are those of another broker")

// showsChanges reports whether a description of settings has every change.
func showsChanges(settings []kadm.Config, changes []kadm.AlterConfig) bool {
	shown := map[string]kadm.Config{}
	for _, entry := range settings {
		shown[entry.Key] = entry
	}
	dynamicSources := []kmsg.ConfigSource{
		kmsg.ConfigSourceDynamicTopicConfig, kmsg.ConfigSourceGroupConfig, kmsg.ConfigSourceDynamicBrokerConfig,
		kmsg.ConfigSourceDynamicDefaultBrokerConfig,
	}
	isPending := func(change kadm.AlterConfig) bool {
		entry := shown[change.Name]
		isSet := slices.Contains(dynamicSources, entry.Source)
		if change.Op != kadm.SetConfig {
			return isSet
		}
		hasValue := entry.Sensitive || config.SameValue(entry.MaybeValue(), admin.StringOrEmpty(change.Value))
		return !isSet || !hasValue
	}
	return !slices.ContainsFunc(changes, isPending)
}

// AlterConfigs applies incremental changes (KIP-339) and waits briefly until they are visible. With dryRun it only
// validates them.
func AlterConfigs(
	ctx context.Context, client *kgo.Client, target ConfigTarget, changes []kadm.AlterConfig, dryRun bool,
) error {
	kind, name := target.resource()
	var message string
	err := target.send(ctx, client, func(to kmsg.Requestor) (err error) {
		message, err = alterResource(ctx, to, kind, name, changes, dryRun)
		return err
	})
	if err != nil {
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
	message, err := admin.RetryQuery(ctx, client, func() (string, error) {
		return alterResource(ctx, client, kmsg.ConfigResourceType(kind), name, changes, false)
	})
	what := fmt.Sprintf("set %v on %s", slices.Sorted(maps.Keys(values)), cmp.Or(name, "the cluster"))
	return admin.WrapError(what, err, message)
}

// alterResource changes the settings of a resource of any type. message is the broker's explanation of an error.
func alterResource(
	ctx context.Context, to kmsg.Requestor, kind kmsg.ConfigResourceType, name string, changes []kadm.AlterConfig,
	dryRun bool,
) (message string, err error) {
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: name}
	for _, c := range changes {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: c.Name, Op: kmsg.IncrementalAlterConfigOp(c.Op), Value: c.Value,
		})
	}
	req := &kmsg.IncrementalAlterConfigsRequest{ValidateOnly: dryRun}
	req.Resources = append(req.Resources, resource)
	resp, err := req.RequestWith(ctx, to)
	if err != nil || len(resp.Resources) == 0 {
		return "", err
	}
	result := resp.Resources[0]
	return admin.StringOrEmpty(result.ErrorMessage), kerr.ErrorForCode(result.ErrorCode)
}
