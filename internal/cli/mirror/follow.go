package mirror

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const followTimeout = 2 * time.Minute

func newMirrorFollow(e *command.Env) *cobra.Command {
	var f linkFlags
	var o mirror.PromoteOptions
	var source sourceFlags
	var spec mirror.MirrorSpec
	confirm := &command.Confirmation{Question: "Follow the other cluster?"}
	withClient := func(cmd *cobra.Command, work func(context.Context, *kgo.Client) error) error {
		return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
			ctx, cancel := context.WithTimeout(ctx, followTimeout)
			defer cancel()
			return work(ctx, client)
		})
	}
	follow := func(ctx context.Context, client *kgo.Client) (mirror.Followed, error) {
		if needsLogin := f.sourceAdmin != ""; !needsLogin {
			return mirror.Follow(ctx, client, spec, o, confirm.Previewing)
		}
		if confirm.Previewing {
			// The login would add a user and its ACLs to the other cluster, although the change may never be confirmed.
			return mirror.PreviewNewLink(ctx, client, spec, o)
		}
		var followed mirror.Followed
		err := withLogin(ctx, e, client, f.sourceAdmin, &spec, func() (err error) {
			followed, err = mirror.Follow(ctx, client, spec, o, false)
			return err
		})
		return followed, err
	}
	cmd := &cobra.Command{
		Use:   "follow NAME",
		Short: "Make this cluster a read-only copy of the other cluster again",
		Long: `Run this at the cluster that is to be the standby, when the other cluster has the right records:

- At the old primary after a failover. The first time, give the other cluster as --source, as for stele
  mirror create. To fail back later, switch over.
- To undo a promotion or an interrupted switchover, before anything is written here. A Stele source then
  accepts writes again.
- If topics have failed, because the source has lost records or has created a topic again.

Only the difference is copied. The records that the other cluster lacks are removed from the topics, and
kept for the grace period of stele discarded.`,
		Example: `  stele mirror follow west --source stele.west.example.com:9092
  stele mirror follow east
  stele mirror follow east --topic orders`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) error {
			return withClient(cmd, func(ctx context.Context, client *kgo.Client) error {
				mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{Link: args[0]})
				if err != nil {
					return err
				}
				existing, missing := mirrors.Link(args[0]) // without one, the flags define it
				sourceAdmin := f.sourceAdmin
				if missing == nil {
					// The link keeps its login, and the administrator only lets the source accept writes again.
					f.sourceAdmin = ""
				}
				spec, err = linkSpec(e, cmd, &f, args[0], existing.MirrorSettings)
				if err != nil {
					return err
				}
				source, err = sourceFlagsOf(cmp.Or(sourceAdmin, f.sourceAdmin))
				if err != nil || f.sourceAdmin == "" {
					return err
				}
				return checkLoginIsFree(ctx, e, f.sourceAdmin)
			})
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withClient(cmd, func(ctx context.Context, client *kgo.Client) error {
				o.Source, o.Progress = sourceConnector(ctx, e, &source), waitingProgress(e)
				followed, err := follow(ctx, client)
				switch {
				case err != nil:
					return err
				case !confirm.Previewing:
					if f.sourceAdmin != "" && spec.Standby {
						e.Incomplete(readmitLinksOfSource(ctx, e, client, f.sourceAdmin))
					}
					return showFollowed(e, spec.Name, followed)
				case confirm.ProceedsIfHarmless(len(followed.Reversed)+len(followed.Failed) == 0 && f.retention == 0):
					return nil
				}
				return e.ShowPreview(describeFollowing(followed)...)
			})
		},
	}
	f.register(cmd)
	cmd.Flags().Lookup("source-command-config").Usage =
		"client properties file of an administrator of a Stele source (default that of the other site from stele init)"
	cmd.Flags().StringSliceVar(&o.Topics, "topic", nil, mirrorTopicUsage)
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

// sourceFlagsOf returns the flags that reach the cluster of an administrator's file. They are empty if adminFile is.
func sourceFlagsOf(adminFile string) (sourceFlags, error) {
	if adminFile == "" {
		return sourceFlags{}, nil
	}
	ofAdmin, err := command.ReadProperties(adminFile)
	if err != nil {
		return sourceFlags{}, command.Usagef("--source-command-config: %w", err)
	}
	return sourceFlags{config.SplitList(ofAdmin["bootstrap.servers"]), adminFile}, nil
}

// describeFollowing returns the preview, which says how much would be discarded.
func describeFollowing(f mirror.Followed) (changes []string) {
	if len(f.Reversed) > 0 {
		var discarded []mirror.UnmirroredRange
		for _, t := range f.Reversed {
			discarded = append(discarded, t.Discarded...)
		}
		changes = append(changes, fmt.Sprintf("make %s here read-only, and discard the records that the other cluster lacks; the end "+
			"offsets show %s so far", humanize.Plural(len(f.Reversed), "topic"), countOffsets(discarded)))
	}
	if len(f.Demoted) > 0 {
		changes = append(changes, "undo the promotion of "+humanize.Plural(len(f.Demoted), "topic"))
	}
	if f.ReopensSource {
		changes = append(changes, "let the source accept writes again")
	}
	for _, t := range f.Failed {
		change := fmt.Sprintf("discard the records of topic %s that the source no longer has", t.Topic)
		if t.Failure.SourceIsGone() {
			change = fmt.Sprintf("delete topic %s with all its records, and mirror the source's new topic of that name", t.Topic)
		}
		changes = append(changes, change)
	}
	return changes
}

func showFollowed(e *command.Env, link string, f mirror.Followed) error {
	if e.Output == "json" {
		return e.JSON(f)
	}
	if changed := len(f.Reversed) + len(f.Demoted) + len(f.Failed); changed > 0 {
		e.PrintLine("The link %s mirrors %s again. `stele mirror status %[1]s` shows the progress.", link, humanize.Plural(changed, "topic"))
	} else {
		e.PrintLine("The link %s follows its source. `stele mirror status %[1]s` shows the progress.", link)
	}
	if f.ReopensSource {
		e.PrintLine("The source accepts writes again.")
	}
	var lines []string
	for _, t := range f.Reversed {
		for _, r := range t.Discarded {
			lines = append(lines, partitionName(r.Topic, r.Partition)+": "+humanize.Offsets(r.From, r.To-1))
		}
	}
	printHeadedList(e, "The other cluster lacks the records at these offsets, so they are removed here. A gap among the offsets has no records:", lines)
	if len(f.Reversed)+len(f.Failed) > 0 {
		// The end offsets do not show the records that were written here after this cluster had lost mirrored ones.
		e.PrintLine("Once the topics follow, `stele discarded list` names all records that were removed here.")
	}
	return nil
}
