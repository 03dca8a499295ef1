package brokers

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

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

// Voter is a voting member of the metadata quorum. Controllers holds its listener addresses.
type Voter struct {
	Node         int32    `json:"node"`
	Directory    string   `json:"directory"`
	Role         string   `json:"role"`
	Controllers  []string `json:"controllers"`
	LogEndOffset int64    `json:"logEndOffset"`
	lastFetchMs  int64    // on the leader's clock; -1 if never
}

// voterTimeoutMs is the time without a fetch after which a voter counts as down.
const voterTimeoutMs = 5000

// checkMajorityWithout rejects a removal that would leave the quorum without a live majority, because that cannot be
// rolled back.
func checkMajorityWithout(voters []Voter, leaving int32) error {
	now := slices.MaxFunc(voters, func(a, b Voter) int { return cmp.Compare(a.lastFetchMs, b.lastFetchMs) }).lastFetchMs
	var silent []int32
	for _, v := range voters {
		if v.Node != leaving && now-v.lastFetchMs > voterTimeoutMs {
			silent = append(silent, v.Node)
		}
	}
	if len(silent) > 0 && 2*len(silent) >= len(voters)-1 {
		return fmt.Errorf("remove voter %d: the rest would have no majority (unresponsive: %s): start or remove those first, or pass --force",
			leaving, humanize.IDs(silent))
	}
	return nil
}

// ListVoters returns the voters as the active controller reports them, and the cluster ID.
func ListVoters(ctx context.Context, client *kgo.Client) (voters []Voter, clusterID string, err error) {
	quorum, clusterID, err := describeVoters(ctx, client)
	if err != nil {
		return nil, "", err
	}
	voters = []Voter{}
	for _, r := range quorum.CurrentVoters {
		role := "voter"
		if r.ReplicaID == quorum.LeaderID {
			role = "leader"
		}
		voters = append(voters, Voter{
			r.ReplicaID, kafka.UUID(r.ReplicaDirectoryID).String(), role, quorum.addresses(r.ReplicaID), r.LogEndOffset,
			r.LastFetchTimestamp,
		})
	}
	return voters, clusterID, nil
}

func describeVoters(ctx context.Context, client *kgo.Client) (quorum *Quorum, clusterID string, err error) {
	cluster, err := admin.RequestCluster(ctx, client)
	if err != nil {
		return nil, "", admin.WrapError("describe the cluster", err)
	}
	quorum, err = RequestQuorum(ctx, client)
	return quorum, cluster.ClusterID, err
}

// identifyController returns the node ID, directory ID and endpoints of the controller at addr.
func identifyController(
	ctx context.Context, access ControllerAccess, addr, clusterID string,
) (metadata.VotersEntry, error) {
	resp, err := access.request(ctx, addr, &extension.QuorumPeerRequest{ClusterID: clusterID, NodeID: -1})
	if err != nil {
		return metadata.VotersEntry{}, err
	}
	response := resp.(*extension.QuorumPeerResponse)
	if response.ErrorCode == kerr.ClusterAuthorizationFailed.Code {
		return metadata.VotersEntry{}, fmt.Errorf("this needs CLUSTER_ACTION on the cluster [%w]",
			admin.ErrorName{Err: kerr.ClusterAuthorizationFailed})
	}
	if response.ClusterID != clusterID {
		return metadata.VotersEntry{}, fmt.Errorf("it belongs to cluster %s, expected %s", response.ClusterID,
			clusterID)
	}
	rec, err := metadata.DecodeControl(record.KRaftVoters, response.Self)
	if err != nil {
		return metadata.VotersEntry{}, err
	}
	self, ok := rec.(*metadata.Voters)
	if !ok || len(self.Voters) != 1 || len(self.Voters[0].Endpoints) == 0 {
		return metadata.VotersEntry{}, fmt.Errorf("the response has no identity (error code %d)", response.ErrorCode)
	}
	return self.Voters[0], nil
}

// AddVoter adds the running controller whose controller listener is at host and port to the quorum (KIP-853), and
// returns its identity.
func AddVoter(
	ctx context.Context, client *kgo.Client, access ControllerAccess, host string, port uint16,
) (voter metadata.VotersEntry, err error) {
	addr := net.JoinHostPort(host, strconv.Itoa(int(port)))
	quorum, clusterID, err := describeVoters(ctx, client)
	if err != nil {
		return voter, err
	}
	found, err := access.Probe(ctx, addr)
	if err == nil && found.Kafka {
		voter, err = identifyKafkaController(ctx, access, addr, quorum)
	} else {
		voter, err = identifyController(ctx, access, addr, clusterID)
	}
	if err != nil {
		return voter, fmt.Errorf("identify the controller at %s (check that the node runs, and that this is the port of its "+
			"controller listener): %w", addr, err)
	}
	// If the leader is unreachable from here, it rejects the request itself, with a less clear error.
	limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	if leader, err := access.Probe(limited, quorum.Address(quorum.LeaderID)); err == nil && leader.Kafka != found.Kafka {
		return voter, fmt.Errorf("add node %d as a voter: it runs %s and the active controller runs %s, which cannot "+
			"vote together; `stele migrate status` shows the next step", voter.VoterID, found.Software(), leader.Software())
	}
	req := kmsg.NewPtrAddRaftVoterRequest()
	req.ClusterID, req.VoterID, req.VoterDirectoryID = &clusterID, voter.VoterID, voter.VoterDirectoryID
	listener := kmsg.NewAddRaftVoterRequestListener()
	listener.Name, listener.Host, listener.Port = voter.Endpoints[0].Name, host, port
	req.Listeners = append(req.Listeners, listener)
	resp, err := req.RequestWith(ctx, client)
	what := fmt.Sprintf("add node %d, directory %s, as a voter", voter.VoterID, voter.VoterDirectoryID)
	if err != nil {
		return voter, admin.WrapError(what, err)
	}
	return voter, admin.WrapError(what, kerr.ErrorForCode(resp.ErrorCode), admin.StringOrEmpty(resp.ErrorMessage))
}

// RemovableVoter returns the voter that RemoveVoter would remove, and changes nothing. A non-empty directory must match
// its directory ID. Unless force is set, it fails if the remaining live voters would not be a majority.
func RemovableVoter(voters []Voter, id int32, directory string, force bool) (Voter, error) {
	for _, v := range voters {
		if v.Node != id || (directory != "" && directory != v.Directory) {
			continue
		}
		if err := checkMajorityWithout(voters, v.Node); err != nil && !force {
			return Voter{}, err
		}
		return v, nil
	}
	return Voter{}, fmt.Errorf("node %d is not a voter; see `stele quorum list`", id)
}

// RemoveVoter removes a voter from the quorum (KIP-853) and returns it. It fails if RemovableVoter does.
func RemoveVoter(ctx context.Context, client *kgo.Client, id int32, directory string, force bool) (Voter, error) {
	voters, clusterID, err := ListVoters(ctx, client)
	if err != nil {
		return Voter{}, err
	}
	v, err := RemovableVoter(voters, id, directory, force)
	if err != nil {
		return Voter{}, err
	}
	req := kmsg.NewPtrRemoveRaftVoterRequest()
	req.ClusterID, req.VoterID = &clusterID, v.Node
	req.VoterDirectoryID, err = kafka.ParseUUID(v.Directory)
	if err != nil {
		return Voter{}, err
	}
	resp, err := req.RequestWith(ctx, client)
	what := fmt.Sprintf("remove voter %d, directory %s", v.Node, v.Directory)
	if err != nil {
		return Voter{}, admin.WrapError(what, err)
	}
	return v, admin.WrapError(what, kerr.ErrorForCode(resp.ErrorCode), admin.StringOrEmpty(resp.ErrorMessage))
}

// CheckUnregister returns why a broker must not be unregistered, and changes nothing. The broker must be fenced and,
// without force, must have no replicas.
func CheckUnregister(ctx context.Context, client *kgo.Client, id int32, force bool) error {
	// The controller would unregister a running broker, leaving it unusable until it restarts.
	cluster, err := admin.RequestCluster(ctx, client, admin.WithFenced)
	if err != nil {
		return admin.WrapError("describe the cluster", err)
	}
	isRunning := func(b admin.Broker) bool { return b.Broker == id && !b.Fenced }
	if slices.ContainsFunc(admin.BrokersOf(cluster), isRunning) {
		return fmt.Errorf("unregister broker %d: it is running, or its session has not expired; stop it, and try again once `stele cluster describe` shows it as fenced", id)
	}
	if force {
		return nil
	}
	return checkHoldsNothing(ctx, client, id)
}

// UnregisterBroker removes the registration of a broker. It fails if CheckUnregister does.
func UnregisterBroker(ctx context.Context, client *kgo.Client, id int32, force bool) error {
	if err := CheckUnregister(ctx, client, id, force); err != nil {
		return err
	}
	req := kmsg.NewPtrUnregisterBrokerRequest()
	req.BrokerID = id
	resp, err := req.RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	return admin.WrapError(fmt.Sprintf("unregister broker %d", id), err)
}
