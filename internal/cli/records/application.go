package records

import (
	"context"
	"io"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/api"
)

// A command that produces records, or consumes them in a group, is an application. After a switchover the old source must
// turn it away, so that it returns to its bootstrap address. See docs/design/switchover.md.

// memberClientID is the default client ID of `stele consume --group`. A standby would serve extension.CommandClientID.
const memberClientID = extension.CommandClientID + "-member"

// applicationSoftware returns the option that makes a client of Env.Connect follow a switchover.
func applicationSoftware() kgo.Opt { return kgo.SoftwareNameAndVersion(api.RecordCommandSoftware, "1") }

// noteIfTurnedAway tells the user of a group member that has just started if the cluster is closed to applications. The
// check runs in the background, and stop ends it.
func noteIfTurnedAway(ctx context.Context, s *command.ClientSettings, notes io.Writer) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var check sync.WaitGroup
	check.Go(func() {
		if chans.Sleep(ctx, stuckAfter) {
			s.NoteCause(ctx, notes, func(ctx context.Context, client *kgo.Client) string {
				return mirror.DiagnoseHandover(ctx, client, "")
			})
		}
	})
	return func() { cancel(); check.Wait() }
}
