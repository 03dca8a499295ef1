package admin

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Roles reported for probed controllers when none is active.
const (
	roleReachable = "reachable"
	roleMissing   = "missing"
)

// probeControllers connects to each configured controller and reports which ones respond.
func probeControllers(
	ctx context.Context, client *kgo.Client, access ControllerAccess, clusterID string,
) []QuorumMember {
	voters := configuredVoters(ctx, client)
	members := make([]QuorumMember, len(voters))
	var calls sync.WaitGroup
	for i, v := range voters {
		calls.Go(func() {
			limited, cancel := context.WithTimeout(ctx, QueryTimeout/2)
			defer cancel()
			role := roleReachable
			if who, err := identifyController(limited, access, v.addr, clusterID); err == nil && v.id < 0 {
				v.id = who.VoterID
			} else if err != nil && !errors.Is(err, kerr.ClusterAuthorizationFailed) {
				role = roleMissing
			}
			members[i] = QuorumMember{Node: v.id, Role: role, Address: v.addr, LogEndOffset: -1, Lag: -1}
		})
	}
	calls.Wait()
	return members
}

type configuredVoter struct {
	id   int32
	addr string
}

// configuredVoters returns the controllers in a broker's configuration, or nil if it cannot be read. Bootstrap servers
// have ID -1.
func configuredVoters(ctx context.Context, client *kgo.Client) (voters []configuredVoter) {
	limited, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	brokers, err := requestCluster(limited, bootstrapServers{client})
	if err != nil {
		return nil
	}
	for _, b := range brokers.Brokers {
		attempt, cancel := context.WithTimeout(limited, time.Second)
		resource, err := requestConfigs(attempt, client.Broker(int(b.NodeID)), kmsg.ConfigResourceTypeBroker,
			fmt.Sprint(b.NodeID), "controller.quorum.voters", "controller.quorum.bootstrap.servers")
		cancel()
		if err != nil || len(resource.Configs) == 0 {
			continue
		}
		for _, setting := range resource.Configs {
			for _, one := range strings.Fields(strings.ReplaceAll(StringOrEmpty(setting.Value), ",", " ")) {
				v := configuredVoter{-1, one}
				if id, addr, ok := strings.Cut(one, "@"); ok {
					n, _ := strconv.ParseInt(id, 10, 32) // already validated by the broker
					v = configuredVoter{int32(n), addr}
				}
				voters = append(voters, v)
			}
		}
		return voters
	}
	return nil
}

// DescribeQuorum returns a Cluster with only its quorum fields set. If no controller is active, missing reports that,
// and the members are the result of probing each configured controller.
func DescribeQuorum(
	ctx context.Context, client *kgo.Client, access ControllerAccess,
) (view Cluster, missing, err error) {
	view = Cluster{QuorumLeader: -1, QuorumEpoch: -1, HighWatermark: -1, Quorum: []QuorumMember{}}
	limited, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	missing = readQuorum(limited, client, &view)
	if missing != nil {
		cluster, err := requestCluster(ctx, bootstrapServers{client})
		if err != nil {
			return view, nil, WrapError("describe the cluster", err)
		}
		view.Quorum = probeControllers(ctx, client, access, cluster.ClusterID)
	}
	return view, describeTimeout(missing), nil
}
