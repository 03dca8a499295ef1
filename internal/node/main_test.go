package node

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/base/config"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startFor starts a node on free ports and waits until it is ready.
func startFor(ctx context.Context, dir string, set ...string) (*Node, error) {
	c, _, err := config.Parse(config.Sources{
		DataDir: dir,
		Set:     append([]string{"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen="}, set...),
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	n, err := Start(ctx, c, slog.New(slog.DiscardHandler), Options{})
	if err != nil {
		return nil, err
	}
	if err := n.Ready(ctx); err != nil {
		n.Stop()
		return nil, err
	}
	return n, nil
}
