package datadir_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

func memberConfig(t *testing.T, id int, settings ...string) *config.Broker {
	t.Helper()
	c, _, err := config.Parse(config.Sources{DataDir: t.TempDir(), Set: append([]string{
		fmt.Sprint("node.id=", id), "cluster.id=mine", "http.listen=", "log.dir.reserve.bytes=0",
		"ledger.topic.enable=false", "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
	}, settings...)})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func send(ctx context.Context, addr string, req kmsg.Request) (kmsg.Response, error) {
	conn, err := rpc.Dialer{Transport: new(net.Dialer).DialContext}.Dial(ctx, addr, rpc.DialOptions{ClientID: "test"})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.Request(ctx, req)
}

func TestAFormerKafkaVoterRejoinsOnlyIfRemovedAndWithoutStaticVoters(t *testing.T) {
	t.Parallel()
	voter, err := node.Start(t.Context(), memberConfig(t, 1), slog.New(slog.DiscardHandler), node.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer voter.Kill()
	if err := voter.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	dynamic := "controller.quorum.bootstrap.servers=" + voter.Addr("CONTROLLER").String()
	static := fmt.Sprintf("controller.quorum.voters=1@%s,2@127.0.0.1:1", voter.Addr("CONTROLLER"))
	for _, c := range []struct {
		id            int
		quorum, wants string // wants is part of the only problem
	}{
		{2, dynamic, ""},
		{2, static, "replace it with controller.quorum.bootstrap.servers"},
		{1, dynamic, "run `stele quorum remove 1`, start Stele here, and add this voter again"},
	} {
		found := &quorum.KafkaLog{KRaftVersion: 1, Voters: []int32{1, 2}}
		rejoin, problems, err := datadir.CheckVoters(t.Context(), memberConfig(t, c.id, c.quorum), found, send)
		if err != nil {
			t.Fatal(err)
		}
		if !rejoin || len(problems) != min(len(c.wants), 1) ||
			!strings.Contains(fmt.Sprint(problems), c.wants) {
			t.Errorf("node %d with %s: rejoin %t, problems %q", c.id, c.quorum, rejoin, problems)
		}
	}
}
