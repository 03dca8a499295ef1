package rules

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// MayHaveStrandedClients reports whether the rules need Snapshot.Stranded and Snapshot.HeardBy.
func (s *Snapshot) MayHaveStrandedClients() bool {
	isSuspected := slices.ContainsFunc(s.brokersWithClients(), func(b admin.Probe) bool { return b.Status.Clients.HasStranded })
	// A client may be busy with a broker that cannot tell us so.
	isIncomplete := slices.ContainsFunc(s.Brokers, func(b admin.Probe) bool { return b.Failure != nil || b.Fenced })
	return !isIncomplete && (isSuspected || len(s.abandonedLeaders()) > 0)
}

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(host)
	return host == "localhost" || (err == nil && address.IsLoopback())
}

// getsOwnAddress reports whether a client on another host is told that the brokers are at a loopback address.
func (s *Snapshot) getsOwnAddress(c activity.Stranded) bool {
	return !isLoopback(c.Host) && !slices.ContainsFunc(s.Brokers, func(b admin.Probe) bool { return !isLoopback(b.Host) })
}

// isApplication reports whether a stranded client needs more than metadata. Any other may be a monitoring tool.
func (s *Snapshot) isApplication(c activity.Stranded) bool {
	return c.SeeksCoordinator || s.getsOwnAddress(c)
}

// advertisedAddresses describes what the brokers tell their clients, with all listeners if the caller may see them.
func (s *Snapshot) advertisedAddresses() (lines []string) {
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		addresses := cmp.Or(s.brokerSetting(id, "advertised.listeners"), b.Address())
		lines = append(lines, fmt.Sprintf("broker %d advertises %s", id, addresses))
	}
	return lines
}

// checkLoopbackListeners reports the listeners for which some brokers advertise a loopback address, and others do not. One
// that is a loopback address on every broker is meant for local clients.
func (s *Snapshot) checkLoopbackListeners() (found []Finding) {
	local, evidence, isRoutable := map[string][]int32{}, map[string][]string{}, map[string]bool{}
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		listeners, _ := config.ParseListeners(s.brokerSetting(id, "advertised.listeners")) // the broker has validated it
		controllerNames := config.SplitList(strings.ToUpper(s.brokerSetting(id, "controller.listener.names")))
		for _, l := range listeners {
			name, address := l.Name, l.Address()
			isReported := b.Failure != nil && address == b.Address() // by checkBrokers
			if isReported || slices.Contains(controllerNames, name) {
				continue
			}
			evidence[name] = append(evidence[name], fmt.Sprintf("broker %d advertises %s", id, address))
			if isLoopback(l.Host) {
				local[name] = append(local[name], id)
			} else {
				isRoutable[name] = true
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(local)) {
		if !isRoutable[name] {
			continue
		}
		found = append(found, Finding{
			Check: LoopbackAdvertised, Severity: Warning, Nodes: local[name], Evidence: evidence[name],
			Summary: fmt.Sprintf("listener %s of %s is advertised with a loopback address, unlike that of other brokers: "+
				"it leads clients on other hosts to themselves", name, admin.NameBrokers(local[name])),
			Advice: "set advertised.listeners there to an address that the clients of this listener can reach, and restart",
		})
	}
	return found
}

// unheardBy returns the brokers that have certainly had no request from a host in the last minute.
func (s *Snapshot) unheardBy(host string) (ids []int32) {
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		mayBeSummed := slices.Contains(s.HeardBy[activity.Other], id)
		if s.HeardBy != nil && !mayBeSummed && !slices.Contains(s.HeardBy[host], id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// An abandonedLeader is a broker to which a client has stopped sending a topic's requests, although the broker still leads
// partitions of that topic, and the client still uses the topic on another broker.
type abandonedLeader struct {
	broker int32
	topic  string
	client activity.Client
}

func (s *Snapshot) abandonedLeaders() (found []abandonedLeader) {
	type use struct {
		topic  string
		client activity.Client
	}
	isActive := map[use]bool{}
	for _, flow := range s.flows() {
		for _, c := range flow.Clients {
			isActive[use{flow.Topic, c.Client}] = isActive[use{flow.Topic, c.Client}] || c.Now > 0
		}
	}
	for _, b := range s.brokersWithClients() {
		for _, flow := range b.Status.Clients.Flows {
			for _, c := range flow.Clients {
				hasStopped := c.Before > 0 && c.Now == 0 && isActive[use{flow.Topic, c.Client}]
				if hasStopped && s.leadsPartOf(b.Broker.Broker, flow.Topic) {
					found = append(found, abandonedLeader{b.Broker.Broker, flow.Topic, c.Client})
				}
			}
		}
	}
	return found
}

func (s *Snapshot) leadsPartOf(broker int32, topic string) bool {
	return slices.ContainsFunc(s.Partitions, func(p PartitionState) bool { return p.Leader == broker && p.ID.Topic == topic })
}

func describeStranded(c activity.Stranded) string {
	if c.SeeksCoordinator {
		return fmt.Sprintf("%s has asked where its coordinator is %s in about a minute, and has sent no request to it",
			clientName(c.Client), humanize.Plural(int(c.Lookups), "time"))
	}
	return fmt.Sprintf("%s has asked for the addresses of the brokers %s in about a minute, and has sent no other request",
		clientName(c.Client), humanize.Plural(int(c.Lookups), "time"))
}

// checkStranded reports the applications that reach a bootstrap server, but not the brokers that it names.
func (s *Snapshot) checkStranded() []Finding {
	return append(s.strandedClients(true), s.strandedClients(false)...)
}

// strandedClients reports either the stranded clients that have written or read records before, or the others. Anyone
// can keep asking for metadata, so the finding about the others is quiet.
func (s *Snapshot) strandedClients(established bool) []Finding {
	f := Finding{
		Check: ClientsStranded, Severity: Critical, Quiet: !established,
		Advice: "try the advertised addresses from those hosts; open the firewall for them, or set advertised.listeners to " +
			"addresses that those hosts can resolve and reach, and restart the brokers",
	}
	var hosts []string
	for _, c := range s.Stranded {
		if !s.isApplication(c) || s.isEstablished(c.Principal, c.Host) != established {
			continue
		}
		hosts = distinct(hosts, []string{c.Host})
		f.Evidence = append(f.Evidence, describeStranded(c))
		if s.getsOwnAddress(c) {
			f.Advice = "a loopback address leads a client on another host to itself: " +
				"set advertised.listeners to addresses that those hosts can reach, and restart the brokers"
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	f.Summary = fmt.Sprintf("clients at %s reach a bootstrap server, but not the advertised address of a broker that they need",
		listOf(hosts))
	if unheard := s.unheardBy(hosts[0]); len(hosts) == 1 && len(unheard) > 0 {
		f.Summary += fmt.Sprintf(": no request from there arrives at %s", admin.NameBrokers(unheard))
	}
	f.Evidence, f.subject = append(s.advertisedAddresses(), f.Evidence...), fmt.Sprint(hosts)
	return []Finding{f}
}

// strandedNotes describes the clients that may not reach a broker, but may also not need it.
func (s *Snapshot) strandedNotes() (notes []string) {
	for _, a := range s.abandonedLeaders() {
		if slices.Contains(s.unheardBy(a.client.Host), a.broker) {
			notes = append(notes, fmt.Sprintf("%s has stopped using topic %s on broker %d, but not on other brokers, and no request "+
				"from its host arrives there: unless it no longer needs those partitions, a firewall or a route may block it",
				clientName(a.client), a.topic, a.broker))
		}
	}
	for _, c := range s.Stranded {
		// A client that cannot connect backs off. One that asks faster is in a loop, which is a habit.
		const maxRetries = 1200
		if !s.isApplication(c) && !isMirrorLink(c.Client) && c.Lookups <= maxRetries {
			notes = append(notes, describeStranded(c)+": unless it is a monitoring tool, check that it can reach their "+
				"advertised.listeners")
		}
	}
	return notes
}
