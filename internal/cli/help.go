package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

// everydayHelp fits a terminal of 80 columns and 24 lines.
const everydayHelp = `Stele is a replicated, partitioned log that speaks Apache Kafka's protocol.

Set up:
  stele serve     Run a node; without flags, one to try things out
  stele init      Write the settings, keys and passwords of a production cluster
  stele apply     Set up topics, applications and people from a YAML file
  stele notify    Choose where the cluster reports its problems
  stele profile   Keep a cluster's address and login under a name
Work with records:
  stele topic     Create, list, describe, change and delete topics
  stele produce   Write each line of the input as a record
  stele consume   Read records and print them
  stele find      Search a topic
  stele group     Show how far consumers have read, and move them
Keep it running:
  stele status    Show whether each application keeps up
  stele doctor    List what is wrong, with a fix; --since 2h shows the past
  stele backup    Show the state of the backup, and restore from it
  stele recover   Show each way to get back something that is lost
More:
  stele commands  List all commands, and the flags that select a cluster

Add --help to a command for its flags and examples.
`

// showEverydayHelp replaces the help of the root command, and keeps the help of all others.
func showEverydayHelp(root *cobra.Command) {
	fullHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd.HasParent() {
			fullHelp(cmd, args)
			return
		}
		fmt.Fprint(cmd.OutOrStdout(), everydayHelp)
	})
}

func newCommandsCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "commands",
		Short:   "List all commands by task",
		Example: "  stele commands",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Root().Usage() },
	}
}
