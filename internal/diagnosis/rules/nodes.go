package rules

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// voterTimeout is the time without a fetch after which a voter counts as down.
const voterTimeout = 5 * time.Second

const timeoutAdvice = "a timeout does not show why: a firewall may drop the packets, the network may lose them (only the " +
	"large ones, if an MTU is wrong), the broker or its network may be overloaded, or its advertised.listeners may name " +
	"an address that clients cannot reach"

// broker returns a registered broker, or nil.
func (s *Snapshot) broker(id int32) *admin.Probe {
	at, ok := slices.BinarySearchFunc(s.Brokers, id, func(b admin.Probe, id int32) int {
		return int(b.Broker.Broker) - int(id)
	})
	if !ok {
		return nil
	}
	return &s.Brokers[at]
}

// failed reports whether a broker is known to be stopped, fenced or hung.
func (s *Snapshot) failed(id int32) bool {
	b := s.broker(id)
	return b == nil || b.Fenced || (b.Failure != nil && !s.Running[id])
}

// mayBeCutOff reports whether the network, and not the broker's machine, may have made its probe fail.
func mayBeCutOff(b *admin.Probe) bool {
	return b.FailedWith(admin.TimedOut) || b.FailedWith(admin.NoRoute)
}

func isolated(status *extension.NodeStatus) bool {
	return status != nil && status.MetadataLagMs > admin.StaleMetadata.Milliseconds()
}

func unreachableControllers(status *extension.NodeStatus) (lines []string) {
	for _, failure := range status.UnreachableControllers {
		lines = append(lines, fmt.Sprintf("broker %d cannot connect to %s", status.Node, failure))
	}
	return lines
}

// describeCut names the broken links in the finding about a broker that has lost the controller. status may be nil.
func describeCut(f *Finding, status *extension.NodeStatus) {
	if !isolated(status) {
		return
	}
	silent := slices.Sorted(maps.Keys(status.SilentBrokers))
	if len(silent) > 0 {
		f.Summary = fmt.Sprintf("broker %d is running, but the network between it and %s is interrupted", status.Node,
			admin.NameBrokers(silent))
		f.Advice = fmt.Sprintf("check the firewall and the routes between broker %d and %s, in both directions; no restart "+
			"is needed afterwards", status.Node, admin.NameBrokers(silent))
	}
	for _, id := range silent {
		f.Evidence = append(f.Evidence, fmt.Sprintf("no response from broker %d for %s", id, age(status.SilentBrokers[id])))
	}
	if status.TurnsApplicationsAway {
		f.Evidence = append(f.Evidence, "it turns applications away, so that they use the other brokers")
	}
}

func (s *Snapshot) checkController() []Finding {
	if s.QuorumFailure == nil {
		return nil
	}
	f := Finding{
		Check: NoController, Severity: Critical,
		Summary: "no active controller responds, so the cluster can neither replace a failed broker nor accept a change, " +
			"and this report may be out of date",
		Fix: "stele quorum status",
	}
	for _, b := range s.Brokers {
		if b.Failure != nil {
			f.Nodes = append(f.Nodes, b.Broker.Broker)
			f.Evidence = append(f.Evidence, fmt.Sprintf("node %d at %s: %s", b.Broker.Broker, b.Address(), b.Failure.Problem))
		} else if isolated(b.Status) {
			f.Evidence = append(f.Evidence, fmt.Sprintf("broker %d has had no contact with a controller for %s",
				b.Broker.Broker, humanize.Millis(b.Status.MetadataLagMs)))
		}
	}
	if own := slices.IndexFunc(s.Brokers, func(b admin.Probe) bool { return isolated(b.Status) }); own >= 0 {
		f.Evidence = append(f.Evidence, unreachableControllers(s.Brokers[own].Status)...)
	}
	if f.Evidence == nil {
		f.Evidence = []string{"DescribeQuorum failed: " + s.QuorumFailure.Problem}
	}
	s.adviseOnController(&f)
	s.adviseOnServingAlone(&f)
	return []Finding{f}
}

// adviseOnServingAlone adds to a NoController finding how to read the records of the surviving brokers.
func (s *Snapshot) adviseOnServingAlone(f *Finding) {
	var turningAway, servingAlone []int32
	for _, b := range s.brokersWithStatus() {
		if b.Status.TurnsApplicationsAway {
			turningAway = append(turningAway, b.Broker.Broker)
		}
		if b.Status.ServesAlone {
			servingAlone = append(servingAlone, b.Broker.Broker)
		}
	}
	if len(turningAway) > 0 {
		f.Evidence = append(f.Evidence, "applications are turned away by "+admin.NameBrokers(turningAway)+
			", because the nodes that do not respond may be running, and may have taken over")
	}
	if len(servingAlone) > 0 {
		f.Evidence = append(f.Evidence, "`stele cluster serve-alone` is in effect on "+admin.NameBrokers(servingAlone))
	} else if len(f.Nodes) > 0 || len(turningAway) > 0 {
		f.Advice += "; if you are sure that the other nodes are down, `stele cluster serve-alone` lets clients read what " +
			"the surviving brokers lead"
	}
}

// adviseOnController sets the advice of a NoController finding, whose Nodes are those that do not respond.
func (s *Snapshot) adviseOnController(f *Finding) {
	const ifLost = "; if a majority is lost for good, see `stele quorum recover --help`"
	var full, waiting []int32
	// The metadata log may use the reserve, so it waits only once that is gone too.
	isExhausted := func(dir brokers.LogDir) bool { return isFull(dir) && dir.Usable == 0 }
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		if !slices.ContainsFunc(s.Dirs[id], isFull) {
			continue
		}
		full = append(full, id)
		reachesControllers := b.Status != nil && len(b.Status.UnreachableControllers) == 0
		if reachesControllers && slices.ContainsFunc(s.Dirs[id], isExhausted) {
			waiting = append(waiting, id)
		}
	}
	switch {
	case len(f.Nodes) > 0:
		f.Advice = "start the stopped nodes, because more than half of the controllers must run, and check the network " +
			"between the nodes" + ifLost
	case 2*len(waiting) > len(s.Brokers): // the voters are unknown now, and a minority would not stop the quorum
		f.waitsForSpace = waiting
		f.Evidence = append(f.Evidence,
			"a disk of "+admin.NameBrokers(waiting)+" has no byte free, and a controller waits while it cannot write its metadata log")
		f.Advice, f.Fix = "free disk space on "+admin.NameBrokers(waiting)+"; if this finding stays, the controllers' logs say why", ""
	case len(full) > 0:
		f.Advice = "free disk space on " + admin.NameBrokers(full) + " first: a controller cannot work while the disk of its " +
			"metadata log is full; if this finding stays, the controllers' /readyz and logs say why"
	default:
		f.Advice = "every broker responds, so controllers on other nodes may be stopped, the voters may be unable to " +
			"reach each other, or their disks may be full or stalled; their /readyz and logs say which" + ifLost
	}
}

// rejection returns the error with which the cluster keeps rejecting the node of a broker, or "" if it does not. Such a
// node is running, although it serves no clients.
func (s *Snapshot) rejection(id int32) string {
	const maxSilence = 15 * time.Second // after that, the node may have been stopped
	b := s.broker(id)
	if b == nil {
		return ""
	}
	found := s.Symptoms(func(_ int32, y *activity.Symptom) bool {
		// On another host, it is a second node with this id, which says nothing about the registered one.
		return rejectsNode(y, id) && y.Host == b.Host && y.LatestMs < maxSilence.Milliseconds()
	})
	if len(found) == 0 {
		return ""
	}
	return found[0].Error
}

// rejectsNode reports whether a symptom shows that a node with this id is not accepted as a member of the cluster.
func rejectsNode(y *activity.Symptom, id int32) bool {
	isFromNode := overlap(y.ClientIDs, []string{fmt.Sprint("broker-", id), fmt.Sprint("controller-", id)})
	return isFromNode && (y.Error == "INCONSISTENT_CLUSTER_ID" || y.Error == "INVALID_REGISTRATION")
}

func (s *Snapshot) checkBrokerCount() []Finding {
	running := 0
	for _, b := range s.Brokers {
		if !b.Fenced {
			running++
		}
	}
	if running >= s.Options.Brokers {
		return nil
	}
	return []Finding{{
		Check: TooFewBrokers, Severity: Warning, Advice: "start the other brokers",
		Summary: fmt.Sprintf("%d of %d brokers are running", running, s.Options.Brokers),
	}}
}

// lastFailure returns the event with the error that has ended a broker, or nil if there is none or the broker has run since.
func (s *Snapshot) lastFailure(id int32) *events.Event {
	for _, e := range slices.Backward(s.Recent) {
		if e.Kind != events.BrokerChange || events.Decode[events.BrokerInfo](e).Broker != id {
			continue
		}
		if e.Reason == events.BrokerFailed {
			return e
		}
		if e.Reason == events.BrokerUnfenced {
			return nil
		}
	}
	return nil
}

func (s *Snapshot) checkBrokers() (found []Finding) {
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		f := Finding{Severity: Critical, Nodes: []int32{id}}
		if b.Failure != nil {
			f.Evidence = []string{fmt.Sprintf("its advertised address is %s: %s", b.Address(), b.Failure.Problem)}
		}
		switch {
		case s.isExcused(id) && s.failed(id) && s.impact(id) != Critical:
			continue // a note says so
		case b.Fenced && b.Failure == nil, b.Failure == nil && isolated(b.Status) && s.Quorum != nil:
			f.Check, f.Summary = BrokerIsolated, fmt.Sprintf("broker %d is running, but the cluster has stopped using it", id)
			if !b.Fenced {
				f.Summary = fmt.Sprintf("broker %d is running, but has lost contact with the controller", id)
			}
			if isolated(b.Status) {
				f.Evidence = []string{"no contact with the controller for " + humanize.Millis(b.Status.MetadataLagMs)}
				f.Evidence = append(f.Evidence, unreachableControllers(b.Status)...)
			}
			f.Advice = "wait if it is starting or stopping; otherwise check its /readyz (`stele ready` on its machine), its log " +
				"and its connection to the controllers"
			if isolated(b.Status) && len(unreachableControllers(b.Status)) > 0 {
				f.Advice = "check that those controllers run, and the firewall and the routes from this broker to their ports"
			}
			describeCut(&f, b.Status)
		case b.Failure == nil:
			continue
		case b.FailedWith(admin.HandshakeRejected):
			// A process has responded, so the broker is not down even if it is fenced, and no firewall is in the way.
			f.Check, f.Advice = AddressUnreachable, b.Failure.Advice
			f.Summary = fmt.Sprintf("the TLS handshake with broker %d fails at its advertised address %s", id, b.Address())
		case !b.Fenced && s.Running[id] && b.FailedWith(admin.TimedOut) && s.hasPoorNetwork(id):
			// The other nodes measure the same delays, so a wrong address is not needed to explain the timeout.
			f.Check, f.Summary = BrokerUnresponsive, fmt.Sprintf("broker %d does not respond in time, because its network "+
				"is slow or loses packets", id)
			f.Advice = "check its network interface, the cable or switch, and its bandwidth limits; if the timeouts go " +
				"on after that, check its advertised.listeners"
		case !b.Fenced && (s.Running[id] || b.FailedWith(admin.WrongBroker)):
			f.Check = AddressUnreachable
			f.Summary = fmt.Sprintf("broker %d is running, but cannot be reached at its advertised address %s", id,
				b.Address())
			f.Advice = "if clients cannot reach it either, set its advertised.listeners to an address that they can " +
				"reach and restart it, or open the firewall"
			if b.FailedWith(admin.TimedOut) { // other requests may still get through
				f.Summary = fmt.Sprintf("broker %d is running, but did not respond in time at its advertised address %s", id,
					b.Address())
				f.Advice = timeoutAdvice
			}
		case b.Fenced && s.rejection(id) != "":
			f.Check, f.isRejected = BrokerDown, true
			f.Summary = fmt.Sprintf("broker %d is running, but the cluster rejects it %s", id, errorCause(s.rejection(id)))
			f.Advice = advice[s.rejection(id)]
		case b.Fenced || (b.FailedWith(admin.ConnectionRefused) && (s.Quorum != nil || s.QuorumFailure != nil)):
			f.Check, f.Summary = BrokerDown, fmt.Sprintf("broker %d is down", id)
			f.Advice = fmt.Sprintf("start or restart it on %s; if it will not return, %s", b.Host, s.adviceForLostBroker(id))
			if mayBeCutOff(&b) { // only a refused connection shows that the process has ended
				f.Summary += ", hung or cut off from the network"
				f.Advice = "check its machine and its network; if the process has ended or hangs, " + f.Advice
			}
		default:
			f.Check, f.Summary = BrokerUnresponsive, fmt.Sprintf("broker %d does not respond", id)
			f.Advice = fmt.Sprintf("check the process on %s, the network and its advertised.listeners; restart it if "+
				"it hangs", b.Host)
		}
		if failure := s.lastFailure(id); failure != nil && f.Check == BrokerDown && !f.isRejected {
			f.Evidence = slices.Insert(f.Evidence, 0,
				fmt.Sprintf("it exited %s ago with an error: %s", humanize.Duration(s.Now.Sub(failure.Time)), failure.Cause))
			f.Advice = "remove the cause of that error first; then " + f.Advice
		}
		if b.FailedWith(admin.ClosedAtOnce) && !b.Fenced {
			// The process runs and the address leads somewhere. A broker without spare connections, such as Apache
			// Kafka, does this at a connection limit.
			f.Advice = "the cause is unknown; its log says whether max.connections or max.connections.per.ip has " +
				"rejected the connection, or whether its listener expects TLS or SASL"
		}
		if b.Fenced {
			f.Evidence = append(f.Evidence, "the cluster does not use it at present")
			f.Severity = s.impact(id)
		}
		if s.Quorum != nil && slices.Contains(s.votersDown(), id) {
			f.Evidence = append(f.Evidence, s.quorumMargin())
		}
		found = append(found, f)
	}
	return found
}

// votersDown returns the voters that do not follow the leader. The quorum must be known.
func (s *Snapshot) votersDown() (down []int32) {
	now := LastFetch(s.Quorum, s.Quorum.LeaderID)
	for _, v := range s.Quorum.CurrentVoters {
		b := s.broker(v.ReplicaID)
		stopped := b != nil && b.Fenced && b.FailedWith(admin.ConnectionRefused)
		stalled := s.EarlierQuorum != nil && (v.LastFetchTimestamp <= LastFetch(s.EarlierQuorum, v.ReplicaID) ||
			v.LogEndOffset < s.EarlierQuorum.HighWatermark)
		if v.ReplicaID != s.Quorum.LeaderID &&
			(stopped || stalled || now-v.LastFetchTimestamp > voterTimeout.Milliseconds()) {
			down = append(down, v.ReplicaID)
		}
	}
	return down
}

func (s *Snapshot) isVoter(id int32) bool {
	type voter = kmsg.DescribeQuorumResponseTopicPartitionReplicaState
	return slices.ContainsFunc(s.Quorum.CurrentVoters, func(v voter) bool { return v.ReplicaID == id })
}

func (s *Snapshot) quorumMargin() string {
	voters := len(s.Quorum.CurrentVoters)
	return fmt.Sprintf("%d of %d voting controllers work, and the cluster needs %d", voters-len(s.votersDown()),
		voters, voters/2+1)
}

func (s *Snapshot) checkVoters() (found []Finding) {
	if s.Quorum == nil {
		return nil
	}
	withoutVote := map[int32]bool{}
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		// A new controller must be in sync before it is added to the voters.
		if b.Status == nil || b.Status.WithoutVote == "" || (s.Options.InSync && !s.isVoter(id)) {
			continue
		}
		if b.Mode == extension.Draining {
			continue // its removal has taken the vote
		}
		f := Finding{
			Check: NoVote, Severity: Warning, Nodes: []int32{id}, Evidence: []string{s.quorumMargin()},
			Summary: fmt.Sprintf("the controller of node %d is running, but has no vote, so it cannot stand in for a failed one", id),
			Advice:  "add it to the voters, the controllers that run the cluster by majority, with this command",
			Fix:     "stele quorum add " + humanize.ShellQuote(b.Status.WithoutVote),
		}
		if s.isVoter(id) {
			f.Evidence = append(f.Evidence, "the voter with its node id has another metadata directory")
			f.Advice, f.Fix = "replace that voter", fmt.Sprintf("stele quorum remove %d && %s", id, f.Fix)
		}
		found, withoutVote[id] = append(found, f), true
	}
	for _, id := range s.votersDown() {
		if withoutVote[id] || (s.broker(id) != nil && s.failed(id)) { // reported with its broker
			continue
		}
		found = append(found, Finding{
			Check: VoterDown, Severity: Warning, Nodes: []int32{id}, Evidence: []string{s.quorumMargin()},
			Summary: fmt.Sprintf("the controller of node %d is down or behind", id),
			Advice: fmt.Sprintf("start it; if it is running, its /readyz says why it does not vote (`stele ready` on its "+
				"machine shows that); if it will not return, run `stele quorum remove %d`", id),
		})
	}
	return found
}

func (s *Snapshot) checkCertificates() (found []Finding) {
	type identity struct {
		subject string
		expiry  int64
	}
	index := map[identity]int{}
	for _, b := range s.brokersWithStatus() {
		for _, c := range b.Status.Expiring {
			key := identity{c.Subject, c.NotAfter.Unix()}
			if _, known := index[key]; !known {
				f := Finding{
					Check: CertificateExpiring, Severity: Warning, subject: fmt.Sprint(key, c.NotAfter.Before(s.Now)),
					object: fmt.Sprint(key),
					Summary: fmt.Sprintf("the certificate %s expires in %s", c.Subject,
						humanize.Duration(c.NotAfter.Sub(s.Now))),
					Evidence: []string{"it is valid until " + humanize.Time(&c.NotAfter)},
					Advice: "get a new certificate, with `stele init renew` if `stele init` made this one, and replace the file on " +
						"each of these nodes; it is reloaded within seconds, without a restart",
				}
				if c.NotAfter.Before(s.Now) {
					f.Severity = Critical
					f.Summary = fmt.Sprintf("the certificate %s has expired: new connections that depend on it fail", c.Subject)
				}
				index[key], found = len(found), append(found, f)
			}
			f := &found[index[key]]
			f.Nodes = slices.Compact(append(f.Nodes, b.Broker.Broker))
			f.Evidence = append(f.Evidence,
				fmt.Sprintf("node %d has it in the %s of listener %s", b.Broker.Broker, c.Store, c.Listener))
		}
	}
	return found
}
