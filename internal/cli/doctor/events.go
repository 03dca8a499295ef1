package doctor

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// followInterval is the polling interval of --follow.
const followInterval = 500 * time.Millisecond

type eventsOptions struct {
	kinds                      []string
	topic, group               string
	partition, node            int32              // -1: any
	period                     nodehistory.Period // zero: any time
	last                       int
	warnings, internal, follow bool
}

// NewEventsCommand returns `stele events`.
func NewEventsCommand(e *command.Env) *cobra.Command {
	var o eventsOptions
	var period periodFlags
	kinds := command.NamesOf(events.Kinds())
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show cluster events with their cause, actor and impact",
		Long: `Show cluster events with their cause, actor and impact: elections, ISR changes, truncation,
retention, rebalances, out-of-range fetches, commits without an epoch, config and ACL changes,
denials and low disk space. Events are listed oldest first, in UTC; ! marks a warning.
--output json prints one event per line.

Events are read from the brokers' memory and from the topic ` + events.Topic + `, which is
created on first use. They remain readable with a full disk and without a controller. With
--since or --until, the changes that each broker keeps on its disk for a week are read too.`,
		Example: `  stele events --since 1h
  stele events --since 02:30 --until 03:30
  stele events --group billing --follow
  stele events --topic orders --partition 3 --kind election,truncation
  stele events --warnings --output json`,
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for _, kind := range o.kinds {
				if !slices.Contains(kinds, kind) {
					return command.Usagef("--kind %s: use %s", kind, strings.Join(kinds, ", "))
				}
			}
			switch {
			case o.partition >= 0 && o.topic == "":
				return command.Usagef("--partition %d: name its topic with --topic", o.partition)
			case o.last < 0:
				return command.Usagef("--last cannot be negative: write --last 20")
			case o.follow && period.until != "":
				return command.Usagef("--follow and --until cannot be combined")
			}
			var err error
			o.period, err = period.parse(time.Now())
			if err != nil {
				return err
			}
			client, d, err := e.Connect(cmd.Flags())
			if err != nil {
				return err
			}
			defer client.Close()
			err = listEvents(cmd.Context(), e, history.NewEventReader(client), o)
			return d.Explain(err)
		},
	}
	flags := cmd.Flags()
	flags.StringSliceVarP(&o.kinds, "kind", "k", nil, "only these kinds: "+strings.Join(kinds, ", "))
	flags.StringVarP(&o.topic, "topic", "t", "", "only events of this topic")
	flags.Int32VarP(&o.partition, "partition", "p", -1, "only events of this partition, and of its topic as a whole")
	flags.StringVarP(&o.group, "group", "g", "", "only events of this group")
	flags.Int32Var(&o.node, "node", -1, "only events that this node recorded")
	period.register(cmd)
	flags.IntVarP(&o.last, "last", "n", 100, "show at most this many of the newest events; 0 for all")
	flags.BoolVar(&o.warnings, "warnings", false, "only warnings: lost leaders, lost records and imminent loss")
	flags.BoolVar(&o.internal, "internal", false, "include routine events of topics whose names begin with __")
	flags.BoolVarP(&o.follow, "follow", "f", false, "keep printing new events")
	command.CompleteFlag(cmd, "kind", kinds...)
	return e.VerboseFlag(cmd)
}

func (o eventsOptions) excludes(e *events.Event) bool {
	return (len(o.kinds) > 0 && !slices.Contains(o.kinds, string(e.Kind))) ||
		(o.topic != "" && e.Topic != o.topic) ||
		(o.partition >= 0 && !history.Concerns(e, kafka.TopicPartition{Topic: o.topic, Partition: o.partition})) ||
		(o.group != "" && e.Group != o.group) ||
		(o.node >= 0 && e.Node != o.node) ||
		!o.period.Contains(e.Time) ||
		(o.warnings && !e.Warning) ||
		(o.topic == "" && !o.internal && !e.Warning && e.Kind != events.Denied && strings.HasPrefix(e.Topic, "__"))
}

func listEvents(ctx context.Context, e *command.Env, reader *history.EventReader, o eventsOptions) error {
	events, gaps, err := reader.Next(ctx)
	if err != nil {
		return err
	}
	if o.period != (nodehistory.Period{}) {
		var unknown []string
		events, unknown = reader.AddStoredChanges(ctx, events, o.period)
		gaps = append(gaps, unknown...)
	}
	events = slices.DeleteFunc(events, o.excludes)
	if e.Output != "json" && !e.Verbose {
		all := len(events)
		if events = mergePartitionEvents(events); len(events) < all {
			gaps = append(gaps, "the same event in many partitions is shown once; --verbose shows each")
		}
	}
	if o.last > 0 && len(events) > o.last {
		gaps = append(gaps, fmt.Sprintf("these are the last %d of %d events; --last 0 shows all", o.last, len(events)))
		events = events[len(events)-o.last:]
	}
	if len(events) == 0 && !o.follow {
		e.PrintLine("no such events")
	}
	var reported []string
	for {
		if err := showEvents(e, "", events); err != nil {
			return err
		}
		for _, gap := range gaps {
			if !slices.Contains(reported, gap) {
				fmt.Fprintln(e.Err, "stele: note:", gap)
			}
		}
		if reported = gaps; !o.follow {
			e.Incomplete(reader.Missing)
			return nil
		}
		if chans.Sleep(ctx, followInterval) {
			events, gaps = reader.NextAvailable(ctx) // tolerate broker restarts
			events = slices.DeleteFunc(events, o.excludes)
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// mergePartitionEvents replaces an event that a node recorded for more than a screenful of partitions within a minute
// with one that names them. Otherwise one broker that stops would push every other event out of --last.
func mergePartitionEvents(all []*events.Event) []*events.Event {
	type key struct {
		node                         int32
		kind                         events.Kind
		message, cause, actor, group string
		warning                      bool
	}
	var bursts [][]*events.Event
	latest := map[key]int{} // index in bursts
	for _, e := range all {
		// The cost of an event, such as lost records, must stay visible with its partition.
		if e.Partition < 0 || e.Cost != (events.Cost{}) {
			continue
		}
		k := key{e.Node, e.Kind, e.Message, e.Cause, e.Actor, e.Group, e.Warning}
		if at, known := latest[k]; !known || e.Time.Sub(bursts[at][0].Time) > time.Minute {
			latest[k] = len(bursts)
			bursts = append(bursts, nil)
		}
		bursts[latest[k]] = append(bursts[latest[k]], e)
	}
	replacements := map[*events.Event]*events.Event{} // nil for an event that is dropped
	for _, burst := range bursts {
		partitions := humanize.GroupBy(burst, func(e *events.Event) kafka.TopicPartition {
			return kafka.TopicPartition{Topic: e.Topic, Partition: e.Partition}
		})
		if len(partitions) <= command.Screenful {
			continue
		}
		var affected []command.PartitionFinding
		for _, e := range burst {
			affected = append(affected, command.PartitionFinding{Topic: e.Topic, Partition: e.Partition})
			replacements[e] = nil
		}
		merged := *burst[0]
		merged.Topic = fmt.Sprintf("%d partitions (%s)", len(partitions), command.PartitionNames(affected))
		merged.Partition, merged.Details, merged.Coalesced = -1, nil, 0
		replacements[burst[0]] = &merged
	}
	var result []*events.Event
	for _, e := range all {
		if replacement, replaced := replacements[e]; !replaced {
			result = append(result, e)
		} else if replacement != nil {
			result = append(result, replacement)
		}
	}
	return result
}

// showEvents prints one line per event, for streaming into grep or jq.
func showEvents(e *command.Env, indent string, events []*events.Event) (err error) {
	for _, event := range events {
		if e.Output == "json" {
			err = json.NewEncoder(e.Out).Encode(event)
		} else {
			_, err = fmt.Fprintln(e.Out, indent+eventLine(event))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func eventLine(e *events.Event) string {
	mark, text := " ", e.Message
	if e.Warning {
		mark = "!"
	}
	if e.Partition >= 0 {
		text = fmt.Sprintf("%s-%d: %s", e.Topic, e.Partition, text)
	} else if e.Topic != "" {
		text = e.Topic + ": " + text
	}
	if e.Group != "" {
		text = "group " + e.Group + ": " + text
	}
	if e.Coalesced > 0 {
		text += fmt.Sprintf(" (%s)", humanize.Plural(int(e.Coalesced), "time"))
	}
	if e.Cause != "" {
		text += "; cause: " + e.Cause
	}
	if e.Actor != fmt.Sprint("node ", e.Node) {
		text += "; by " + e.Actor
	}
	if e.Cost != (events.Cost{}) {
		text += "; cost: " + e.Cost.String()
	}
	var details []string
	for _, name := range slices.Sorted(maps.Keys(e.Details)) {
		details = append(details, name+"="+report.ReadableDetail(e, name))
	}
	if details != nil {
		text += " (" + strings.Join(details, " ") + ")"
	}
	return humanize.OneLine(fmt.Sprintf("%s node %d %s %-17s %s", humanize.Time(&e.Time), e.Node, mark, e.Kind, text))
}

// eventsShown limits the events printed below a table. JSON output has all of them.
const eventsShown = 20

// ShowRecentEvents prints the newest events and any gaps.
func ShowRecentEvents(e *command.Env, events []*events.Event, gaps []string) error {
	if len(events) > eventsShown {
		e.PrintLine("  the last %d of %d events (--output json has all):", eventsShown, len(events))
		events = events[len(events)-eventsShown:]
	} else if len(events) > 0 {
		e.PrintLine("  events:")
	}
	err := showEvents(e, "    ", events)
	for _, gap := range gaps {
		e.PrintLine("  note: %s", gap)
	}
	return err
}
