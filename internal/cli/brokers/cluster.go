package brokers

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

// NewClusterCommand returns `stele cluster`.
func NewClusterCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Inspect brokers, controllers and log directories; manage features",
		Example: `  stele cluster describe`,
	}
	cmd.AddCommand(newClusterDescribe(e), newClusterFeatures(e), newClusterLogDirs(e), newClusterResumeRetention(e),
		newClusterAdmitApplications(e), newClusterServeAlone(e))
	return cmd
}

func newClusterDescribe(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "describe",
		Short:   "Show brokers, disks, the controller quorum, features and partition health",
		Example: "  stele cluster describe\n  stele cluster describe --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) error {
				view, err := brokers.DescribeCluster(ctx, client, e.ControllerAccess())
				if err != nil {
					return err
				}
				return showCluster(e, view)
			})
		},
	}
}

func showCluster(e *command.Env, view brokers.Cluster) error {
	e.Missing = append(e.Missing, view.Missing...)
	for _, warning := range view.Warnings {
		fmt.Fprintf(e.Err, "warning: %s\n", warning)
	}
	if e.Output == "json" {
		return e.JSON(view)
	}
	e.PrintLine("%s", report.ClusterVerdict(view))
	e.PrintLine("cluster %s", view.ClusterID) // scripts read the id from this line
	if view.Topics >= 0 {
		e.PrintLine("topics %d, partitions %d, without leader %d, under-replicated %d%s", view.Topics, view.Partitions,
			view.Leaderless, view.UnderISR, rules.StaleMark(view))
	}
	if len(view.LeaderlessNames) > 0 {
		const maxNames = 6
		shown := view.LeaderlessNames[:min(len(view.LeaderlessNames), maxNames)]
		names := strings.Join(shown, " ")
		if more := view.Leaderless - len(shown); more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		e.PrintLine("without leader: %s; `stele doctor` shows why", names)
	}
	brokers := command.Table{Header: []string{"BROKER", "ADDRESS", "RACK", "STATE"}}
	for _, b := range view.Brokers {
		state := b.State()
		if !b.Fenced {
			state += rules.StaleMark(view)
		}
		brokers.Add(b.Broker, b.Address(), humanize.Text(b.Rack), state)
	}
	e.PrintLine("")
	if err := e.Show(nil, brokers); err != nil {
		return err
	}
	e.PrintLine("")
	if err := e.Show(nil, diskTable(view.LogDirs)); err != nil {
		return err
	}
	e.PrintLine("")
	if err := showQuorum(e, view); err != nil {
		return err
	}
	e.PrintLine("")
	return e.Show(nil, featureTable(view.Features))
}

// quorumVerdict says who leads the quorum, and which voters have stopped following it.
func quorumVerdict(view brokers.Cluster) string {
	if view.QuorumLeader < 0 {
		return "No leader of the quorum was found."
	}
	// The times are all from the leader's clock, and the newest stands for the present.
	var newest time.Time
	lastFetch := map[int32]time.Time{}
	for _, m := range view.Quorum {
		lastFetch[m.Node], _ = time.Parse(time.RFC3339, m.LastFetch) // the zero time if it has never fetched
		if lastFetch[m.Node].After(newest) {
			newest = lastFetch[m.Node]
		}
	}
	var silent []int32
	for _, m := range view.Quorum {
		if m.Role == "voter" && newest.Sub(lastFetch[m.Node]) > admin.StaleMetadata {
			silent = append(silent, m.Node)
		}
	}
	if len(silent) > 0 {
		return fmt.Sprintf("Node %d leads the quorum, but %s not fetching from it.", view.QuorumLeader,
			command.IDsAre("node", silent))
	}
	return fmt.Sprintf("Node %d leads the quorum.", view.QuorumLeader)
}

func showQuorum(e *command.Env, view brokers.Cluster) error {
	if view.QuorumDenied {
		e.PrintLine("The quorum is not shown, because that needs DESCRIBE on the cluster.")
		return nil
	}
	e.PrintLine("%s", quorumVerdict(view))
	if view.QuorumLeader >= 0 {
		e.PrintLine("quorum epoch %d, metadata high watermark %s", view.QuorumEpoch,
			humanize.Number(view.HighWatermark))
	}
	quorum := command.Table{Header: []string{"NODE", "ROLE", "LOG END", "LAG", "LAST FETCH"}}
	for _, m := range view.Quorum {
		if m.Node < 0 {
			m.Role += " at " + m.Address
		}
		quorum.Add(humanize.Number(int64(m.Node)), m.Role, humanize.Number(m.LogEndOffset), humanize.Number(m.Lag),
			humanize.Text(m.LastFetch))
	}
	return e.Show(nil, quorum)
}
