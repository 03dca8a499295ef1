package cli

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/explain"
	"github.com/stelelog/stele/internal/base/humanize"
)

func newGroupExplain(e *env) *cobra.Command {
	var watch, verbose bool
	var interval, since time.Duration
	cmd := &cobra.Command{
		Use:   "explain GROUP",
		Short: "Diagnose a consumer group per partition and suggest actions",
		Long: `Diagnose a consumer group per partition and suggest actions. The report shows whether each
committed offset is in range and passes leader epoch validation, where the log diverged, the
lag in records and time, when retention will delete unconsumed records, the assigned member,
and any transaction that blocks read_committed consumers. For a share group it shows which
records keep being redelivered, and which member holds them.

Causes and past offset resets come from the brokers' events (see stele events). Everything
else also works against Apache Kafka.`,
		Example: `  stele group explain billing
  stele group explain billing --output json
  stele group explain billing --watch --interval 10s`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if interval <= 0 {
				return usagef("--interval %v: expected a positive duration", interval)
			}
			return e.explainGroup(cmd, args[0], watch, verbose, interval, since)
		},
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "repeat the report, adding produce and consume rates")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also list the events behind the diagnosis")
	cmd.Flags().DurationVar(&interval, "interval", 5*time.Second, "time between reports with --watch")
	cmd.Flags().DurationVar(&since, "since", 24*time.Hour, "how far back to show events")
	return cmd
}

func (e *env) explainGroup(
	cmd *cobra.Command, group string, watch, verbose bool, interval, since time.Duration,
) error {
	client, d, err := e.connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := d.CancelWhenUnreachable(cmd.Context())
	defer cancel()
	explainer := explain.New(client, group, since)
	for again := false; ; again = true {
		now, err := explainer.Explain(ctx)
		if cmd.Context().Err() != nil && again {
			return nil
		}
		if err != nil {
			return d.Explain(err)
		}
		if err := e.showExplanation(now, again, verbose); err != nil {
			return err
		}
		if !watch {
			e.incomplete(now.Missing...)
			return nil
		}
		select {
		case <-cmd.Context().Done():
			return nil
		case <-time.After(interval):
		}
	}
}

// showExplanation prints one report. again separates it from the previous one.
func (e *env) showExplanation(x explain.Explanation, again, verbose bool) error {
	if e.output == "json" {
		return e.json(x)
	}
	if again {
		e.printLine("")
	}
	e.printLine("%s  %s  protocol %s  coordinator %d  %s  %s", x.Group, humanize.Text(x.State), humanize.Text(x.Protocol),
		x.Coordinator, humanize.Plural(len(x.Members), "member"), humanize.Time(&x.At))
	e.printLine("  %s", x.Verdict)
	for _, p := range x.Partitions {
		if p.Finding == explain.FindingFine {
			continue
		}
		e.printLine("  %s-%d: %s", p.Topic, p.Partition, p.Verdict)
		if p.LogStartTime != nil {
			e.printLine("    the log has records from %s to %s", humanize.Time(p.LogStartTime),
				humanize.Time(p.LogEndTime))
		}
		if p.Advice != "" {
			e.printLine("    -> %s", p.Advice)
		}
	}
	if len(x.Remarks) > 0 {
		e.printLine("  what happened:")
	}
	for _, r := range x.Remarks {
		e.printLine("    %s %s\n      -> %s", humanize.Time(&r.Time), r.What, r.Advice)
	}
	t := table{
		header: []string{
			"  TOPIC", "PARTITION", offsetHeader(x.Protocol), "EPOCH", "LOG", "LAG", "LAG TIME", "RETENTION IN",
			"MEMBER", "FINDING",
		},
	}
	for _, p := range x.Partitions {
		log, lagTime, left := "-", "-", "-"
		if p.HighWatermark >= 0 {
			log = fmt.Sprintf("[%d, %d)", p.LogStart, p.HighWatermark)
		}
		if p.LagTime != nil && p.Lag > 0 {
			lagTime = humanize.Duration(time.Duration(*p.LagTime))
		}
		if p.UntilRetention != nil {
			left = humanize.Duration(time.Duration(*p.UntilRetention))
		}
		lag := humanize.Number(p.Lag)
		if p.StableLag >= 0 && p.StableLag != p.Lag {
			lag += fmt.Sprintf(" (%d stable)", p.StableLag)
		}
		t.add("  "+p.Topic, p.Partition, humanize.Number(p.CommittedOffset), humanize.Number(int64(p.CommittedEpoch)),
			log, lag, lagTime, left, humanize.Text(p.MemberID), p.Finding)
	}
	if len(x.Partitions) > 0 {
		if err := e.show(nil, t); err != nil {
			return err
		}
	}
	if !verbose {
		x.Events = nil
	}
	return e.showRecentEvents(x.Events, x.Gaps)
}
