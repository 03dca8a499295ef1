package datadir

import (
	"context"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/quorum"
)

// CheckVoters runs checkVoters for the node that c configures. Its test needs a running node, whose package imports
// this one.
func CheckVoters(
	ctx context.Context, c *config.Broker, found *quorum.KafkaLog, send SendFunc,
) (rejoin bool, problems []string, err error) {
	d := &Directories{Plan: &Plan{ClusterID: c.String(config.ClusterID)}, config: c, id: int32(c.Int(config.NodeID))}
	t := &Takeover{log: found}
	err = d.checkVoters(ctx, t, send)
	return t.rejoin, t.problems, err
}
