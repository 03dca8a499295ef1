package rules

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Surroundings is what the brokers know about the topics and clients around a group. What is unknown is empty.
type Surroundings struct {
	// PartitionCounts has the topics that members subscribe to, or else those with commits, with 0 for one that does not exist.
	PartitionCounts map[string]int
	// Activity and Symptoms cover all clients, not only those of the group.
	Activity clients.Activity
	Symptoms []activity.Symptom
	// IsActivityPartial is set if a broker has not sent its part of Activity.
	IsActivityPartial bool
}

// An observer derives the observations of one Explanation.
type observer struct {
	*Explanation
	Surroundings Surroundings
	facts        *Group // its positions are in the order of Partitions

	clients     map[string]bool          // present and past members, as events.Client formats them
	firstJoin   time.Time                // zero if no event shows a join
	byTopic     map[string][]int         // indexes of Partitions
	autoCreated map[string]*events.Event // by topic
	traffic     map[string]*topicTraffic
	fetches     int64 // Fetch requests of the clients

	hasLostOffsets bool // some have expired or were deleted
}

// topicTraffic is what clients did with a topic in the window of Surroundings.Activity.
type topicTraffic struct {
	writers                        []string
	written, fetched, fetchedByOwn int64 // bytes; fetchedByOwn counts only the group's clients
}

// observe sets Observations, with causes before their effects.
func (x *Explanation) observe(s *GroupSnapshot) {
	facts := s.Progress
	x.Observations = []Finding{}
	o := &observer{
		Explanation: x, Surroundings: s.Surroundings, facts: facts, clients: map[string]bool{}, byTopic: map[string][]int{},
		autoCreated: map[string]*events.Event{}, traffic: map[string]*topicTraffic{},
	}
	for _, m := range x.Members {
		o.clients[events.Client(m.ClientID, m.Host)] = true
	}
	for i, p := range x.Partitions {
		o.byTopic[p.Topic] = append(o.byTopic[p.Topic], i)
	}
	o.indexEvents(s.Events)
	o.indexTraffic()

	o.observeRequests()
	o.observeMissingTopics()
	o.observeNewGroup()
	o.observeRates()
	// During a rebalance assignments are incomplete. Share and streams groups do not assign each partition once.
	hasPlainAssignment := x.State == "Stable" && !facts.Share &&
		!slices.ContainsFunc(x.Members, func(m groups.GroupMember) bool { return m.Tasks != nil })
	if hasPlainAssignment {
		o.observeUnowned()
		o.observeApplications()
		o.observeBalance()
		o.observeCommits()
	}
	if len(x.Members) == 0 && len(facts.Consumed()) > 0 {
		o.observeUnowned()
	}
	o.observeWrites()
	o.observeFetchWaits()
}

func (o *observer) add(observation Finding) {
	observation.Severity = Info
	o.Observations = append(o.Observations, observation)
}

func (o *observer) topics() []string { return slices.Sorted(maps.Keys(o.byTopic)) }

func (o *observer) indexEvents(recorded []*events.Event) {
	for _, e := range recorded {
		switch {
		case e.Kind == events.MemberJoined && e.Group == o.Group:
			o.clients[e.Actor] = true
			if o.firstJoin.IsZero() {
				o.firstJoin = e.Time
			}
		case e.Kind == events.OffsetRemoved && e.Group == o.Group:
			o.hasLostOffsets = true
		case isAutoCreation(e):
			o.autoCreated[e.Topic] = e
		}
	}
}

func (o *observer) isOwn(c activity.Client) bool { return o.clients[events.Client(c.ID, c.Host)] }

func (o *observer) trafficOf(topic string) *topicTraffic {
	if o.traffic[topic] == nil {
		o.traffic[topic] = &topicTraffic{}
	}
	return o.traffic[topic]
}

func (o *observer) indexTraffic() {
	for _, report := range o.Surroundings.Activity.Brokers {
		for i := range report.Rows {
			row := &report.Rows[i]
			if row.Topic == "" {
				if row.API == "Fetch" && o.isOwn(row.Client) {
					o.fetches += row.Requests
				}
				continue
			}
			t := o.trafficOf(row.Topic)
			t.written += row.BytesIn
			t.fetched += row.BytesOut
			if row.BytesIn > 0 {
				t.writers = append(t.writers, events.Client(row.ID, row.Host))
			}
			if o.isOwn(row.Client) {
				t.fetchedByOwn += row.BytesOut
			}
		}
	}
}
