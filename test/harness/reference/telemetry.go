package reference

import (
	"context"
	"path/filepath"
)

// TelemetrySetting makes a node serve client telemetry (KIP-714). The node needs AddTelemetryPlugin.
const TelemetrySetting = "metric.reporters=DiscardTelemetry"

// AddTelemetryPlugin compiles the class that TelemetrySetting names into the node's class path. Call it before Start.
func (n *Node) AddTelemetryPlugin(ctx context.Context) error {
	script, err := Script()
	if err != nil {
		return err
	}
	classPath, err := ClassPath(ctx)
	if err != nil {
		return err
	}
	_, err = Compile(ctx, classPath, filepath.Join(n.Dir, "plugins"),
		filepath.Join(filepath.Dir(script), "telemetry", "DiscardTelemetry.java"))
	return err
}
