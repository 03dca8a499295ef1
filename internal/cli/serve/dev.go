package serve

import (
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/devcluster"
)

// NewDevCommand returns `stele dev`. root builds the commands that a person can type at its prompt.
func NewDevCommand(e *command.Env, root command.Tree) *cobra.Command {
	var o devcluster.Options
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a local multi-node cluster for development",
		Long: `Run a local multi-node cluster for development. Each node is a separate process
running ` + "`stele serve`" + ` as broker and controller. Topics default to three replicas and
min.insync.replicas=2. --data-dir holds the data, the logs and each node's editable
settings, node-N.properties.

The client ports are 9092, 9102 and 9112; the metrics ports are 9644, 9654 and 9664.
The schema registry is on 8081, 8091 and 8101, if those are free.
With --secure, every Kafka listener uses TLS, SCRAM and ACLs, and --data-dir also holds
a generated CA and client files for Stele, Java and kcat.

These commands are read from standard input:

` + devcluster.Help,
		Example: `  stele dev
  stele dev --secure
  stele dev --tiered
  stele dev --nodes 5 --port 19092
  (sleep 5; echo kill 2; sleep 5; echo start 2; sleep 5; echo quit) | stele dev`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := o.Validate(); err != nil {
				return command.AsUsage(err)
			}
			return devcluster.Run(cmd.Context(), o, devCommandLine(e, root))
		},
	}
	flags := cmd.Flags()
	flags.IntVarP(&o.Nodes, "nodes", "n", 3, "number of nodes, 1 to 9")
	flags.StringVarP(&o.DataDir, "data-dir", "d", "./stele-dev", "directory for data, settings and logs")
	flags.IntVarP(&o.Port, "port", "p", 9092, "client port of the first node; each further node adds 10")
	flags.StringArrayVarP(&o.Set, "set", "s", nil, "setting name=value of every node; may be repeated")
	flags.BoolVar(&o.Secure, "secure", false, "use TLS, SCRAM and ACLs, and write client files")
	flags.BoolVar(&o.Tiered, "tiered", false,
		"enable tiered storage, with the directory remote in --data-dir as the store")
	return cmd
}

// devCommandLine gives the development cluster what it needs of this package.
func devCommandLine(e *command.Env, root command.Tree) devcluster.CommandLine {
	return devcluster.CommandLine{
		In: e.In, Out: e.Out,
		Execute: func(ctx context.Context, args []string, out, errOut io.Writer) bool {
			return command.Run(ctx, root, args, strings.NewReader(""), out, errOut) == command.ExitDone
		},
		ShowTable: func(header []string, rows [][]any) error {
			t := command.Table{Header: header}
			for _, row := range rows {
				t.Add(row...)
			}
			return e.Show(nil, t)
		},
		WithClient: func(ctx context.Context, file string, f func(context.Context, *kgo.Client) error) error {
			as := &command.Env{Out: e.Out, Err: e.Err, CommandConfig: file, Abort: func(error) {}}
			return as.WithClient(command.Invocation(ctx, nil), command.Ordinary, f)
		},
	}
}
