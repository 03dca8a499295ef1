package migrate

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
)

const (
	twoVotersRisk = "Two voters remain, and the quorum needs both. If either fails, there is no controller until " +
		"it is back, and it cannot be removed. Do not restart them, and continue with the next steps soon."
	singleVoterRisk = "Node %d becomes the only voter. Until a second one is added, there is no controller while " +
		"it is down, so a broker failure leaves partitions without a leader. If its disk is lost, the quorum " +
		"must be recovered offline. Copy the backup to another host, and do not pause the migration here."
	handoverRisk = "There is no controller until node %d has started. Brokers keep serving their partitions, but " +
		"no leader is elected and admin requests wait. If %s does not start, start %s again."
)

// steps returns the steps that remain. It returns nil if the active controller is unknown.
func (s *snapshot) steps(to Software) (steps []Step) {
	leader := s.leader()
	if leader == nil || leader.Software == Unknown {
		return nil
	}
	handover := leader.Software != to
	add := func(risk string, tasks ...Task) { steps = append(steps, Step{tasks, risk}) }

	// A node that is down comes first. A voter must rejoin with the quorum's software.
	nodes, voters := slices.Clone(s.nodes), 0
	for i := range nodes {
		n := &nodes[i]
		if n.Voter {
			voters++
		}
		if n.Software == Unknown {
			n.Software = to
			if n.Voter {
				n.Software = leader.Software
			}
			add("", s.startTask(Start, n.ID, n.Software))
		}
	}
	if handover && voters > 1 && !s.dynamic && leader.Software == Kafka {
		add("Kafka cannot return to a static quorum.", Task{
			Action: UpgradeQuorum, Node: -1, Summary: "make the quorum dynamic, so that voters can be removed",
			Command: "stele cluster features upgrade kraft.version=1",
		})
	}
	// Nodes without a vote are switched while the quorum is still complete.
	for _, n := range slices.Backward(nodes) {
		if !n.Voter && n.Software != to {
			add("", s.startTask(Switch, n.ID, to))
		}
	}
	for _, n := range slices.Backward(nodes) {
		if !n.Voter || n.Leader || (!handover && n.Software == to) {
			continue
		}
		remove := Task{
			Action: RemoveVoter, Node: n.ID, Summary: fmt.Sprintf("remove node %d from the voters", n.ID),
			Command: fmt.Sprint("stele quorum remove ", n.ID),
		}
		switch voters--; voters {
		case 1:
			add(fmt.Sprintf(singleVoterRisk, leader.ID), backUpTask(leader.ID), remove)
		case 2:
			add(twoVotersRisk, remove)
		default:
			add("", remove)
		}
		if n.Software != to {
			add("", s.startTask(Switch, n.ID, to))
		}
	}
	if handover {
		add(fmt.Sprintf(handoverRisk, leader.ID, to.Name(), to.other().Name()), s.startTask(Switch, leader.ID, to))
	}
	for _, n := range nodes {
		if stays := n.Leader || (n.Voter && !handover && n.Software == to); n.Controller != "" && !stays {
			add("", Task{
				Action: AddVoter, Node: n.ID, Summary: fmt.Sprintf("add node %d to the voters", n.ID),
				Command: "stele quorum add " + humanize.ShellQuote(n.Controller),
			})
		}
	}
	return steps
}

func backUpTask(node int32) Task {
	return Task{
		Action: BackUp, Node: node, Summary: fmt.Sprintf("on node %d, back up the metadata", node),
		Command: "stele migrate archive-metadata --config server.properties",
	}
}

func (s *snapshot) startTask(action Action, node int32, with Software) Task {
	t := Task{Action: action, Node: node, Software: with, Command: "stele serve --config server.properties"}
	if with == Kafka {
		t.Command = "kafka-server-start.sh server.properties"
	}
	t.Summary = fmt.Sprintf("on node %d, stop %s and start %s", node, with.other().Name(), with.Name())
	if action == Start {
		t.Summary = fmt.Sprintf("node %d does not respond; start it with %s, unless it is starting", node,
			with.Name())
	}
	if len(s.list(node, "controller.quorum.voters")) > 1 {
		t.Summary += ", with controller.quorum.bootstrap.servers instead of controller.quorum.voters"
	}
	return t
}
