// Package console adds the web console to an embedded cluster:
//
//	embedded.Options{Parts: []embedded.Part{console.Part()}}
package console

import (
	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/webconsole"
)

// Part returns the web console. Each broker then serves the console, /metrics and the health checks on a free
// loopback port; see [embedded.Cluster.ConsoleURLs]. The console.* settings apply.
func Part() embedded.Part { return part{} }

type part struct{}

func (part) PartName() string { return "console" }

func (part) AddTo(o *node.Options) { o.Console = webconsole.New }
