package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// toolConnection holds the options with which Kafka's tools reach a cluster.
type toolConnection struct {
	flags     *pflag.FlagSet
	bootstrap string
}

func newToolConnection(e *command.Env, script string) *toolConnection {
	c := &toolConnection{flags: newToolFlags(script)}
	c.flags.StringVarP(&c.bootstrap, "bootstrap-server", "b", "", "")
	c.flags.StringVarP(&e.CommandConfig, "command-config", "c", "", "")
	return c
}

// alias makes an option also work under other names, which older releases of a tool have.
func (c *toolConnection) alias(names map[string]string) {
	c.flags.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		return pflag.NormalizedName(cmp.Or(names[name], name))
	})
}

var addressScheme = regexp.MustCompile(`[\w-]+://`)

// parseTool parses a tool's options and makes e connect as they say.
func parseTool(e *command.Env, c *toolConnection, args []string, replacement string) error {
	if err := parseToolFlags(c.flags, args, replacement); err != nil {
		return err
	}
	return useToolAddress(e, c, replacement)
}

// useToolAddress makes e connect to the brokers that a tool's parsed options name.
func useToolAddress(e *command.Env, c *toolConnection, replacement string) error {
	if c.bootstrap == "" {
		return command.Usagef("%s needs --bootstrap-server; see also `%s --help`", c.flags.Name(), replacement)
	}
	e.Bootstrap = config.SplitList(addressScheme.ReplaceAllString(c.bootstrap, "")) // Java ignores PLAINTEXT://
	for i, address := range e.Bootstrap {
		if strings.HasPrefix(address, ":") { // and takes a missing host for this one
			e.Bootstrap[i] = "localhost" + address
		}
	}
	return nil
}

// topicsArgs are the options of kafka-topics.sh.
type topicsArgs struct {
	topic                                     string
	partitions                                int32
	replicationFactor                         int16
	configs                                   []string
	ifExists, ifNotExists, excludeInternal    bool
	filter                                    topics.PartitionFilter
	create, list, describe, alter, deleteFlag bool
}

// compatTopics is kafka-topics.sh. Its standard output is that of Kafka's tool; its errors are Stele's.
func compatTopics(e *command.Env, cmd *cobra.Command, args []string) error {
	var a topicsArgs
	c := newToolConnection(e, "kafka-topics")
	for name, value := range map[string]*bool{
		"create": &a.create, "list": &a.list, "describe": &a.describe, "alter": &a.alter, "delete": &a.deleteFlag,
		"if-exists": &a.ifExists, "if-not-exists": &a.ifNotExists, "exclude-internal": &a.excludeInternal,
		"unavailable-partitions": &a.filter.Unavailable, "under-replicated-partitions": &a.filter.UnderReplicated,
		"under-min-isr-partitions": &a.filter.UnderMinISR, "at-min-isr-partitions": &a.filter.AtMinISR,
	} {
		c.flags.BoolVar(value, name, false, "")
	}
	c.flags.StringVar(&a.topic, "topic", "", "")
	c.flags.Int32Var(&a.partitions, "partitions", -1, "")
	c.flags.Int16Var(&a.replicationFactor, "replication-factor", -1, "")
	c.flags.StringArrayVar(&a.configs, "config", nil, "")
	if err := parseTool(e, c, args, "stele topic"); err != nil {
		return err
	}
	if err := a.check(); err != nil {
		return command.Usagef("kafka-topics: %w; see also `stele topic --help`", err)
	}
	if _, err := e.ClientSettings(true); err != nil { // reports a malformed address without waiting for it
		return err
	}
	awaitListener(cmd.Context(), e.Bootstrap)
	return e.WithClient(command.Invocation(cmd.Context(), c.flags), command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		if a.create {
			return compatCreateTopic(ctx, e, client, a)
		}
		names, err := a.matchingTopics(ctx, client)
		switch {
		case err != nil:
			return err
		case a.list:
			fmt.Fprintln(e.Out, strings.Join(names, "\n"))
			return nil
		case len(names) == 0 && a.topic != "" && !a.ifExists:
			return fmt.Errorf("topic '%s' does not exist", a.topic)
		case len(names) == 0:
			return nil
		case a.describe:
			return compatDescribeTopics(ctx, e, client, names, a.filter)
		case a.alter:
			return topics.AddPartitions(ctx, client, int(a.partitions), names...)
		}
		return compatDeleteTopics(ctx, client, names)
	})
}

func (a topicsArgs) check() error {
	actions := slices.DeleteFunc([]bool{a.create, a.list, a.describe, a.alter, a.deleteFlag},
		func(given bool) bool { return !given })
	switch {
	case len(actions) != 1:
		return errors.New("give exactly one of --list, --describe, --create, --alter and --delete")
	case a.topic == "" && !a.list && !a.describe:
		return errors.New("--topic is missing")
	case !a.create && (len(a.configs) > 0 || a.replicationFactor != -1):
		return errors.New("--config and --replication-factor work only with --create; use `stele topic alter`")
	case a.alter && a.partitions < 1:
		return errors.New("--alter needs a positive --partitions")
	}
	return nil
}

// brokerWait is how long Kafka's tools wait for a broker (default.api.timeout.ms).
const brokerWait = time.Minute

// awaitListener waits until one of the addresses accepts connections. Init containers rely on that to wait for their
// broker. If none does in time, the request that follows reports why.
func awaitListener(ctx context.Context, addresses []string) {
	ctx, cancel := context.WithTimeout(ctx, brokerWait)
	defer cancel()
	isListening := func(address string) bool {
		conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", address)
		if err == nil {
			conn.Close()
		}
		return err == nil
	}
	for range admin.Attempts(ctx, admin.NoTimeout) {
		if slices.ContainsFunc(addresses, isListening) {
			return
		}
	}
}

// matchingTopics returns the sorted topics that --topic selects. It is a regular expression in which commas separate
// alternatives.
func (a topicsArgs) matchingTopics(ctx context.Context, client *kgo.Client) ([]string, error) {
	alternatives := strings.NewReplacer(",", "|", " ", "").Replace(strings.Trim(a.topic, `"'`))
	pattern, err := regexp.Compile("^(?:" + cmp.Or(alternatives, ".*") + ")$")
	if err != nil {
		return nil, command.Usagef("--topic %s: %w", a.topic, err)
	}
	all, err := admin.ListTopics(ctx, client)
	if err != nil {
		return nil, admin.WrapError("list topics", err)
	}
	var names []string
	for _, topic := range all.Sorted() {
		hidden := topic.IsInternal && a.excludeInternal
		if !hidden && pattern.MatchString(topic.Topic) {
			names = append(names, topic.Topic)
		}
	}
	return names, nil
}

func compatCreateTopic(ctx context.Context, e *command.Env, client *kgo.Client, a topicsArgs) error {
	configs, err := command.ParseSettings(a.configs)
	if err != nil {
		return err
	}
	definition := topics.Definition{Partitions: a.partitions, ReplicationFactor: a.replicationFactor, Settings: configs}
	results, err := topics.Create(ctx, client, definition, a.topic)
	if err != nil {
		return err
	}
	result := results[a.topic]
	if a.ifNotExists && admin.IsTopicExists(result.Err) {
		return nil
	}
	if result.Err != nil {
		return admin.WrapError("create topic "+a.topic, result.Err, result.ErrMessage)
	}
	e.PrintLine("Created topic %s.", a.topic)
	return nil
}

func compatDeleteTopics(ctx context.Context, client *kgo.Client, topicNames []string) error {
	deletions, err := topics.Delete(ctx, client, topicNames...)
	for _, deletion := range deletions {
		err = cmp.Or(err, deletion.Err)
	}
	return err
}

func compatDescribeTopics(
	ctx context.Context, e *command.Env, client *kgo.Client, topicNames []string, filter topics.PartitionFilter,
) error {
	for _, topic := range topicNames {
		view, err := topics.Describe(ctx, client, topic)
		if err != nil {
			return err
		}
		if filter == (topics.PartitionFilter{}) {
			configs, err := nonDefaultConfigs(ctx, client, topic)
			if err != nil {
				return err
			}
			e.PrintLine("Topic: %s\tTopicId: %s\tPartitionCount: %d\tReplicationFactor: %d\tConfigs: %s", topic,
				view.TopicID, len(view.Partitions), len(view.Partitions[0].Replicas), strings.Join(configs, ","))
		}
		for _, p := range view.Partitions {
			leader := fmt.Sprint(p.Leader)
			if p.Leader < 0 {
				leader = "none"
			}
			if filter.Matches(&p, view.MinISR) {
				e.PrintLine("\tTopic: %s\tPartition: %d\tLeader: %s\tReplicas: %s\tIsr: %s\tElr: %s\tLastKnownElr: %s",
					topic, p.Partition, leader, humanize.IDs(p.Replicas), humanize.IDs(p.ISR), humanize.IDs(p.ELR),
					humanize.IDs(p.LastKnownELR))
			}
		}
	}
	return nil
}

// nonDefaultConfigs returns the settings of a topic that it or its brokers have set, as sorted NAME=VALUE.
func nonDefaultConfigs(ctx context.Context, client *kgo.Client, topic string) (configs []string, err error) {
	resources, err := kadm.NewClient(client).DescribeTopicConfigs(ctx, topic)
	if err != nil {
		return nil, admin.WrapError("describe topic "+topic, err)
	}
	for _, resource := range resources {
		for _, c := range resource.Configs {
			if c.Source != kmsg.ConfigSourceDefaultConfig {
				configs = append(configs, c.Key+"="+c.MaybeValue())
			}
		}
	}
	slices.Sort(configs)
	return configs, nil
}

// javaAPINames converts franz-go's names of APIs to Kafka's.
var javaAPINames = strings.NewReplacer("ACLs", "Acls", "SASL", "Sasl", "SCRAM", "Scram", "ID", "Id")

// compatAPIVersions is kafka-broker-api-versions.sh. It lists only the APIs that a broker supports.
func compatAPIVersions(e *command.Env, cmd *cobra.Command, args []string) error {
	c := newToolConnection(e, "kafka-broker-api-versions")
	if err := parseTool(e, c, args, "stele cluster describe"); err != nil {
		return err
	}
	client, d, err := e.Connect(c.flags)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), admin.RequestTimeout)
	defer cancel()
	brokers, err := kadm.NewClient(client).ListBrokers(ctx)
	if err != nil {
		return d.Explain(admin.WrapError("list the brokers", err))
	}
	for _, b := range brokers {
		rack := "null"
		if b.Rack != nil {
			rack = *b.Rack
		}
		fmt.Fprintf(e.Out, "%s:%d (id: %d rack: %s isFenced: false) -> %s\n", b.Host, b.Port, b.NodeID, rack,
			describeAPIVersions(ctx, client.Broker(int(b.NodeID))))
	}
	return nil
}

// describeAPIVersions returns a broker's APIs, or the error in their place. As in Kafka's tool, that is no failure: a
// health check inside a container often cannot reach the address that is advertised to the outside.
func describeAPIVersions(ctx context.Context, broker *kgo.Broker) string {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "stele", "1"
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return "ERROR: " + err.Error()
	}
	var apis []string
	for _, api := range resp.ApiKeys {
		request := kmsg.RequestForKey(api.ApiKey)
		if request == nil { // one of Stele's own APIs
			continue
		}
		versions := fmt.Sprint(api.MinVersion)
		if api.MaxVersion != api.MinVersion {
			versions += fmt.Sprint(" to ", api.MaxVersion)
		}
		apis = append(apis, fmt.Sprintf("\t%s(%d): %s [usable: %d]", javaAPINames.Replace(kmsg.NameForKey(api.ApiKey)),
			api.ApiKey, versions, min(api.MaxVersion, request.MaxVersion())))
	}
	return "(\n" + strings.Join(apis, ",\n") + "\n)"
}
