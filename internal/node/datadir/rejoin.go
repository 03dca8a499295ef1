package datadir

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/quorum"
)

// checkVoters decides how a controller continues from Kafka's metadata log. The only voter adopts the log. Any other
// node discards it and waits to be added, provided that the running quorum confirms that it is not a voter.
func (d *Directories) checkVoters(ctx context.Context, t *Takeover, send SendFunc) error {
	static, err := d.staticVoters()
	if err != nil {
		return err
	}
	if t.log.HasOtherVoters(d.id) {
		t.rejoin = true
		t.leaderEpoch, err = d.confirmNotVoter(ctx, t.log, send)
		if err != nil {
			t.problem("%v", err)
		} else if len(static) > 1 {
			// If Kafka were started again on two emptied logs, they would be a majority of that list, and elect a
			// leader.
			t.problem("controller.quorum.voters is set, but the quorum is dynamic: replace it with " +
				"controller.quorum.bootstrap.servers, listing all controllers as host:port")
		}
		return nil
	}
	if len(static) > 1 && t.log.KRaftVersion == 0 {
		t.problem("controller.quorum.voters names %d voters, but only a single voter is taken over", len(static))
	}
	t.problems = append(t.problems, t.log.Problems(t.self)...)
	return nil
}

const (
	// confirmTimeout is how long a starting node looks for the quorum's leader. It covers an election.
	confirmTimeout  = 15 * time.Second
	confirmInterval = 100 * time.Millisecond
)

var errStillVoter = errors.New("this node is still a voter")

// confirmNotVoter returns the leader's epoch once a majority of the voters has a log in which this node is not a voter.
// The local log cannot prove that: it may lack the removal, or end in one that was never committed.
func (d *Directories) confirmNotVoter(
	ctx context.Context, local *quorum.KafkaLog, send SendFunc,
) (leaderEpoch int32, err error) {
	const advice = "Stele and Kafka cannot vote together; start Kafka here again, and follow `stele migrate status`"
	if local.KRaftVersion == 0 && slices.Contains(local.Voters, d.id) {
		return 0, fmt.Errorf("%w of a static quorum (voters %v): %s", errStillVoter, local.Voters, advice)
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	addresses := d.quorumAddresses(local)
	var first *brokers.Quorum // the earliest view of the current leader
	err = errors.New("no controller is configured")
	for i := 0; len(addresses) > 0; i++ {
		addr := addresses[i%len(addresses)]
		switch q, failure := d.describeQuorumAt(ctx, controllerAt{send, addr}); {
		case ctx.Err() != nil:
		case failure != nil:
			err = fmt.Errorf("%s: %w", addr, failure)
		case q.LeaderEpoch < local.Epoch:
			err = fmt.Errorf("%s leads epoch %d, but this node has seen epoch %d", addr, q.LeaderEpoch, local.Epoch)
		case slices.ContainsFunc(q.CurrentVoters, func(v replicaState) bool { return v.ReplicaID == d.id }):
			return 0, fmt.Errorf("%w of the quorum that node %d leads: %s", errStillVoter, q.LeaderID, advice+
				fmt.Sprintf("; if that node runs Stele already, run `stele quorum remove %d`, start Stele "+
					"here, and add this voter again", d.id))
		default:
			if first == nil || first.LeaderEpoch != q.LeaderEpoch {
				first = q
			}
			if majorityHas(q, first) {
				return q.LeaderEpoch, nil
			}
			err = errors.New("a majority of the voters is behind the leader")
		}
		if !chans.Sleep(ctx, confirmInterval) {
			addresses = nil
		}
	}
	return 0, fmt.Errorf("the metadata log has the voters %v, and no active controller confirms that this node was "+
		"removed (%w): start the other voters, and follow `stele migrate status`", local.Voters, err)
}

type replicaState = kmsg.DescribeQuorumResponseTopicPartitionReplicaState

// majorityHas reports whether a majority of the voters in now has all that the same leader had in an earlier view.
func majorityHas(now, earlier *brokers.Quorum) bool {
	end, count := earlier.HighWatermark, 0
	for _, v := range earlier.CurrentVoters {
		end = max(end, v.LogEndOffset)
	}
	for _, v := range now.CurrentVoters {
		if v.LogEndOffset >= end {
			count++
		}
	}
	return end > 0 && count > len(now.CurrentVoters)/2
}

// quorumAddresses returns the controllers in the settings and in the log's voter set.
func (d *Directories) quorumAddresses(local *quorum.KafkaLog) []string {
	addresses, _ := d.config.QuorumBootstrapServers() // validated by Parse
	add := func(host string, port uint16) {
		if addr := net.JoinHostPort(host, strconv.Itoa(int(port))); !slices.Contains(addresses, addr) {
			addresses = append(addresses, addr)
		}
	}
	static, _ := d.config.QuorumVoters() // validated by Parse
	for _, v := range static {
		add(v.Host, v.Port)
	}
	for _, v := range local.VoterSet {
		for _, e := range v.Endpoints {
			if slices.Index(d.config.List(config.ControllerListenerNames), e.Name) == 0 {
				add(e.Host, e.Port)
			}
		}
	}
	return addresses
}

// SendFunc sends one request to the controller at addr (host:port), with this node's credentials.
type SendFunc func(ctx context.Context, addr string, req kmsg.Request) (kmsg.Response, error)

// controllerAt sends requests to one other controller.
type controllerAt struct {
	send SendFunc
	addr string
}

func (c controllerAt) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	return c.send(ctx, c.addr, req)
}

// describeQuorumAt returns the quorum if the controller is the leader of this node's cluster.
func (d *Directories) describeQuorumAt(ctx context.Context, controller controllerAt) (*brokers.Quorum, error) {
	// DescribeQuorum has no cluster ID, but Fetch checks it before anything else.
	fetch := kmsg.NewPtrFetchRequest()
	fetch.ClusterID = &d.ClusterID
	resp, err := fetch.RequestWith(ctx, controller)
	if err != nil {
		return nil, err
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); !errors.Is(err, kerr.InvalidRequest) && err != nil {
		return nil, err
	}
	return brokers.RequestQuorum(ctx, controller)
}

// archiveKafkaLog saves Kafka's metadata log before a takeover changes it, and returns the archive's path. It keeps an
// existing archive of the same log, which an interrupted takeover made of the unchanged files.
func (d *Directories) archiveKafkaLog(k *quorum.KafkaLog) (string, error) {
	name := filepath.Join(d.MetadataDir, fmt.Sprintf("metadata-backup-kafka-%d-%d.tar", k.Epoch, k.EndOffset))
	if _, err := d.fs.Stat(name); err == nil {
		return name, nil
	}
	if err := archiveMetadata(d.fs, d.MetadataDir, name); err != nil {
		return "", fmt.Errorf("writing the backup %s (nothing was changed): %w", name, err)
	}
	return name, nil
}

// rejoin replaces the archived log of a former Kafka voter with an empty one, and releases the locks.
func (d *Directories) rejoin(t *Takeover, backup string) error {
	if err := quorum.Rejoin(d.fs, d.MetadataDir, t.self, t.leaderEpoch); err != nil {
		return fmt.Errorf("emptying the metadata log in %s: %w; start the node again", d.MetadataDir, err)
	}
	d.logger.Info("this node is not a voter; archived Kafka's metadata log and starting without a vote",
		"metadataDir", d.MetadataDir, "endOffset", t.log.EndOffset, "epoch", t.log.Epoch, "backup", backup)
	t.Release()
	return nil
}
