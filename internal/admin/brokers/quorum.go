package brokers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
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
			limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout/2)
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
	limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	brokers, err := admin.RequestCluster(limited, admin.ViaBootstrap(client))
	if err != nil {
		return nil
	}
	for _, b := range brokers.Brokers {
		attempt, cancel := context.WithTimeout(limited, time.Second)
		voters, err = votersConfiguredOn(attempt, client, b.NodeID)
		cancel()
		if err == nil && len(voters) > 0 {
			return voters
		}
	}
	return nil
}

// votersConfiguredOn is configuredVoters for one broker.
func votersConfiguredOn(ctx context.Context, client *kgo.Client, broker int32) (voters []configuredVoter, err error) {
	resource, err := admin.RequestConfigs(ctx, client.Broker(int(broker)), kmsg.ConfigResourceTypeBroker,
		fmt.Sprint(broker), "controller.quorum.voters", "controller.quorum.bootstrap.servers")
	if err != nil {
		return nil, err
	}
	for _, setting := range resource.Configs {
		for one := range strings.FieldsSeq(strings.ReplaceAll(admin.StringOrEmpty(setting.Value), ",", " ")) {
			v := configuredVoter{-1, one}
			if id, addr, ok := strings.Cut(one, "@"); ok {
				n, _ := strconv.ParseInt(id, 10, 32) // already validated by the broker
				v = configuredVoter{int32(n), addr}
			}
			voters = append(voters, v)
		}
	}
	return voters, nil
}

// votersAreConfigured reports whether the settings of every running broker list every voter. It returns false if that cannot
// be checked.
func votersAreConfigured(ctx context.Context, client *kgo.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	quorum, err := RequestQuorum(ctx, client)
	if err != nil {
		return false
	}
	cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return false
	}
	byBroker := map[int32][]configuredVoter{}
	for _, b := range cluster.Brokers {
		byBroker[b.NodeID], err = votersConfiguredOn(ctx, client, b.NodeID)
		if err != nil {
			return false
		}
	}
	return quorum.isListedByAll(byBroker)
}

// isListedByAll reports whether each broker's settings name each voter, by its ID or by its address.
func (q *Quorum) isListedByAll(byBroker map[int32][]configuredVoter) bool {
	nodeAt := map[string]int32{}
	for _, node := range q.Nodes {
		for _, listener := range node.Listeners {
			nodeAt[net.JoinHostPort(listener.Host, fmt.Sprint(listener.Port))] = node.NodeID
		}
	}
	for _, voter := range q.CurrentVoters {
		if _, wasRead := byBroker[voter.ReplicaID]; !wasRead {
			return false // a dedicated or stopped controller, whose own settings may lack a voter
		}
		namesVoter := func(entry configuredVoter) bool {
			node, isKnown := nodeAt[entry.addr]
			return entry.id == voter.ReplicaID || (isKnown && node == voter.ReplicaID)
		}
		for _, configured := range byBroker {
			if !slices.ContainsFunc(configured, namesVoter) {
				return false
			}
		}
	}
	return true
}

// DescribeQuorum returns a Cluster with only its quorum fields set. If no controller is active, missing reports that,
// and the members are the result of probing each configured controller.
func DescribeQuorum(
	ctx context.Context, client *kgo.Client, access ControllerAccess,
) (view Cluster, missing, err error) {
	view = Cluster{QuorumLeader: -1, QuorumEpoch: -1, HighWatermark: -1, Quorum: []QuorumMember{}}
	limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	missing = readQuorum(limited, client, &view)
	if view.QuorumDenied {
		return view, nil, missing
	}
	if missing != nil {
		cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client))
		if err != nil {
			return view, nil, admin.WrapError("describe the cluster", err)
		}
		view.Quorum = probeControllers(ctx, client, access, cluster.ClusterID)
	}
	return view, admin.DescribeTimeout(missing), nil
}
