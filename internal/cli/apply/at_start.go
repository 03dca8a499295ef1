package apply

import (
	"context"
	"io"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// applyVariable names a file that a broker applies at each start. The container image has no shell that could do that.
const applyVariable = "STELE_APPLY"

// LoadStartFile reads the file of applyVariable, so that an invalid file prevents the start as an invalid setting does.
// It returns nil if the variable is not set.
func LoadStartFile(e *command.Env, getenv func(string) string) (*applyCommand, error) {
	const waitForOtherNodes = 10 * time.Minute
	c := &applyCommand{Env: &command.Env{Out: io.Discard, Err: e.Err}, path: getenv(applyVariable),
		wait: waitForOtherNodes}
	c.keepsPasswords = true
	if c.path == "" {
		return nil, nil
	}
	if err := c.explain(c.load(getenv)); err != nil {
		return nil, command.Usagef("%s: %w", applyVariable, err)
	}
	return c, nil
}

// RunAsBroker applies the file with a broker's own credentials. It deletes nothing and writes no client files. A failure
// is only logged, because stopping the brokers for it would turn a mistake in the file into an outage.
func (c *applyCommand) RunAsBroker(ctx context.Context, n *node.Node, logger *slog.Logger) {
	logger = logger.With("file", c.path)
	access, isBroker := n.InterBrokerAccess()
	if !isBroker {
		logger.Info("only brokers apply the file of " + applyVariable)
		return
	}
	credentials := &clientconfig.Config{}
	if own := access.Credentials; own != nil && own.Protocol.TLS() {
		credentials.TLSHandshake = own.Secure
	}
	if own := access.Credentials; own != nil && own.SASL != nil {
		credentials.SASL = []sasl.Mechanism{own.SASL}
	}
	c.Env = &command.Env{Out: io.Discard, Err: slog.NewLogLogger(logger.Handler(), slog.LevelInfo).Writer(),
		Abort: func(error) {}}
	c.Settings = &command.ClientSettings{
		Config: credentials, ID: extension.CommandClientID, Bootstrap: []string{access.Advertised},
		Redirects: map[string]string{access.Advertised: access.Bound},
	}
	err := c.retry(ctx, c.attempt)
	switch {
	case ctx.Err() != nil:
	case err != nil:
		logger.Error("cannot apply the file of "+applyVariable, "changes", len(c.made), "cause", err.Error())
	default:
		for _, warning := range c.warnings {
			logger.Warn("warning about the file of "+applyVariable, "cause", warning)
		}
		logger.Info("applied the file of "+applyVariable, "changes", len(c.made))
	}
}
