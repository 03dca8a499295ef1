// Package clients has `stele clients`, which shows what each client does, disconnects clients, and removes what they
// have left behind.
package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

const (
	// watchInterval is the time between two views of clients --watch, and watchWindow the default of --since for them.
	watchInterval = 2 * time.Second
	watchWindow   = 10 * time.Second
)

type clientsOptions struct {
	query                 activity.Query
	since                 time.Duration
	by, order             string
	limit                 int
	failing, phases, live bool
}

// NewCommand returns `stele clients`.
func NewCommand(e *command.Env) *cobra.Command {
	var o clientsOptions
	cmd := &cobra.Command{
		Use:   "clients",
		Short: "Show who uses the cluster, how much, how fast it serves them, and who is failing",
		Long: `Show who uses the cluster, how much, how fast it serves them, and who is failing. Clients with
errors come first, and then the busiest.

IN and OUT are record batches. LATENCY is the mean time of a request in the broker, without long
polls and throttling; --phases shows where it goes. CONNS has the open connections, and after a +
those that were opened in the period. THROTTLED sums the delays of all connections, so it can exceed
the period. ERRORS has those that brokers returned, and not the timeouts inside a client.

Brokers keep the last three hours in memory, in less detail for older times. When there are too many
clients, they keep the heaviest and the most failing, and sum the rest as (other). With ACLs, seeing
the clients of other users needs DESCRIBE on the cluster, and seeing a topic DESCRIBE on it.`,
		Example: `  stele clients
  stele clients --topic orders
  stele clients --failing --since 1h
  stele clients --by host --sort connections
  stele clients --client-id billing --by api --phases
  stele clients --watch`,
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.live && !cmd.Flags().Changed("since") {
				o.since = watchWindow
			}
			if err := o.complete(); err != nil {
				return err
			}
			client, d, err := e.Connect(cmd.Flags())
			if err != nil {
				return err
			}
			defer client.Close()
			describe := func() (clients.Activity, error) {
				ctx, cancel := context.WithTimeout(cmd.Context(), admin.RequestTimeout)
				defer cancel()
				return clients.DescribeActivity(ctx, client, o.query)
			}
			recorded, err := describe()
			if err != nil {
				return d.Explain(err)
			}
			if o.live {
				return watchClients(cmd.Context(), e, recorded, describe, o)
			}
			e.Incomplete(recorded.Missing...)
			return showClients(e, recorded, o)
		},
	}
	cmd.AddCommand(newClientsPurge(e))
	groupings, orders := command.NamesOf(clients.Groupings()), command.NamesOf(clients.UsageOrders())
	flags := cmd.Flags()
	flags.StringVarP(&o.query.Topic, "topic", "t", "", "only requests for this topic")
	flags.StringVar(&o.query.Principal, "user", "", "only clients of this user, such as ann or User:ann")
	flags.StringVar(&o.query.Host, "host", "", "only clients at this IP address")
	flags.StringVar(&o.query.ClientID, "client-id", "", "only clients with this client.id")
	flags.BoolVar(&o.failing, "failing", false, "only lines with errors")
	flags.DurationVar(&o.since, "since", time.Minute, "the period to sum up, at most 3h")
	flags.StringVar(&o.by, "by", string(clients.ByClient), "one line for each "+strings.Join(groupings, ", "))
	flags.StringVar(&o.order, "sort", string(clients.SortByTraffic), "sort by "+strings.Join(orders, ", "))
	flags.IntVarP(&o.limit, "limit", "n", 25, "show at most this many lines; 0 for all; JSON always has all")
	flags.BoolVar(&o.phases, "phases", false, "show the mean time of a request in each phase")
	flags.BoolVarP(&o.live, "watch", "w", false, "show the last 10 seconds, again every 2 seconds")
	command.CompleteFlag(cmd, "by", groupings...)
	command.CompleteFlag(cmd, "sort", orders...)
	cmd.AddCommand(newClientsDisconnect(e))
	return cmd
}

// complete checks the flags, and derives the query from them.
func (o *clientsOptions) complete() error {
	groupings, orders := command.NamesOf(clients.Groupings()), command.NamesOf(clients.UsageOrders())
	switch {
	case !slices.Contains(groupings, o.by):
		return command.Usagef("--by %s: use %s", o.by, strings.Join(groupings, ", "))
	case !slices.Contains(orders, o.order):
		return command.Usagef("--sort %s: use %s", o.order, strings.Join(orders, ", "))
	case o.since <= 0 || o.since > activity.History:
		return command.Usagef("--since %s: brokers keep the last 3h; write a period such as 5m", o.since)
	case o.limit < 0:
		return command.Usagef("--limit %d: write a number of lines, or 0 for all", o.limit)
	}
	o.query.WindowMs = o.since.Milliseconds()
	if o.query.Principal != "" && !strings.Contains(o.query.Principal, ":") {
		o.query.Principal = "User:" + o.query.Principal
	}
	return nil
}

// watchClients shows first, and then a new result every watchInterval until ctx ends.
func watchClients(
	ctx context.Context, e *command.Env, first clients.Activity, describe func() (clients.Activity, error),
	o clientsOptions,
) error {
	const clearScreen = "\x1b[H\x1b[2J"
	recorded, err := first, error(nil)
	for ctx.Err() == nil {
		switch {
		case e.Output == "json":
		case e.WritesToTerminal():
			command.ControlTerminal(e.Out, clearScreen)
		default:
			fmt.Fprintln(e.Out)
		}
		if err != nil {
			fmt.Fprintln(e.Err, "stele: note:", err) // a broker may be restarting, so the next attempt can succeed
		} else if err := showClients(e, recorded, o); err != nil {
			return err
		}
		for _, missing := range recorded.Missing {
			fmt.Fprintln(e.Err, "stele: note:", missing)
		}
		if chans.Sleep(ctx, watchInterval) {
			recorded, err = describe()
		}
	}
	return nil
}

func showClients(e *command.Env, recorded clients.Activity, o clientsOptions) error {
	usages := recorded.Summarize(clients.Grouping(o.by))
	clients.SortUsages(usages, clients.UsageOrder(o.order))
	if o.failing {
		usages = slices.DeleteFunc(usages, func(u *clients.Usage) bool { return u.Failed == 0 })
	}
	if e.Output == "json" {
		view := struct {
			WindowMs int64            `json:"windowMs"`
			By       string           `json:"by"`
			OwnOnly  bool             `json:"ownOnly,omitempty"`
			Usages   []*clients.Usage `json:"usages"`
		}{recorded.Window().Milliseconds(), o.by, recorded.OwnOnly(), usages}
		if o.live {
			return json.NewEncoder(e.Out).Encode(view) // one line each, for jq
		}
		return e.JSON(view)
	}

	e.PrintLine("%s", clientsVerdict(recorded))
	if recorded.OwnOnly() {
		e.PrintLine("Only the clients of your own user are shown. The others need DESCRIBE on the cluster.")
	}
	for _, note := range append(recorded.Habits(), recorded.Settings()...) {
		e.PrintLine("note: %s", note)
	}
	if len(usages) == 0 {
		return nil
	}
	shown := usages
	if o.limit > 0 {
		shown = usages[:min(len(usages), o.limit)]
	}
	e.PrintLine("")
	if err := e.Show(nil, usageTable(shown, clients.Grouping(o.by), o.phases)); err != nil {
		return err
	}
	if more := len(usages) - len(shown); more > 0 {
		e.PrintLine("and %d more; --limit 0 shows all", more)
	}
	return nil
}

// clientsVerdict sums up all clients that the query has selected.
func clientsVerdict(recorded clients.Activity) string {
	period := "the last " + humanize.Duration(max(recorded.Window(), time.Second))
	subject := "the cluster"
	if recorded.Query.Topic != "" {
		subject = "topic " + recorded.Query.Topic
	}
	clients := recorded.Summarize(clients.ByClient)
	if len(clients) == 0 {
		return fmt.Sprintf("No such client has used %s in %s.", subject, period)
	}
	var in, out float64
	named, failing, throttled, atLeast := len(clients), 0, 0, ""
	for _, c := range clients {
		in, out = in+c.BytesInPerSecond, out+c.BytesOutPerSecond
		if c.Failed > 0 {
			failing++
		}
		if c.ClientID == activity.Other {
			named, atLeast = named-1, "at least " // these may be further rows of the clients that are named
		}
		if c.Time[activity.Throttle] > 0 {
			throttled++
		}
	}
	errors := "The brokers returned no errors."
	if failing > 0 {
		errors = fmt.Sprintf("%d had errors.", failing)
	}
	if throttled > 0 {
		errors += fmt.Sprintf(" %d %s throttled.", throttled, humanize.Agree(throttled, "was", "were"))
	}
	return fmt.Sprintf("In %s, %s%s used %s, writing %s/s and reading %s/s. %s", period, atLeast,
		humanize.Plural(named, "client"), subject, humanize.Bytes(int64(in)), humanize.Bytes(int64(out)), errors)
}

// usageColumn is a column of the table of clients.
type usageColumn struct {
	header string
	cell   func(*clients.Usage) string
}

func usageTable(usages []*clients.Usage, by clients.Grouping, phases bool) command.Table {
	columns := append(nameColumns(by), usageColumn{"REQ/S", func(u *clients.Usage) string { return perSecond(u.RequestsPerSecond) }})
	if phases {
		columns = append(columns, phaseColumns()...)
	} else {
		columns = append(columns, trafficColumns(by)...)
	}
	var t command.Table
	for _, column := range columns {
		t.Header = append(t.Header, column.header)
	}
	for _, u := range usages {
		var cells []any
		for _, column := range columns {
			cells = append(cells, humanize.Text(column.cell(u)))
		}
		t.Add(cells...)
	}
	return t
}

func nameColumns(by clients.Grouping) []usageColumn {
	user := usageColumn{"USER", func(u *clients.Usage) string { return shortened(strings.TrimPrefix(u.Principal, "User:")) }}
	host := usageColumn{"HOST", func(u *clients.Usage) string { return u.Host }}
	return map[clients.Grouping][]usageColumn{
		clients.ByClient: {{"CLIENT ID", func(u *clients.Usage) string { return shortened(u.ClientID) }}, user, host},
		clients.ByUser:   {user},
		clients.ByHost:   {host},
		clients.ByTopic:  {{"TOPIC", func(u *clients.Usage) string { return u.Topic }}},
		clients.ByAPI:    {{"API", func(u *clients.Usage) string { return u.API }}},
		clients.ByBroker: {{"BROKER", func(u *clients.Usage) string { return u.Broker }}},
	}[by]
}

func trafficColumns(by clients.Grouping) []usageColumn {
	columns := []usageColumn{
		{"IN/S", func(u *clients.Usage) string { return bytesOrNone(int64(u.BytesInPerSecond)) }},
		{"OUT/S", func(u *clients.Usage) string { return bytesOrNone(int64(u.BytesOutPerSecond)) }},
		{"BATCH", func(u *clients.Usage) string { return humanize.Bytes(u.MeanBatch()) }},
		{"LATENCY", func(u *clients.Usage) string { return humanize.Latency(u.MeanLatency()) }},
		{"THROTTLED", func(u *clients.Usage) string { return humanize.Latency(u.Time[activity.Throttle]) }},
	}
	if by != clients.ByTopic && by != clients.ByAPI {
		columns = append(columns, usageColumn{"CONNS", func(u *clients.Usage) string {
			return strings.TrimSuffix(fmt.Sprintf("%d +%d", u.Connections, u.Connects), " +0")
		}})
	}
	if by == clients.ByClient {
		columns = append(columns,
			usageColumn{"SOFTWARE", func(u *clients.Usage) string { return firstOf(u.Software) }},
			usageColumn{"TOPICS", func(u *clients.Usage) string { return firstOf(u.Topics) }})
	}
	return append(columns, usageColumn{"ERRORS", func(u *clients.Usage) string {
		var errors []string
		for _, e := range u.Errors {
			errors = append(errors, fmt.Sprintf("%d %s", e.Requests, e.Error))
		}
		return firstOf(errors)
	}})
}

func phaseColumns() (columns []usageColumn) {
	for phase := range activity.NumPhases {
		columns = append(columns, usageColumn{strings.ToUpper(phase.String()), func(u *clients.Usage) string {
			return humanize.Latency(u.Time[phase] / time.Duration(max(u.Requests, 1)))
		}})
	}
	return append(columns, usageColumn{"SLOWEST", func(u *clients.Usage) string {
		return humanize.Latency(time.Duration(u.SlowestMicros) * time.Microsecond)
	}})
}

// perSecond formats a rate with a decimal only if it is small.
func perSecond(rate float64) string {
	switch {
	case rate == 0:
		return ""
	case rate < 0.05:
		return "<0.1"
	case rate < 10:
		return fmt.Sprintf("%.1f", rate)
	}
	return fmt.Sprintf("%.0f", rate)
}

func bytesOrNone(n int64) string {
	if n == 0 {
		return ""
	}
	return humanize.Bytes(n)
}

// firstOf returns the first name, and counts the others.
func firstOf(names []string) string {
	switch len(names) {
	case 0:
		return ""
	case 1:
		return shortened(names[0])
	}
	return fmt.Sprintf("%s +%d", shortened(names[0]), len(names)-1)
}

// shortened removes the middle of a long name, so that one client cannot widen the whole table. Generated client ids
// differ at their end.
func shortened(name string) string {
	const kept = 24
	runes := []rune(name)
	if len(runes) <= 2*kept+3 {
		return name
	}
	return string(runes[:kept]) + "..." + string(runes[len(runes)-kept:])
}
