package mirror

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func newMirrorSwitchover(e *command.Env) *cobra.Command {
	var o mirror.SwitchoverOptions
	var source sourceFlags
	var reverseConfig, clientsDir string
	confirm := &command.Confirmation{
		Question: "Switch over? The applications wait until their address leads to this cluster.",
	}
	cmd := &cobra.Command{
		Use:   "switchover NAME",
		Short: "Swap the roles of two Stele clusters while the applications run",
		Long: `Make this cluster the primary, and the source of the link its standby, without losing anything. The
command lets the source's open transactions end, stops its writes, compares the clusters as stele mirror
promote does, promotes the topics, moves the transactional IDs, and reverses the link. It needs ALTER and
DESCRIBE on both clusters. It first checks that each declared application could log in here.

The old source turns all applications away from then on, and they retry. Point their bootstrap address at
this cluster as soon as the command has succeeded, and they continue here.

The two clusters never both accept writes. If the command was interrupted, repeat it.`,
		Example: `  stele mirror switchover east --dry-run
  stele mirror switchover east --reverse-name west
  stele mirror switchover east --source-command-config east.properties --reverse-source-config link.properties`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(*cobra.Command, []string) (err error) {
			if o.Timeout <= 0 {
				return command.Usagef("--wait %v: expected a positive duration", o.Timeout)
			}
			if reverseConfig == "" {
				return nil
			}
			return readLinkProperties(e, "--reverse-source-config", reverseConfig, &o.Reverse)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
				o.Source, o.Progress = sourceConnector(ctx, e, &source), waitingProgress(e)
				o.NewLogin = func() (map[string]string, error) {
					if err := warnOfDisconnectedLink(ctx, e, client, "this cluster"); err != nil {
						return nil, err
					}
					return newLinkLogin(ctx, e, client)
				}
				if !cmd.Flags().Changed("clients") {
					clientsDir = findClientsDir(source.commandConfig, otherSitesAdmin(e), e.CommandConfig)
				}
				lockedOut, err := tryClientFiles(ctx, e, client, clientsDir)
				if err != nil {
					return err
				}
				if confirm.Previewing || len(lockedOut) > 0 {
					comparison, err := mirror.PreviewSwitchover(ctx, client, args[0], o)
					if err != nil {
						return err
					}
					comparison.Differences = append(lockedOut, comparison.Differences...)
					return showComparison(e, comparison, "check that the source can log in here", "turn all applications away from the source",
						"make the topics writable here once the clusters are equal", "make the source follow this cluster")
				}
				switched, err := mirror.SwitchOver(ctx, client, args[0], o)
				if err != nil {
					return showDifferencesOf(e, err)
				}
				return showSwitchedOver(e, args[0], switched)
			})
		},
	}
	source.register(cmd)
	flags := cmd.Flags()
	flags.StringVar(&o.Reverse.Name, "reverse-name", "",
		"name of the link with which the source will follow (default its link to this cluster, or NAME-reverse)")
	flags.StringSliceVar(&o.Reverse.Bootstrap, "reverse-source", nil,
		"bootstrap servers of this cluster for that link (default the advertised addresses)")
	flags.StringVar(&reverseConfig, "reverse-source-config", "", "client properties file with which that link reads this cluster")
	flags.StringVar(&clientsDir, "clients", "",
		"directory of the client files to try in this cluster, or '' for none (default: clients beside either administrator's file)")
	flags.DurationVar(&o.Timeout, "wait", mirror.DefaultPromoteTimeout, mirrorWaitUsage)
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

func showSwitchedOver(e *command.Env, link string, switched mirror.SwitchedOver) error {
	if e.Output == "json" {
		return e.JSON(switched)
	}
	verdict := lossVerdict(link, switched.MirrorPromoted)
	if len(switched.Unmirrored) > 0 {
		verdict = fmt.Sprintf("`stele mirror status %s` shows records that an earlier promotion has lost.", link)
	}
	e.PrintLine("Switched %s over to this cluster. %s", humanize.Plural(len(switched.Topics), "topic"), verdict)
	e.PrintLine("Point the applications' bootstrap address at this cluster now; they wait until then.")
	e.PrintLine("The old source follows with the link %s. `stele mirror switchover %[1]s` there switches back.",
		switched.ReverseLink)
	if switched.Transactions > 0 {
		// Its producer keeps waiting for the old group coordinator (librdkafka 5511).
		e.PrintLine("Restart the applications that commit offsets in transactions with librdkafka; " +
			"that client can hang.")
	}
	if wasResumed := len(switched.Comparison.Topics) == 0; wasResumed {
		e.PrintLine("If the earlier command was killed, transactional producers may fail once; restart those that do.")
	}
	printComparison(e, switched.Comparison)
	return nil
}

// resumeApplications runs `mirror resume --applications`.
func resumeApplications(e *command.Env, cmd *cobra.Command, confirm *command.Confirmation) error {
	return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		if !confirm.Previewing {
			if err := mirror.AbandonHandovers(ctx, client); err != nil {
				return err
			}
			return e.ShowLine(map[string]any{"reopened": true},
				"This cluster serves applications, and all its topics except mirrors accept writes.")
		}
		mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{})
		if err != nil {
			return err
		}
		confirm.NothingToDo = len(mirrors.Handovers) == 0
		return e.ShowPreview(describeReopening(mirrors.Handovers)...)
	})
}

func describeReopening(handovers []extension.HandoverStatus) (changes []string) {
	for _, h := range handovers {
		if len(h.Topics) > 0 {
			changes = append(changes, fmt.Sprintf("accept writes to %s again, although the cluster %s may accept them too",
				humanize.Plural(len(h.Topics), "topic"), h.To))
		}
		if h.Closed {
			changes = append(changes, "admit applications again; those that have yet to move then need a restart to find "+
				"the other cluster")
		}
	}
	return changes
}

// printHandovers says which clients this cluster holds up for other clusters.
func printHandovers(e *command.Env, mirrors mirror.Mirrors) {
	for _, h := range mirrors.Handovers {
		state, advice := mirrors.DescribeHandover(h)
		e.PrintLine("This cluster %s.", state)
		e.PrintLine("  What to do: %s.", advice)
		printHeadedList(e, "These topics are stopped:", h.Topics)
		e.PrintLine("")
	}
}
