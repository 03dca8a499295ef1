// Command stele runs a broker or controller, and provides the client and administration commands.
package main

import (
	"os"

	"github.com/stelelog/stele/internal/cli"
)

func main() { os.Exit(cli.Execute(os.Args[1:], os.Stdin, os.Stdout, os.Stderr)) }
