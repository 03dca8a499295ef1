package admin

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/display"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/wire"
)

type Voter struct {
	Node         int32    `json:"node"`
	Directory    string   `json:"directory"`
	Role         string   `json:"role"`
	Controllers  []string `json:"controllers"`
	LogEndOffset int64    `json:"logEndOffset"`
	lastFetchMs  int64    // when it answered the leader last, in milliseconds of the leader's clock; -1: never
}

// voterTimeoutMs is for how many milliseconds a voter may say nothing and still count as running.
const voterTimeoutMs = 5000

// checkMajorityWithout refuses a removal that would leave the quorum without a majority, which nothing could take back.
func checkMajorityWithout(voters []Voter, leaving int32) error {
	now := slices.MaxFunc(voters, func(a, b Voter) int { return cmp.Compare(a.lastFetchMs, b.lastFetchMs) }).lastFetchMs
	var silent []int32
	for _, v := range voters {
		if v.Node != leaving && now-v.lastFetchMs > voterTimeoutMs {
			silent = append(silent, v.Node)
		}
	}
	if len(silent) > 0 && 2*len(silent) >= len(voters)-1 {
		return fmt.Errorf("remove voter %d: the rest would have no majority, for nothing is heard of %s: start or remove those first; --force does it anyway", leaving, display.IDs(silent))
	}
	return nil
}

// ListVoters is what the active controller says of the voters, and the cluster's id.
func ListVoters(ctx context.Context, client *kgo.Client) (voters []Voter, clusterID string, err error) {
	cluster, err := kmsg.NewPtrDescribeClusterRequest().RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(cluster.ErrorCode)
	}
	if err != nil {
		return nil, "", WrapError("describe the cluster", err)
	}
	req := kmsg.NewPtrDescribeQuorumRequest()
	topic := kmsg.NewDescribeQuorumRequestTopic()
	topic.Topic = kafka.MetadataTopic
	topic.Partitions = append(topic.Partitions, kmsg.NewDescribeQuorumRequestTopicPartition())
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return nil, "", WrapError("describe the quorum", err)
	}
	where := map[int32][]string{}
	for _, n := range resp.Nodes {
		for _, l := range n.Listeners {
			where[n.NodeID] = append(where[n.NodeID], net.JoinHostPort(l.Host, strconv.Itoa(int(l.Port))))
		}
	}
	voters = []Voter{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if err := quorumError(p.ErrorCode); err != nil {
				return nil, "", err
			}
			for _, r := range p.CurrentVoters {
				role := "voter"
				if r.ReplicaID == p.LeaderID {
					role = "leader"
				}
				voters = append(voters, Voter{r.ReplicaID, kafka.UUID(r.ReplicaDirectoryID).String(), role, where[r.ReplicaID], r.LogEndOffset, r.LastFetchTimestamp})
			}
		}
	}
	return voters, cluster.ClusterID, nil
}

// identifyController asks a controller who it is.
func identifyController(ctx context.Context, addr, clusterID string) (metadata.VotersEntry, error) {
	conn, err := wire.Dialer{}.Dial(ctx, addr, wire.DialOptions{ClientID: "stele"})
	if err != nil {
		return metadata.VotersEntry{}, err
	}
	defer conn.Close()
	resp, err := conn.Request(ctx, &wire.QuorumPeerRequest{ClusterID: clusterID, NodeID: -1})
	if err != nil {
		return metadata.VotersEntry{}, err
	}
	response := resp.(*wire.QuorumPeerResponse)
	if response.ClusterID != clusterID {
		return metadata.VotersEntry{}, fmt.Errorf("it is of cluster %s, this is %s", response.ClusterID, clusterID)
	}
	rec, err := metadata.DecodeControl(metadata.ControlVoters, response.Self)
	if err != nil {
		return metadata.VotersEntry{}, err
	}
	self, ok := rec.(*metadata.Voters)
	if !ok || len(self.Voters) != 1 || len(self.Voters[0].Endpoints) == 0 {
		return metadata.VotersEntry{}, fmt.Errorf("it does not say who it is (error code %d)", response.ErrorCode)
	}
	return self.Voters[0], nil
}

// isUnfenced says whether a broker is registered and not fenced.
func isUnfenced(ctx context.Context, client *kgo.Client, id int32) (bool, error) {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeFencedBrokers = true
	response, err := req.RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(response.Brokers, func(b kmsg.DescribeClusterResponseBroker) bool {
		return b.NodeID == id && !b.IsFenced
	}), nil
}

// AddVoter adds the running controller whose controller listener is at host and port to the quorum (KIP-853), and
// returns its identity.
func AddVoter(ctx context.Context, client *kgo.Client, host string, port uint16) (voter metadata.VotersEntry, err error) {
	addr := net.JoinHostPort(host, strconv.Itoa(int(port)))
	_, clusterID, err := ListVoters(ctx, client)
	if err != nil {
		return voter, err
	}
	voter, err = identifyController(ctx, addr, clusterID)
	if err != nil {
		return voter, fmt.Errorf("ask the controller at %s who it is (is that its controller listener?): %w", addr, err)
	}
	req := kmsg.NewPtrAddRaftVoterRequest()
	req.ClusterID, req.VoterID, req.VoterDirectoryID = &clusterID, voter.VoterID, voter.VoterDirectoryID
	listener := kmsg.NewAddRaftVoterRequestListener()
	listener.Name, listener.Host, listener.Port = voter.Endpoints[0].Name, host, port
	req.Listeners = append(req.Listeners, listener)
	resp, err := req.RequestWith(ctx, client)
	text := ""
	if err == nil {
		err, text = kerr.ErrorForCode(resp.ErrorCode), stringOrEmpty(resp.ErrorMessage)
	}
	if err != nil {
		return voter, WrapError(fmt.Sprintf("add node %d, directory %s, as a voter", voter.VoterID, voter.VoterDirectoryID), err, text)
	}
	return voter, nil
}

// RemoveVoter removes a voter from the quorum (KIP-853) and returns it. A non-empty directory must match its directory
// ID. Unless force is set, it fails if the remaining live voters would not be a majority.
func RemoveVoter(ctx context.Context, client *kgo.Client, id int32, directory string, force bool) (Voter, error) {
	voters, clusterID, err := ListVoters(ctx, client)
	if err != nil {
		return Voter{}, err
	}
	for _, v := range voters {
		if v.Node != id || directory != "" && directory != v.Directory {
			continue
		}
		if err := checkMajorityWithout(voters, v.Node); err != nil && !force {
			return Voter{}, err
		}
		req := kmsg.NewPtrRemoveRaftVoterRequest()
		req.ClusterID, req.VoterID = &clusterID, v.Node
		if req.VoterDirectoryID, err = kafka.ParseUUID(v.Directory); err != nil {
			return Voter{}, err
		}
		resp, err := req.RequestWith(ctx, client)
		text := ""
		if err == nil {
			err, text = kerr.ErrorForCode(resp.ErrorCode), stringOrEmpty(resp.ErrorMessage)
		}
		if err != nil {
			return Voter{}, WrapError(fmt.Sprintf("remove voter %d, directory %s", v.Node, v.Directory), err, text)
		}
		return v, nil
	}
	return Voter{}, fmt.Errorf("node %d is no voter; `stele cluster voters list` shows who is", id)
}

// UnregisterBroker removes the registration of a broker. It fails unless the broker is fenced.
func UnregisterBroker(ctx context.Context, client *kgo.Client, id int32) error {
	// The cluster would take it at its word; a broker that runs would be of no use until its next start.
	running, err := isUnfenced(ctx, client, id)
	if err != nil {
		return WrapError("describe the cluster", err)
	}
	if running {
		return fmt.Errorf("unregister broker %d: it runs, or its session has not ended yet; stop it, and try again once `stele cluster describe` shows it as fenced", id)
	}
	req := kmsg.NewPtrUnregisterBrokerRequest()
	req.BrokerID = id
	resp, err := req.RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return WrapError(fmt.Sprintf("unregister broker %d", id), err)
	}
	return nil
}
