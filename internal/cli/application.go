package cli

import (
	"context"
	"fmt"
	"io"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/api"
)

// A command that produces records, or consumes them in a group, is an application. After a switchover the old source must
// turn it away, so that it returns to its bootstrap address. See docs/design/switchover.md.

// memberClientID is the default client ID of `stele consume --group`. A standby would serve extension.CommandClientID.
const memberClientID = extension.CommandClientID + "-member"

// applicationSoftware returns the option that makes a client of env.connect follow a switchover.
func applicationSoftware() kgo.Opt { return kgo.SoftwareNameAndVersion(api.RecordCommandSoftware, "1") }

// noteCause prints why an application waits, unless diagnose returns "". Each call has a new client, because an
// administrative client would stay with the old source after a switchover.
func (s *clientSettings) noteCause(
	ctx context.Context, notes io.Writer, diagnose func(context.Context, *kgo.Client) string,
) {
	// A failure of this client must not end the command.
	observer := &env{err: io.Discard, client: s, abort: func(error) {}}
	client, _, err := observer.connect(givenBootstrap{})
	if err != nil {
		return // the command's own client has the same settings, and reports the error
	}
	defer client.Close()
	if why := diagnose(ctx, client); why != "" && ctx.Err() == nil {
		fmt.Fprintf(notes, "waiting: %s\n", why)
	}
}

// noteIfTurnedAway tells the user of a group member that has just started if the cluster is closed to applications. The
// check runs in the background, and stop ends it.
func (s *clientSettings) noteIfTurnedAway(ctx context.Context, notes io.Writer) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var check sync.WaitGroup
	check.Go(func() {
		if chans.Sleep(ctx, stuckAfter) {
			s.noteCause(ctx, notes, func(ctx context.Context, client *kgo.Client) string {
				return mirror.DiagnoseHandover(ctx, client, "")
			})
		}
	})
	return func() { cancel(); check.Wait() }
}
