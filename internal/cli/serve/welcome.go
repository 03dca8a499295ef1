package serve

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/node"
)

const welcome = `Stele is running as a single node for development.

  Kafka clients    %[1]s
  Web console      %[2]s
  Schema registry  %[6]s
  Data             %[3]s

In a second terminal, write a record and read it back:

  echo hello | %[4]s produce greetings
  %[4]s consume greetings --from earliest --stop-at-end

Then connect an application: %[5]stutorial/first-application/

Press Ctrl-C to stop the node; its data stays. Only warnings and errors appear below.
`

// printWelcome tells a person how to use the development node n, which must be ready.
func printWelcome(w io.Writer, c *config.Broker, n *node.Node) {
	listeners := c.ClientListeners()
	if len(listeners) == 0 {
		// The environment has made this node a controller only, so there is nothing to try.
		fmt.Fprintln(w, "Stele is running as a controller. Press Ctrl-C to stop it.")
		return
	}
	address := n.Addr(listeners[0].Name).String()
	// After make run, the program is not in the PATH.
	commandLine := humanize.ShellQuote(os.Args[0])
	if address != command.DefaultBootstrap {
		commandLine += " -b " + humanize.ShellQuote(address)
	}
	console := cmp.Or(n.ConsoleURL(), "none")
	fmt.Fprintf(w, welcome, address, console, strings.Join(c.LogDirs(), ", "), commandLine, rules.DocsURL, cmp.Or(n.RegistryURL(), "none"))
}
