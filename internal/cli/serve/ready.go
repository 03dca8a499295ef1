package serve

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewReadyCommand returns `stele ready`.
func NewReadyCommand(e *command.Env) *cobra.Command {
	var o command.NodeSettings
	var inSync bool
	cmd := &cobra.Command{
		Use:   "ready",
		Short: "Check that the node on this machine is ready, for a health check",
		Long: `Request /readyz from the node that these settings describe. If it is not ready, print why and
exit with status 1. The container image, which has no shell or curl, uses this as its health
check. To check the whole cluster, use stele doctor.`,
		Example: "  stele ready\n  stele ready --config /etc/stele/server.properties --in-sync",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, _, err := o.Parse()
			if err != nil {
				return err
			}
			host, port, err := net.SplitHostPort(c.String(config.HTTPListen))
			if err != nil {
				return command.Usagef("the node has no health check, because http.listen is empty")
			}
			if ip := net.ParseIP(host); host == "" || ip.IsUnspecified() {
				host = "localhost"
			}
			url := "http://" + net.JoinHostPort(host, port) + "/readyz"
			if strings.EqualFold(c.String(config.HTTPSecurityProtocol), "SSL") {
				url = strings.Replace(url, "http", "https", 1)
			}
			if inSync {
				url += "/in-sync"
			}
			err = admin.ProbeReadiness(cmd.Context(), url)
			if errors.Is(err, syscall.ECONNREFUSED) {
				return fmt.Errorf("the node is not ready: it does not seem to run (connection refused at %s); start it, or read "+
					"its log to see why it has stopped", net.JoinHostPort(host, port))
			}
			if err != nil {
				return fmt.Errorf("the node is not ready: %w", err)
			}
			return e.ShowLine(map[string]bool{"ready": true}, "ready")
		},
	}
	o.AddFlags(cmd)
	cmd.Flags().BoolVar(&inSync, "in-sync", false, "also require that its replicas have caught up since it started")
	return cmd
}
