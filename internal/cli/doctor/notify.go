package doctor

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/term"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// NewNotifyCommand returns `stele notify`.
func NewNotifyCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "notify",
		Short: "Choose where the cluster reports its problems: mail, Slack, Alertmanager or a webhook",
		Long: `The cluster runs doctor every 20 seconds. For each problem that lasts, it sends one message with
the evidence and the fix, and another message when the problem has ended.

With ACLs, list needs DESCRIBE on the cluster. The other commands also need ALTER_CONFIGS on it.`,
		Example: "  stele notify add slack\n  stele notify list\n  stele notify test",
	}
	cmd.AddCommand(newNotifyAdd(e), newNotifyList(e), newNotifyTest(e), newNotifyRemove(e))
	return cmd
}

// withReceiverArgument makes the first argument of a command the name of a receiver.
func withReceiverArgument(cmd *cobra.Command) *cobra.Command {
	cmd.ValidArgsFunction = cobra.FixedCompletions(notify.Kinds(), cobra.ShellCompDirectiveNoFileComp)
	cmd.PreRunE = func(_ *cobra.Command, args []string) error {
		if len(args) > 0 && !config.IsReceiver(args[0]) {
			return command.Usagef("%q is no kind of receiver: use one of %s; for several of one kind, put a name in lower case "+
				"and a dot before it, as in payments.slack", args[0], strings.Join(notify.Kinds(), ", "))
		}
		return nil
	}
	return cmd
}

// watchedCluster is a connection to a cluster, and the state of its notifications.
type watchedCluster struct {
	*admin.Direct
	client *kgo.Client
	status extension.WatchStatus
}

func withWatchedCluster(e *command.Env, cmd *cobra.Command, f func(context.Context, watchedCluster) error) error {
	// A broker takes up to notify.Timeout to find out that a receiver does not respond.
	limits := command.Limits{Total: 2 * admin.RequestTimeout, Request: notify.Timeout + admin.QueryTimeout}
	return e.WithClient(cmd, limits, func(ctx context.Context, client *kgo.Client) error {
		direct, status, err := admin.ConnectToWatched(ctx, client)
		if err != nil {
			return err
		}
		defer direct.Close()
		return f(ctx, watchedCluster{direct, client, status})
	})
}

func (c watchedCluster) has(receiver string) bool {
	return slices.ContainsFunc(c.status.Receivers, func(r extension.ReceiverStatus) bool { return r.Name == receiver })
}

// setReceiver stores the URL and the filter of a receiver for all brokers.
func (c watchedCluster) setReceiver(ctx context.Context, receiver notify.Receiver) error {
	var criticalOnly []string
	for _, other := range c.status.Receivers {
		if other.CriticalOnly && other.Name != receiver.Name {
			criticalOnly = append(criticalOnly, other.Name)
		}
	}
	if receiver.CriticalOnly {
		criticalOnly = append(criticalOnly, receiver.Name)
	}
	changes := []kadm.AlterConfig{
		{Op: kadm.SetConfig, Name: config.ReceiverSetting(receiver.Name), Value: &receiver.URL},
		{Op: kadm.SetConfig, Name: config.NotifyCriticalOnly.Name(), Value: new(strings.Join(criticalOnly, ","))},
	}
	return topics.AlterConfigs(ctx, c.client, topics.ConfigTarget{AllBrokers: true}, changes, false)
}

func newNotifyAdd(e *command.Env) *cobra.Command {
	var receiver notify.Receiver
	cmd := withReceiverArgument(&cobra.Command{
		Use:   "add RECEIVER [URL]",
		Short: "Send a test message to a receiver, and add or replace the receiver if that works",
		Long: `Send a test message to a receiver, and add or replace the receiver if that works.

  RECEIVER      URL
  mail          smtp://USER:PASSWORD@HOST:587?from=ADDRESS&to=ADDRESS,ADDRESS  (or smtps://)
  slack         the URL of an incoming webhook
  alertmanager  the base URL of Prometheus Alertmanager
  webhook       any URL that accepts JSON
  heartbeat     a URL that raises an alarm when it is no longer requested

For several receivers of one kind, put a name in front, as in payments.slack. An application with
"notify: payments" in cluster.yaml sends its messages only to the receivers with that name.

The URL is a secret, which the cluster never shows again. Other users of this machine can see
command lines, so leave the URL out to enter it at a prompt or on standard input.`,
		Example: `  stele notify add slack
  stele notify add payments.slack
  stele notify add mail --critical-only < mail-url.txt
  stele notify add alertmanager http://alertmanager:9093`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			receiver.Name = args[0]
			receiver.URL, err = readReceiverURL(cmd.Context(), e, args[1:])
			if err != nil {
				return err
			}
			if err := checkReceiver(receiver); err != nil {
				return err
			}
			return withWatchedCluster(e, cmd, func(ctx context.Context, c watchedCluster) error {
				return addReceiver(ctx, e, c, receiver)
			})
		},
	})
	cmd.Flags().BoolVar(&receiver.CriticalOnly, "critical-only", false, "send no warnings to this receiver")
	return cmd
}

func readReceiverURL(ctx context.Context, e *command.Env, given []string) (string, error) {
	if len(given) > 0 {
		return given[0], nil
	}
	if f, ok := e.In.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		url, err := e.PromptPassword(ctx, f, "URL (not shown): ")
		return strings.TrimSpace(url), err
	}
	lines := bufio.NewScanner(e.In)
	lines.Scan()
	return strings.TrimSpace(lines.Text()), lines.Err()
}

func checkReceiver(receiver notify.Receiver) error {
	switch {
	case receiver.URL == "":
		return command.Usagef("the URL is empty: give it as an argument, at the prompt or on standard input")
	case receiver.Kind() == notify.Heartbeat && receiver.CriticalOnly:
		return command.Usagef("--critical-only does not apply to the heartbeat, which reports no problems")
	case receiver.Kind() == notify.Mail:
		if _, err := config.ParseMailURL(receiver.URL); err != nil {
			return command.Usagef("the URL for mail is invalid: %w", err)
		}
	default:
		if setting, _ := config.LookupBroker(config.ReceiverSetting(receiver.Name)); setting.Validate(receiver.URL) != nil {
			return command.Usagef("the URL is invalid: it must start with http:// or https://; in a password, write %s",
				"%23 for #, %25 for %, %2F for / and %3F for ?")
		}
	}
	return nil
}

func addReceiver(ctx context.Context, e *command.Env, c watchedCluster, receiver notify.Receiver) error {
	if c.status.IntervalMs == 0 {
		return admin.ErrNotWatching
	}
	results, err := c.TestNotification(ctx, c.status.Watcher, extension.NotificationTest{Receiver: receiver.Name, URL: receiver.URL})
	if err != nil {
		return err
	}
	if err := firstFailedTest(results); err != nil {
		return fmt.Errorf("nothing was changed, because %w", err)
	}
	if err := c.setReceiver(ctx, receiver); err != nil {
		return err
	}
	if e.Output == "json" {
		return e.JSON(results)
	}
	e.PrintLine("The receiver %s has accepted a test message, and now gets %s.", receiver.Name,
		admin.WhatReceiverGets(receiver.Name, receiver.CriticalOnly))
	if c.has(receiver.Name) {
		e.PrintLine("Its earlier URL was replaced.")
	}
	return nil
}

func firstFailedTest(results []extension.NotificationResult) error {
	for _, r := range results {
		if r.Error != "" {
			return fmt.Errorf("the test message from broker %d to the receiver %s failed: %s; check the URL, and that "+
				"the brokers can reach it", r.Broker, r.Receiver, r.Error)
		}
	}
	return nil
}

func newNotifyList(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the receivers, and whether messages reach them",
		Example: "  stele notify list\n  stele notify list --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withWatchedCluster(e, cmd, func(_ context.Context, c watchedCluster) error {
				return showReceivers(e, c.status)
			})
		},
	}
}

func showReceivers(e *command.Env, status extension.WatchStatus) error {
	if e.Output == "json" {
		return e.JSON(status)
	}
	receivers := command.Table{Header: []string{"RECEIVER", "GETS", "LAST SUCCESS", "FAILURE"}}
	for _, r := range status.Receivers {
		var lastSuccess *time.Time
		if !r.LastSuccess.IsZero() {
			lastSuccess = &r.LastSuccess
		}
		receivers.Add(r.Name, admin.WhatReceiverGets(r.Name, r.CriticalOnly), humanize.Time(lastSuccess),
			humanize.Text(r.Error))
	}
	verdict, _ := admin.NotificationVerdict(status)
	e.PrintSentence(verdict)
	if !status.CheckedAt.IsZero() {
		e.PrintLine("Broker %d last checked the cluster at %s: %s.", status.Watcher, humanize.Time(&status.CheckedAt),
			humanize.Plural(len(status.Incidents)+status.Hidden, "open incident"))
	}
	if len(status.Receivers) == 0 {
		return nil
	}
	e.PrintLine("")
	return e.Show(nil, receivers)
}

func newNotifyTest(e *command.Env) *cobra.Command {
	var fromAll bool
	cmd := withReceiverArgument(&cobra.Command{
		Use:   "test [RECEIVER]",
		Short: "Make the cluster send a test message to one receiver, or to all",
		Long: `Make the cluster send a test message to one receiver, or to all. The exit status is 1 unless every
message was accepted. Any broker may have to send the next notification, so use --all-brokers once
to find a firewall that stops only some of them.`,
		Example: "  stele notify test\n  stele notify test mail --all-brokers",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return withWatchedCluster(e, cmd, func(ctx context.Context, c watchedCluster) error {
				return testReceivers(ctx, e, c, extension.NotificationTest{Receiver: strings.Join(args, "")}, fromAll)
			})
		},
	})
	cmd.Flags().BoolVar(&fromAll, "all-brokers", false, "send a message from each broker")
	return cmd
}

func testReceivers(
	ctx context.Context, e *command.Env, c watchedCluster, test extension.NotificationTest, fromAll bool,
) (err error) {
	if c.status.IntervalMs == 0 {
		return admin.ErrNotWatching
	}
	var results []extension.NotificationResult
	if fromAll {
		results, err = c.TestNotificationFromAll(ctx, test)
	} else {
		results, err = c.TestNotification(ctx, c.status.Watcher, test)
	}
	if err != nil {
		return err
	}
	if len(results) == 0 {
		return errors.New("no message was sent, because there is no such receiver; `stele notify add` adds one")
	}
	rows := command.Table{Header: []string{"RECEIVER", "BROKER", "RESULT"}}
	accepted := 0
	for _, r := range results {
		if r.Error == "" {
			accepted++
		}
		rows.Add(r.Receiver, r.Broker, cmp.Or(r.Error, "accepted"))
	}
	if e.Output != "json" {
		e.PrintLine("The receivers have accepted %d of %s.", accepted, humanize.Plural(len(results), "test message"))
	}
	err = errors.Join(e.Show(results, rows), firstFailedTest(results))
	for _, b := range c.Brokers {
		if fromAll && b.Fenced {
			err = errors.Join(err, fmt.Errorf("broker %d was not tested, because it is down; repeat the test when it runs", b.Broker))
		}
	}
	return err
}

func newNotifyRemove(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Remove this receiver?"}
	cmd := withReceiverArgument(&cobra.Command{
		Use:     "remove RECEIVER",
		Short:   "Stop sending to a receiver",
		Example: "  stele notify remove slack",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return withWatchedCluster(e, cmd, func(ctx context.Context, c watchedCluster) error {
				name := args[0]
				if !c.has(name) {
					return fmt.Errorf("the cluster has no receiver %s; `stele notify list` shows the receivers", name)
				}
				if confirm.Previewing {
					return e.ShowPreview("remove the receiver " + name + ", and forget its URL")
				}
				// An empty URL also overrides a URL in the brokers' configuration files, which a deletion would bring back.
				if err := c.setReceiver(ctx, notify.Receiver{Name: name}); err != nil {
					return err
				}
				return e.Done("removed", name)
			})
		},
	})
	return e.Destructive(cmd, confirm)
}
