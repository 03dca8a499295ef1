// Package inprocess runs nodes inside the test process, for tests that look at a node's state or replace its clock or
// network. It is separate from package harness, which the tests of package node import.
package inprocess

import (
	"context"
	"log/slog"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
)

// Options describes a node.
type Options struct {
	Dir string // the data directory
	// Settings (name=value) override those of a combined broker and controller on free ports, without HTTP.
	Settings []string
	Logger   *slog.Logger // nil discards the log
	Node     node.Options
}

// Run starts a node, waits until it is ready, and kills it when the test ends.
func Run(t testing.TB, options Options) *node.Node {
	t.Helper()
	n, err := Launch(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	if err := n.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	return n
}

// Launch starts a node and does not wait for readiness. The caller must stop or kill it.
func Launch(ctx context.Context, options Options) (*node.Node, error) {
	settings := slices.Concat([]string{harness.AnyPorts, "http.listen="}, options.Settings)
	parsed, _, err := config.Parse(config.Sources{DataDir: options.Dir, Set: settings})
	if err != nil {
		return nil, err
	}
	logger := options.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	return node.Start(ctx, parsed, logger, options.Node)
}
