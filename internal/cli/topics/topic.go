// Package topics has `stele topic`, and the commands for the settings and the deleted records of topics: `stele config`
// and `stele discarded`.
package topics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewCommand returns `stele topic`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "topic",
		Short: "Create, list, describe, alter, trim, delete and undelete topics, show their producers",
		Example: `  stele topic create orders --partitions 3
  stele topic list
  stele topic describe orders`,
	}
	cmd.AddCommand(newTopicCreate(e), newTopicList(e), newTopicDescribe(e), newTopicAlter(e), newTopicDelete(e),
		newTopicTrim(e), newTopicUndelete(e), newTopicPurge(e), newTopicProducers(e))
	return cmd
}

func newTopicCreate(e *command.Env) *cobra.Command {
	var partitions int32
	var factor int16
	var settings []string
	var ifAbsent bool
	cmd := &cobra.Command{
		Use:   "create TOPIC...",
		Short: "Create topics",
		Example: `  stele topic create orders
  stele topic create orders --partitions 12 --config retention.ms=30d
  stele topic create orders --if-not-exists --config cleanup.policy=compact,delete`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, topicNames []string) error {
			configs, err := command.ParseSettings(settings)
			if err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				definition := topics.Definition{Partitions: partitions, ReplicationFactor: factor, Settings: configs}
				results, err := topics.Create(ctx, client, definition, topicNames...)
				if err != nil {
					return err
				}
				return created(e, results, topicNames, ifAbsent)
			})
		},
	}
	cmd.Flags().Int32VarP(&partitions, "partitions", "p", -1, "number of partitions (-1: the broker's num.partitions)")
	cmd.Flags().Int16VarP(&factor, "replication-factor", "r", -1,
		"replicas per partition (-1: the broker's default.replication.factor)")
	cmd.Flags().StringArrayVarP(&settings, "config", "c", nil, "topic configuration name=value; may be repeated")
	cmd.Flags().BoolVar(&ifAbsent, "if-not-exists", false, "succeed if the topic already exists")
	return cmd
}

type createdTopic struct {
	Topic             string `json:"topic"`
	TopicID           string `json:"topicId,omitempty"`
	Partitions        int32  `json:"partitions"`
	ReplicationFactor int16  `json:"replicationFactor"`
	Existed           bool   `json:"existed"`
}

func created(e *command.Env, results kadm.CreateTopicResponses, topicNames []string, ifAbsent bool) error {
	var made []createdTopic
	var errs []error
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "REPLICATION", "ID"}}
	for _, topic := range topicNames {
		result, ok := results[topic]
		switch {
		case !ok:
			errs = append(errs, admin.WrapError("create topic "+topic, errors.New("the response omits the topic")))
		case result.Err != nil && ifAbsent && admin.IsTopicExists(result.Err):
			made = append(made, createdTopic{Topic: topic, Partitions: -1, ReplicationFactor: -1, Existed: true})
			t.Add(topic, "exists", "-", "-")
		case result.Err != nil:
			errs = append(errs, admin.WrapError("create topic "+topic, result.Err, result.ErrMessage))
		default:
			made = append(made, createdTopic{
				Topic: topic, TopicID: topics.TopicIDText(result.ID), Partitions: result.NumPartitions,
				ReplicationFactor: result.ReplicationFactor,
			})
			if id := topics.TopicIDText(result.ID); result.NumPartitions < 0 { // hidden without DESCRIBE_CONFIGS
				t.Add(topic, "-", "-", id)
			} else {
				t.Add(topic, result.NumPartitions, result.ReplicationFactor, id)
			}
		}
	}
	if len(made) > 0 {
		if err := e.Show(made, t); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}

func newTopicList(e *command.Env) *cobra.Command {
	var internal, deleted bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List topics with their size and last write",
		Long: `List topics with their size and last write.

SIZE counts one replica of each partition, without the remote tier, and needs DESCRIBE on the
cluster. LAST WRITE is the newest timestamp of a record, which producers normally set. A topic
with an unavailable partition is listed without these two.`,
		Example: "  stele topic list\n  stele topic list --internal --output json\n  stele topic list --deleted",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if deleted {
				return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) error {
					return listDeletedTopics(ctx, e, client)
				})
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				topics, err := admin.ListTopics(ctx, client)
				if err != nil {
					return admin.WrapError("list topics", err)
				}
				if !internal {
					topics.FilterInternal()
				}
				// ctx ends when one broker is unreachable, which must not cost the sizes that the others report.
				return listTopics(cmd.Context(), e, client, topics)
			})
		},
	}
	cmd.Flags().BoolVar(&internal, "internal", false, "show internal topics too")
	cmd.Flags().BoolVar(&deleted, "deleted", false, "show the deleted topics that can be undeleted instead")
	return cmd
}

func listTopics(ctx context.Context, e *command.Env, client *kgo.Client, details kadm.TopicDetails) error {
	var partitions []admin.PartitionState
	details.EachPartition(func(p kadm.PartitionDetail) {
		at := kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}
		partitions = append(partitions, admin.PartitionState{TopicPartition: at, Leader: p.Leader})
	})
	usages := topics.Usages(ctx, client, partitions)
	type row struct {
		Topic             string `json:"topic"`
		Partitions        int    `json:"partitions"`
		ReplicationFactor int    `json:"replicationFactor"`
		Internal          bool   `json:"internal"`
		topics.TopicUsage
	}
	rows := []row{}
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "REPLICATION", "SIZE", "LAST WRITE"}}
	for _, topic := range details.Sorted() {
		r := row{topic.Topic, len(topic.Partitions), topic.Partitions.NumReplicas(), topic.IsInternal, usages[topic.Topic]}
		rows = append(rows, r)
		t.Add(r.Topic, r.Partitions, r.ReplicationFactor, humanize.Bytes(r.Size), r.LastWriteText())
	}
	// The list of topics is complete, and scripts rely on it while a broker is down. So this is no failure.
	if n := command.Count(rows, func(r row) bool { return r.Unavailable }); n > 0 {
		fmt.Fprintf(e.Err, "note: partitions of %s did not respond; `stele topic describe` shows their state\n",
			humanize.Plural(n, "topic"))
	}
	return e.Show(rows, t)
}

func newTopicDescribe(e *command.Env) *cobra.Command {
	var filter topics.PartitionFilter
	var overridesOnly, excludeInternal bool
	cmd := &cobra.Command{
		Use:   "describe [TOPIC...]",
		Short: "Show partitions, leaders, epochs, offsets and durability",
		Long: `Show partitions, leaders, epochs, offsets and durability, of the named topics or of all. The
filters are those of kafka-topics.sh; a partition is shown if it matches any of them. ELR lists the
eligible leader replicas: they have left the ISR, but have every committed record.

Many partitions are summarized: those with the same problem are grouped, and healthy ones are
counted. --verbose and --output json list all.`,
		Example: `  stele topic describe orders
  stele topic describe orders --verbose
  stele topic describe --under-replicated-partitions
  stele topic describe orders --output json`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, topicNames []string) error {
			return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) (err error) {
				if len(topicNames) == 0 {
					if topicNames, err = topics.Filter(ctx, client, filter); err != nil {
						return err
					}
				}
				views, waits := []topics.Topic{}, topics.RetentionWaits(ctx, client)
				for _, topic := range topicNames {
					view, err := topics.Describe(ctx, client, topic)
					if err != nil {
						return err
					}
					view.RetentionWaits = waits[topic]
					view.Partitions = slices.DeleteFunc(view.Partitions, func(p topics.Partition) bool {
						return !filter.Matches(&p, view.MinISR)
					})
					if len(view.Partitions) > 0 && (!overridesOnly || len(view.Configs) > 0) &&
						(!excludeInternal || !view.Internal) {
						e.Incomplete(view.Missing...)
						views = append(views, view)
					}
				}
				return showTopics(e, views, filter != topics.PartitionFilter{})
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&filter.Unavailable, "unavailable-partitions", false, "only partitions without a leader")
	flags.BoolVar(&filter.UnderReplicated, "under-replicated-partitions", false, "only partitions with an incomplete ISR")
	flags.BoolVar(&filter.UnderMinISR, "under-min-isr-partitions", false, "only partitions below min.insync.replicas")
	flags.BoolVar(&filter.AtMinISR, "at-min-isr-partitions", false, "only partitions exactly at min.insync.replicas")
	flags.BoolVar(&overridesOnly, "topics-with-overrides", false, "only topics with settings of their own")
	flags.BoolVar(&excludeInternal, "exclude-internal", false, "omit internal topics")
	return e.VerboseFlag(cmd)
}

// internalTopicContent describes the state that is lost with each internal topic.
var internalTopicContent = map[string]string{
	kafka.GroupTopic:        "the committed offsets of every group",
	kafka.TransactionTopic:  "the state of every transaction",
	kafka.ShareTopic:        "the delivery state of every share group",
	"__remote_log_metadata": "the index of all tiered segments",
	kafka.EventTopic:        "the cluster's event history",
}

const forceInternalUsage = "confirm a change that can destroy the state in an internal topic"

// confirmInternalChange requires --force to add partitions to an internal topic, which maps its keys to partitions that
// lack their state, or to change its cleanup.policy, which lets retention delete that state.
func confirmInternalChange(topic string, grow bool, changes []kadm.AlterConfig, force bool) error {
	policy := slices.ContainsFunc(changes, func(c kadm.AlterConfig) bool { return c.Name == "cleanup.policy" })
	if content, internal := internalTopicContent[topic]; internal && (grow || policy) && !force {
		return command.Usagef("%s is an internal topic: "+
			"changing its partition count or cleanup.policy can destroy %s; pass --force to confirm", topic, content)
	}
	return nil
}

func parseChanges(settings, removals []string) ([]kadm.AlterConfig, error) {
	configs, err := command.ParseSettings(settings)
	if err != nil {
		return nil, err
	}
	var changes []kadm.AlterConfig
	for _, name := range slices.Sorted(maps.Keys(configs)) {
		changes = append(changes, kadm.AlterConfig{Op: kadm.SetConfig, Name: name, Value: configs[name]})
	}
	for _, name := range removals {
		if _, both := configs[name]; both {
			return nil, command.Usagef("%s is both set and removed", name)
		}
		changes = append(changes, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: name})
	}
	return changes, nil
}
