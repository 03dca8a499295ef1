package brokers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Adding and removing brokers takes several requests. Nothing is remembered between them: each step reads the state of the
// cluster and does what is missing, so an interrupted operation continues when it is run again, from any machine.

// The quorum gets voters up to maxVoters, beyond which commits only get slower. A removal replaces voters as far as is
// needed to keep minVoters.
const minVoters, maxVoters = 3, 5

// Resizer adds brokers to a cluster and removes them.
type Resizer struct {
	Client   *kgo.Client
	Access   ControllerAccess
	Progress admin.Progress
}

// Resized is the result of adding or removing brokers, or with a dry run the forecast.
type Resized struct {
	// Brokers is the state of the brokers. After a dry run, or without waiting, it is their state before any move.
	Brokers []extension.BrokerProgress `json:"brokers"`
	// Voters has the node IDs of the quorum afterwards, and VotersBefore those when the operation was called.
	Voters       []int32 `json:"voters"`
	VotersBefore []int32 `json:"votersBefore"`
	// VotersAreConfigured is set if Add has found all Voters in the settings of every running node.
	VotersAreConfigured bool `json:"votersAreConfigured,omitempty"`
}

// RemovalOptions configures Resizer.Remove.
type RemovalOptions struct {
	// DryRun only checks that the removal is possible.
	DryRun bool
	// CheckStarted makes a dry run also reject a removal that has started, and has met an obstacle since.
	CheckStarted bool
	// NoWait returns once the brokers are draining. The removal must then be run again to finish.
	NoWait bool
	// IfExists skips an ID that is not registered, instead of failing.
	IfExists bool
}

// Remove drains brokers, running or not, gives their votes to other controllers, and unregisters them. It has no time limit.
// If the removal is impossible, the error is a *RejectedError. A broker that has been removed before is no error.
func (r Resizer) Remove(ctx context.Context, ids []int32, o RemovalOptions) (result Resized, err error) {
	result.Brokers, err = describeBrokers(ctx, r.Client, ids)
	if err != nil {
		return result, err
	}
	var leaving []int32
	hasStarted := true
	for _, b := range result.Brokers {
		// An unknown ID is left in, so that the controller rejects it.
		if b.Registered || (!b.Removed && !o.IfExists) {
			leaving = append(leaving, b.ID)
			hasStarted = hasStarted && b.Mode == extension.Draining
		}
	}
	result.VotersBefore, err = r.voterIDs(ctx)
	result.Voters = result.VotersBefore
	if err != nil || len(leaving) == 0 {
		return result, err
	}
	successors, err := r.successors(ctx, result.VotersBefore, leaving)
	if err != nil {
		return result, err
	}
	// A removal that has started is not rejected any more. It shows an obstacle that has come up since, and waits.
	if !hasStarted || o.CheckStarted {
		_, err = Change(ctx, r.Client, "remove "+admin.NameBrokers(leaving), extension.BrokerChange{
			Action: extension.StartRemoval, Brokers: leaving, DryRun: o.DryRun, NewVoters: len(successors),
		})
		if err != nil {
			return result, err
		}
	}
	if o.DryRun || o.NoWait {
		result.Voters = admin.ExceptIDs(result.VotersBefore, leaving)
		for _, c := range successors {
			result.Voters = append(result.Voters, c.node)
		}
		return result, nil
	}
	err = await(ctx, 0, r.Progress, func() (string, error) {
		if waitingFor, err := r.continueRemoval(ctx, leaving); waitingFor != "" || err != nil {
			return waitingFor, err
		}
		return "", r.describe(ctx, ids, &result)
	})
	if _, isPermanent := errors.AsType[admin.Permanent](err); err != nil && !isPermanent {
		return result, fmt.Errorf("the removal of %s has not finished, and the cluster keeps moving replicas; run this "+
			"again to finish it, or `stele broker resume` to cancel it: %w", admin.NameBrokers(leaving), err)
	}
	return result, err
}

// continueRemoval does the next step of a removal. It returns what remains, or "" once the brokers are unregistered.
func (r Resizer) continueRemoval(ctx context.Context, leaving []int32) (remaining string, err error) {
	brokers, err := describeBrokers(ctx, r.Client, leaving)
	if err != nil {
		return "", err
	}
	replicas := 0
	var voters []extension.BrokerProgress
	for _, b := range brokers {
		if b.Registered && b.Mode != extension.Draining {
			return "", admin.Permanent{Err: fmt.Errorf("someone has cancelled the removal of broker %d; `stele events --kind admin` "+
				"shows who, and `stele broker list` the state of the others", b.ID)}
		}
		replicas += b.Replicas
		if b.Voter {
			voters = append(voters, b)
		}
	}
	if replicas > 0 {
		return r.describeDrain(ctx, leaving, replicas)
	}
	if len(voters) > 0 {
		// The votes go last: until here `stele broker resume` restores everything, and the quorum keeps its redundancy.
		return r.moveVote(ctx, leaving, voters)
	}
	finished, err := Change(ctx, r.Client, "unregister "+admin.NameBrokers(leaving),
		extension.BrokerChange{Action: extension.FinishRemoval, Brokers: leaving})
	if finished.Rejected {
		return strings.Join(finished.Obstacles, "; "), nil // something has changed since the description
	}
	return "", err
}

// describeDrain returns a line of progress for brokers that still have replicas.
func (r Resizer) describeDrain(ctx context.Context, leaving []int32, replicas int) (string, error) {
	status, err := DescribeBalancer(ctx, r.Client)
	if err != nil {
		return "", err
	}
	line := fmt.Sprintf("%s left on %s", humanize.Plural(replicas, "replica"), admin.NameBrokers(leaving))
	if status.BytesLeft > 0 {
		line += ", " + status.Remaining()
	}
	if status.Paused {
		return line + "; the balancer is paused, and `stele balancer resume` continues it", nil
	}
	if status.Waiting != "" {
		line += "; " + status.Waiting
	}
	for _, blocked := range status.Blocked {
		if slices.Contains(leaving, blocked.Broker) {
			return line + "; " + DescribeBlocked(blocked), nil // `stele balancer status` has the others
		}
	}
	return line, nil
}

// moveVote makes one change of the quorum: it adds a successor, or else removes one of the leaving voters.
func (r Resizer) moveVote(
	ctx context.Context, leaving []int32, leavingVoters []extension.BrokerProgress,
) (remaining string, err error) {
	voters, err := r.voterIDs(ctx)
	if err != nil {
		return "", err
	}
	successors, err := r.successors(ctx, voters, leaving)
	if err != nil {
		return "", err
	}
	if len(successors) > 0 {
		return changingVoters, r.addVoter(ctx, successors[0])
	}
	// A stopped voter goes first, because the quorum may have no majority to spare while it counts. The active controller
	// goes last, because its removal causes an election.
	next := leavingVoters[0]
	for _, b := range leavingVoters {
		if b.Fenced || (next.ActiveController && !next.Fenced) {
			next = b
		}
	}
	// The drain can take days, and a voter that stays may have failed or gone into maintenance since the first check.
	check, err := Change(ctx, r.Client, "check the quorum",
		extension.BrokerChange{Action: extension.StartRemoval, Brokers: []int32{next.ID}, DryRun: true})
	if check.Rejected {
		return fmt.Sprintf("node %d keeps its vote for now: %s", next.ID, strings.Join(check.Obstacles, "; ")), nil
	}
	if err != nil {
		return "", err
	}
	limited, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	if _, err := RemoveVoter(limited, r.Client, next.ID, "", false); err != nil {
		return "", err
	}
	r.Progress(fmt.Sprintf("node %d is no longer a voter", next.ID))
	return changingVoters, nil
}

// Add lets brokers that were removed register again, waits until all of the brokers are running, and gives their controllers
// a vote while the quorum has fewer than five. It gives up after timeout.
func (r Resizer) Add(ctx context.Context, ids []int32, timeout time.Duration) (result Resized, err error) {
	what := "add " + admin.NameBrokers(ids)
	err = await(ctx, timeout, r.Progress, func() (string, error) {
		// A node that is restarted to take the new ones into its settings may be the only one, so this is retried too.
		readmit := extension.BrokerChange{Action: extension.Readmit, Brokers: ids}
		state, err := Change(ctx, r.Client, "allow the registration", readmit)
		if err != nil {
			return "", err
		}
		if waitingFor, err := awaitedStart(state.Brokers); waitingFor != "" || err != nil {
			return waitingFor, err
		}
		if err := r.describe(ctx, ids, &result); err != nil {
			return "", err
		}
		if result.VotersBefore == nil {
			result.VotersBefore = result.Voters
		}
		return r.giveVote(ctx, ids, result.Voters)
	})
	if err != nil {
		return result, fmt.Errorf("%s: %w", what, err)
	}
	result.VotersAreConfigured = votersAreConfigured(ctx, r.Client)
	return result, nil
}

// awaitedStart says which of the brokers is not running yet, or returns "".
func awaitedStart(brokers []extension.BrokerProgress) (string, error) {
	for _, b := range brokers {
		switch {
		case !b.Registered:
			return fmt.Sprintf("broker %d has not registered: start it, or restart it if it has run since its removal", b.ID), nil
		case b.Mode == extension.Draining:
			return "", admin.Permanent{Err: fmt.Errorf("broker %d is being removed; `stele broker resume %[1]d` cancels that", b.ID)}
		case b.Fenced:
			return fmt.Sprintf("broker %d is fenced: it is starting, or has stopped", b.ID), nil
		}
	}
	return "", nil
}

// giveVote adds one of the nodes to the voters. It returns "" if none is left to add.
func (r Resizer) giveVote(ctx context.Context, ids, voters []int32) (remaining string, err error) {
	withoutVote := admin.ExceptIDs(ids, voters)
	if len(withoutVote) == 0 || len(voters) >= maxVoters {
		return "", nil
	}
	probes, err := r.probe(ctx)
	if err != nil {
		return "", err
	}
	for _, id := range withoutVote {
		at := slices.IndexFunc(probes, func(p admin.Probe) bool { return p.Broker.Broker == id })
		if at < 0 {
			return fmt.Sprintf("the bootstrap server does not know broker %d yet", id), nil
		}
		// Only the node itself knows whether it has the controller role.
		p := probes[at]
		if p.Failure != nil {
			return fmt.Sprintf("broker %d does not respond at %s: %s", id, p.Address(), p.Failure.Problem), nil
		}
		if p.Status != nil && p.Status.Controller != "" {
			return changingVoters, r.addVoter(ctx, candidate{id, p.Status.Controller})
		}
	}
	return "", nil
}

// candidate is a running controller without a vote.
type candidate struct {
	node    int32
	address string // Of its controller listener
}

// successors returns the controllers that should get a vote before the leaving nodes lose theirs.
func (r Resizer) successors(ctx context.Context, voters, leaving []int32) (successors []candidate, err error) {
	staying := len(admin.ExceptIDs(voters, leaving))
	if staying == len(voters) {
		return nil, nil
	}
	probes, err := r.probe(ctx)
	if err != nil {
		return nil, err
	}
	for _, p := range probes {
		id := p.Broker.Broker
		size := staying + len(successors)
		// Four voters tolerate no more failures than three, so the fifth is replaced too.
		isNeeded := size < minVoters || size == maxVoters-1
		isController := p.Failure == nil && p.Status != nil && p.Status.Controller != ""
		isAvailable := !p.Fenced && p.Mode == extension.InService && !slices.Contains(leaving, id)
		if isNeeded && isController && isAvailable && !slices.Contains(voters, id) {
			successors = append(successors, candidate{id, p.Status.Controller})
		}
	}
	return successors, nil
}

func (r Resizer) addVoter(ctx context.Context, c candidate) error {
	host, port, err := net.SplitHostPort(c.address)
	number, badPort := strconv.ParseUint(port, 10, 16)
	if err != nil || badPort != nil {
		return admin.Permanent{Err: fmt.Errorf("node %d reports %q as its controller listener, which is not host:port", c.node, c.address)}
	}
	ctx, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	if _, err := AddVoter(ctx, r.Client, r.Access, host, uint16(number)); err != nil {
		return err
	}
	r.Progress(fmt.Sprintf("node %d is now a voter", c.node))
	return nil
}

// probe contacts all registered brokers.
func (r Resizer) probe(ctx context.Context) ([]admin.Probe, error) {
	ctx, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	d, err := admin.Connect(ctx, r.Client, admin.QueryTimeout)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	probing, stop := context.WithTimeout(ctx, admin.QueryTimeout)
	defer stop()
	return d.Probe(probing), nil
}

// describe sets the brokers and the voters of result to their current state.
func (r Resizer) describe(ctx context.Context, ids []int32, result *Resized) (err error) {
	result.Brokers, err = describeBrokers(ctx, r.Client, ids)
	if err != nil {
		return err
	}
	result.Voters, err = r.voterIDs(ctx)
	return err
}

// voterIDs returns the node IDs of the voters, sorted.
func (r Resizer) voterIDs(ctx context.Context) (ids []int32, err error) {
	ctx, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	quorum, err := RequestQuorum(ctx, r.Client)
	if err != nil {
		return nil, err
	}
	for _, v := range quorum.CurrentVoters {
		ids = append(ids, v.ReplicaID)
	}
	slices.Sort(ids)
	return ids, nil
}

// checkHoldsNothing returns an error if a broker has replicas, or if the caller cannot see all topics. It uses only requests
// that Apache Kafka serves too.
func checkHoldsNothing(ctx context.Context, client *kgo.Client, id int32) error {
	d, err := admin.Connect(ctx, client, admin.QueryTimeout)
	if err != nil {
		return err
	}
	defer d.Close()
	replicas := 0
	var onlyCopies []string
	for _, t := range d.Topics {
		for _, p := range t.Partitions {
			if !slices.Contains(p.Replicas, id) {
				continue
			}
			replicas++
			// Without another member of the ISR, this broker may have acknowledged records that no other replica has.
			if len(admin.ExceptIDs(p.ISR, []int32{id})) == 0 {
				onlyCopies = append(onlyCopies, fmt.Sprintf("%s-%d", *t.Topic, p.Partition))
			}
		}
	}
	switch {
	case len(onlyCopies) > 0:
		return fmt.Errorf("unregister broker %d: it has %s, and the records of %s may be lost because no other replica is "+
			"in sync (%s); start it and run `stele broker remove %[1]d`, or pass --force if its disks are gone", id,
			humanize.Plural(replicas, "replica"), humanize.Plural(len(onlyCopies), "partition"),
			humanize.FirstNames(onlyCopies, ", ", 10))
	case replicas > 0:
		return fmt.Errorf("unregister broker %d: it has %s, which would stay assigned to it; run `stele broker remove "+
			"%[1]d`, which first restores them on other brokers, or pass --force", id, humanize.Plural(replicas, "replica"))
	case d.Bootstrap != nil && d.Bootstrap.HiddenTopics > 0:
		return fmt.Errorf("unregister broker %d: it may have replicas of %s that you may not describe; run `stele broker "+
			"remove %[1]d`, or pass --force", id, humanize.Plural(d.Bootstrap.HiddenTopics, "topic"))
	}
	return nil
}
