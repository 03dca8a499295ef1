package brokers

import (
	"context"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/cli/command"
)

func newClusterResumeRetention(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Resume retention and compaction?"}
	cmd := &cobra.Command{
		Use:   "resume-retention",
		Short: "End the pause of retention and compaction after a restore",
		Long: `A restore or a quorum recovery can bring back retention.ms, retention.bytes and cleanup.policy as
they were before a later change. Retention and compaction therefore delete nothing for a day. Check
these settings of every topic, then run this command. It needs ALTER_CONFIGS on the cluster.`,
		Example: "  stele topic describe orders\n  stele cluster resume-retention",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				if confirm.Previewing {
					return e.ShowPreview("let retention and compaction delete records again, " +
						"by the present settings of each topic")
				}
				if err := topics.ResumeRetention(ctx, client); err != nil {
					return err
				}
				return e.ShowLine(map[string]bool{"retentionPaused": false}, "Retention and compaction are running.")
			})
		},
	}
	return e.Destructive(cmd, confirm)
}

func newClusterAdmitApplications(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Serve applications without a complete restore?"}
	cmd := &cobra.Command{
		Use:   "admit-applications",
		Short: "Let a cluster that waits for a restore serve applications",
		Long: `An empty cluster that finds its own backup, or cannot read its store, disconnects all applications
until "stele backup restore" has finished. Run this command to start without the backup, or to
accept a restore that is incomplete. The backup stays in the bucket.

Consumers without a committed offset then apply auto.offset.reset, and clients create the topics
that are missing. A later restore cannot undo that. It needs ALTER_CONFIGS on the cluster.`,
		Example: "  stele doctor\n  stele cluster admit-applications",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				if confirm.Previewing {
					return e.ShowPreview("serve applications with only the topics and committed offsets that the " +
						"cluster has now")
				}
				if err := topics.AdmitApplications(ctx, client); err != nil {
					return err
				}
				return e.ShowLine(map[string]bool{"admitted": true},
					"Applications are admitted. `stele doctor` shows whether this cluster can write to its store.")
			})
		},
	}
	return e.Destructive(cmd, confirm)
}
