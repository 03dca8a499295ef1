package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// shiftFactor is by how much a rate must rise to be worth a note.
	shiftFactor = 3
	// minShift is the least change, and heavyTraffic the least traffic that can burden a broker or a network, in bytes per
	// second.
	minShift     = 500
	heavyTraffic = 100_000
)

// flows sums the brokers' flows, busiest first.
func (s *Snapshot) flows() []activity.Flow {
	type key struct {
		topic string
		reads bool
	}
	sums := map[key]*activity.Flow{}
	for _, b := range s.brokersWithClients() {
		for _, flow := range b.Status.Clients.Flows {
			at := key{flow.Topic, flow.Reads}
			if sums[at] == nil {
				sums[at] = &activity.Flow{Topic: flow.Topic, Reads: flow.Reads}
			}
			addFlow(sums[at], flow)
		}
	}
	return activity.Busiest(slices.Collect(maps.Values(sums)))
}

func addFlow(sum *activity.Flow, flow activity.Flow) {
	sum.Add(flow.Rate)
	for _, client := range flow.Clients {
		at := slices.IndexFunc(sum.Clients, func(known activity.ClientRate) bool { return known.Client == client.Client })
		if at < 0 {
			sum.Clients = append(sum.Clients, client)
		} else {
			sum.Clients[at].Add(client)
		}
	}
}

// trafficNotes describes where most of the traffic is, and where it has risen.
func (s *Snapshot) trafficNotes() []string {
	flows := s.flows()
	notes := slices.Concat(dominantFlow(flows), s.busiestBroker())
	if !s.knowsEarlierTraffic() {
		return notes
	}
	for _, flow := range flows {
		// The earlier rate of a new topic includes the time before its creation, so steady traffic would look like a rise.
		isNew := slices.ContainsFunc(s.Recent, func(e *events.Event) bool { return e.Reason == events.TopicCreated && e.Topic == flow.Topic })
		if isNew || !hasRisen(flow.Rate) {
			continue
		}
		line := fmt.Sprintf("%s have risen from %s to %s (about the last 20 seconds, against the mean of the minutes before)",
			nameOf(flow), perSecond(flow.Before), perSecond(flow.Now))
		for _, client := range flow.Clients {
			if hasRisen(client.Rate) {
				line += fmt.Sprintf("; %s from %s to %s%s", clientName(client.Client), perSecond(client.Before), perSecond(client.Now),
					changeOfRecords(client.Earlier, client.Recent))
			}
		}
		notes = append(notes, line+"; this needs no action if you expect it")
	}
	return notes
}

// knowsEarlierTraffic is false if a broker has stopped or restarted lately. The traffic that it had before is then unknown, and
// its move to the others would look like a rise.
func (s *Snapshot) knowsEarlierTraffic() bool {
	const startTogether = 5 * time.Second
	var reaches []int64
	for _, b := range s.Brokers {
		if b.Status == nil || b.Status.Clients == nil {
			return false
		}
		reaches = append(reaches, b.Status.Clients.FlowsMs)
	}
	return len(reaches) > 0 && slices.Max(reaches)-slices.Min(reaches) <= startTogether.Milliseconds()
}

// changeOfRecords says if a producer's rate has changed because of the size of its records, and not their number.
func changeOfRecords(earlier, recent activity.Traffic) string {
	if earlier.Records == 0 || recent.Records == 0 {
		return ""
	}
	was, is := earlier.BytesIn/earlier.Records, recent.BytesIn/recent.Records
	if max(was, is) < 2*min(was, is) {
		return ""
	}
	change := fmt.Sprintf(", whose records take %s each instead of %s", humanize.Bytes(is), humanize.Bytes(was))
	wasCompressed, isCompressed := 2*earlier.UncompressedBytes < earlier.BytesIn, 2*recent.UncompressedBytes < recent.BytesIn
	if wasCompressed && !isCompressed {
		change += ", and which no longer compresses them"
	}
	return change
}

func hasRisen(r activity.Rate) bool {
	return r.Now >= shiftFactor*r.Before && r.Now-r.Before >= minShift
}

// dominantFlow describes the flow that makes up most of the clients' traffic, if there is one and it is heavy.
func dominantFlow(flows []activity.Flow) []string {
	var total float64
	for _, flow := range flows {
		total += flow.Now
	}
	at := slices.IndexFunc(flows, func(flow activity.Flow) bool { return flow.Now >= heavyTraffic && flow.Now > 0.6*total })
	if at < 0 {
		return nil
	}
	var clients []string
	for _, client := range flows[at].Clients {
		if client.Now == 0 {
			continue // it was busy earlier
		}
		rate := perSecond(client.Now)
		if client.Recent.UncompressedBytes > client.Recent.BytesIn/2 {
			rate += ", uncompressed"
		}
		clients = append(clients, fmt.Sprintf("%s (%s)", clientName(client.Client), rate))
	}
	return []string{fmt.Sprintf("%s take %s, which is %.0f%% of all clients' traffic; the busiest: %s", nameOf(flows[at]),
		perSecond(flows[at].Now), 100*flows[at].Now/total, strings.Join(clients, ", "))}
}

// busiestBroker describes a broker that has far more than its part of the clients' traffic.
func (s *Snapshot) busiestBroker() []string {
	var total, most float64
	var busiest int32
	var topic string
	for _, b := range s.Brokers {
		if b.Status == nil || b.Status.Clients == nil {
			return nil
		}
		var own float64
		var largest activity.Flow
		for _, flow := range b.Status.Clients.Flows {
			own += flow.Now
			if flow.Now > largest.Now {
				largest = flow
			}
		}
		total += own
		if own > most {
			most, busiest, topic = own, b.Broker.Broker, largest.Topic
		}
	}
	meanOfOthers := (total - most) / float64(max(len(s.Brokers)-1, 1))
	if len(s.Brokers) < 2 || most < heavyTraffic/10 || most < shiftFactor*meanOfOthers {
		return nil
	}
	return []string{fmt.Sprintf("broker %d serves %.0f%% of all clients' traffic (%s); its busiest topic is %s; this needs no "+
		"action unless that broker is slow, and then the topic needs more partitions or more varied keys", busiest,
		100*most/total, perSecond(most), topic)}
}

func nameOf(flow activity.Flow) string {
	if flow.Reads {
		return "reads of topic " + flow.Topic
	}
	return "writes to topic " + flow.Topic
}

func clientName(c activity.Client) string {
	if c == activity.OtherClients {
		return "many small clients"
	}
	return fmt.Sprintf("client %s at %s", c.ID, c.Host)
}

func perSecond(bytes float64) string { return humanize.Bytes(int64(bytes)) + "/s" }

// producersWithoutReplication names the producers that write to the topics with acks=0 or acks=1.
func (s *Snapshot) producersWithoutReplication(topics []string) (lines []string) {
	for _, flow := range s.flows() {
		for _, c := range flow.Clients {
			if c.Recent.UnreplicatedBatches > 0 && slices.Contains(topics, flow.Topic) {
				lines = append(lines, fmt.Sprintf("%s writes to %s with acks=0 or acks=1 instead of acks=all, so any of its "+
					"records among these are lost without an error; set acks=all in that client to prevent this",
					clientName(c.Client), flow.Topic))
			}
		}
	}
	return lines
}

// slowNetwork is the round-trip time from which a network is a finding, and not only a note. No distance on earth needs it.
const slowNetwork = 500 * time.Millisecond

// checkNetworks reports the peers whose packets wait in a full queue somewhere between them and a broker.
func (s *Snapshot) checkNetworks() []Finding {
	f := Finding{
		Check: NetworkSlow, Severity: Warning, Fix: "stele clients --sort traffic",
		Advice: "a link may be saturated, or a router, VPN or traffic shaper may delay the packets; if the traffic is near the " +
			"link's bandwidth, limit the busiest clients with a quota (`stele quota set`), or add bandwidth",
	}
	var peers []string
	for _, b := range s.brokersWithClients() {
		for _, n := range b.Status.Clients.PoorNetworks {
			// A stranger can delay its own packets. networkNotes describes such a host.
			isKnown := n.Broker >= 0 || s.isEstablishedHost(n.Host)
			if isKnown && n.RoundTripMs >= slowNetwork.Milliseconds() {
				f.Nodes, peers = distinct(f.Nodes, []int32{b.Broker.Broker}), distinct(peers, []string{peerOf(n)})
				f.Evidence = append(f.Evidence, describeNetwork(b.Broker.Broker, n))
			}
		}
	}
	f.Summary = fmt.Sprintf("the network delays requests between %s and %s by %s or more", admin.NameBrokers(f.Nodes),
		listOf(peers),
		humanize.Latency(slowNetwork))
	f.Evidence = slices.Concat(dominantFlow(s.flows()), f.Evidence)
	return f.ifAnyNode()
}
