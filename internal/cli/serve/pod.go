package serve

import (
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	brokerscmd "github.com/stelelog/stele/internal/cli/brokers"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/pod"
)

// NewPodCommand returns `stele pod`.
func NewPodCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "pod",
		Short:   "Run a step of the Helm chart",
		Example: "  stele pod prepare --wait 35s",
		Hidden:  true,
	}
	cmd.AddCommand(newPodPrepare(e), newPodConverge(e))
	return cmd
}

func newPodPrepare(e *command.Env) *cobra.Command {
	var wait time.Duration
	var node, label, file string
	cmd := &cobra.Command{
		Use:   "prepare",
		Short: "Find the rack of a new pod, and wait until DNS caches have its address",
		Long: `A new pod has the name of its predecessor, but another address. If its node started at once, it
would lead partitions while clients and other nodes still connect to the old address.`,
		Example: "  stele pod prepare --wait 35s",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if label != "" {
				api := pod.API{
					Address:     net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")),
					Credentials: "/var/run/secrets/kubernetes.io/serviceaccount",
				}
				rack, err := api.NodeLabel(cmd.Context(), node, label)
				if err != nil {
					return err
				}
				if err := os.WriteFile(file, []byte("rack="+rack+"\n"), 0o644); err != nil {
					return fmt.Errorf("store the rack: %w", err)
				}
				e.PrintProgress("This pod is in the rack " + rack + ".")
			}
			e.PrintProgress("Waiting " + humanize.Duration(wait) + " until DNS caches have the address of this pod.")
			chans.Sleep(cmd.Context(), wait)
			return cmd.Context().Err()
		},
	}
	cmd.Flags().DurationVar(&wait, "wait", 0, "how long DNS caches can have the previous address")
	cmd.Flags().StringVar(&node, "kubernetes-node", "", "the Kubernetes node that runs this pod")
	cmd.Flags().StringVar(&label, "rack-label", "", "the label of the Kubernetes node whose value is the rack")
	cmd.Flags().StringVar(&file, "rack-file", "", "the properties file to which the rack is written")
	cmd.MarkFlagsRequiredTogether("kubernetes-node", "rack-label", "rack-file")
	return cmd
}

func newPodConverge(e *command.Env) *cobra.Command {
	var goal pod.Goal
	cmd := &cobra.Command{
		Use:   "converge",
		Short: "Bring the voters and the replication of a cluster in line with its number of pods",
		Long: `Wait for the nodes, give their controllers a vote, and set the cluster's defaults. If that raises
min.insync.replicas, first add replicas to the topics that inherit the setting. The command has no
time limit, and is safe to run again.`,
		Example: "  stele pod converge --nodes 3 --replication-factor 3 --min-isr 2",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if min(int(goal.Nodes), goal.Factor, goal.MinISR) < 1 {
				return command.Usagef("pod converge: --nodes, " +
					"--replication-factor and --min-isr must each be at least 1")
			}
			client, _, err := e.Connect(cmd.Flags())
			if err != nil {
				return err
			}
			defer client.Close()
			resizer := brokerscmd.NewResizer(e, client)
			var printing sync.Mutex
			resizer.Progress = func(line string) {
				printing.Lock()
				defer printing.Unlock()
				e.PrintProgress(line)
			}
			if err := pod.Converge(cmd.Context(), resizer, goal); err != nil {
				return err
			}
			e.PrintProgress(fmt.Sprintf("The cluster has %s, default.replication.factor=%d and min.insync.replicas=%d.",
				humanize.Plural(int(goal.Nodes), "node"), goal.Factor, goal.MinISR))
			return nil
		},
	}
	cmd.Flags().Int32Var(&goal.Nodes, "nodes", 0, "the number of nodes, whose IDs begin at 0")
	cmd.Flags().IntVar(&goal.Factor, "replication-factor", 0, "the cluster's default.replication.factor")
	cmd.Flags().IntVar(&goal.MinISR, "min-isr", 0, "the cluster's min.insync.replicas")
	return cmd
}
