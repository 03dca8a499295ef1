package history

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

const (
	// pastTimeout bounds ReadPast, and pastProbeTimeout the part of that time which a hung broker can use up.
	pastTimeout      = 12 * time.Second
	pastProbeTimeout = 2 * time.Second
)

// Past is what a cluster remembers of a period.
type Past struct {
	// ReadAt is when it was read. Nothing is known of later times.
	ReadAt time.Time `json:"readAt"`
	// Watch is the most recent copy of the incidents, or nil if no node has supplied a copy.
	Watch *extension.WatchStatus `json:"watch"`
	Nodes []nodehistory.History  `json:"nodes"`
	// Events are from the brokers' memory and the events topic, which also has the changes of brokers that are down.
	Events []*events.Event `json:"events"`
	// Missing describes each source that could not be read.
	Missing []string `json:"missing"`
}

// ReadPast asks all brokers about a period, which must have a start. It needs no controller. It fails if no bootstrap
// server responds, the brokers are Apache Kafka's, or the client lacks DESCRIBE on the cluster.
func ReadPast(ctx context.Context, client *kgo.Client, period nodehistory.Period) (Past, error) {
	ctx, cancel := context.WithTimeout(ctx, pastTimeout)
	defer cancel()
	past := Past{ReadAt: time.Now().UTC()}
	d, err := admin.Connect(ctx, client, pastProbeTimeout)
	if err != nil {
		return past, err
	}
	defer d.Close()
	if d.Bootstrap == nil {
		return past, admin.WrapError("read the history", admin.ErrNotSupported)
	}
	if d.Bootstrap.Denied {
		return past, errors.New("read the history: this needs DESCRIBE on the cluster")
	}
	reader := NewEventReader(client)
	var queries sync.WaitGroup
	queries.Go(func() { past.Events, _ = reader.NextAvailable(ctx) }) // reader.Missing has the failures
	var controllers []int32
	probing, stop := context.WithTimeout(ctx, pastProbeTimeout)
	defer stop()
	queries.Go(func() { controllers = dedicatedControllers(probing, d) })
	d.Probe(probing)
	past.readIncidents(ctx, d, period)
	past.readNodes(ctx, d, period)
	queries.Wait()
	past.noteMissing("some events are unknown", reader.Missing)
	for _, id := range controllers {
		past.Missing = append(past.Missing, fmt.Sprintf("the restarts of controller %d are only on its own disk; run "+
			"`stele debug bundle --config FILE` on its machine", id))
	}
	past.Events = slices.DeleteFunc(past.Events, func(e *events.Event) bool { return !period.Contains(e.Time) })
	return past, nil
}

// dedicatedControllers returns the voters that are no brokers, or nothing if the quorum does not respond.
func dedicatedControllers(ctx context.Context, d *admin.Direct) (ids []int32) {
	quorum, err := brokers.QueryQuorum(ctx, d)
	if err != nil {
		return nil
	}
	for _, voter := range quorum.CurrentVoters {
		if !slices.ContainsFunc(d.Brokers, func(b admin.Broker) bool { return b.Broker == voter.ReplicaID }) {
			ids = append(ids, voter.ReplicaID)
		}
	}
	return ids
}

// DescribeMissing says in one line what is missing and why. Semicolons separate the errors of an errors.Join.
func DescribeMissing(what string, err error) string {
	return humanize.OneLine(what + ": " + strings.ReplaceAll(err.Error(), "\n", "; "))
}

func (p *Past) noteMissing(what string, err error) {
	if err != nil {
		p.Missing = append(p.Missing, DescribeMissing(what, err))
	}
}

func (p *Past) readIncidents(ctx context.Context, d *admin.Direct, period nodehistory.Period) {
	copies, err := admin.FanOut(d, func(_ int32, conn *kgo.Broker) (extension.WatchStatus, error) {
		return call.Incidents.Send(ctx, conn, extension.IncidentQuery{Since: period.Since, Until: period.Until})
	})
	for _, status := range copies {
		if p.Watch == nil || status.CheckedAt.After(p.Watch.CheckedAt) {
			p.Watch = &status
		}
	}
	if p.Watch == nil {
		p.noteMissing("the incidents could not be read", err)
	}
}

func (p *Past) readNodes(ctx context.Context, d *admin.Direct, period nodehistory.Period) {
	histories, err := admin.FanOut(d, func(_ int32, conn *kgo.Broker) (nodehistory.History, error) {
		return call.History.Send(ctx, conn, period)
	})
	for _, id := range slices.Sorted(maps.Keys(histories)) {
		p.Nodes = append(p.Nodes, histories[id])
	}
	p.noteMissing("the history of some brokers could not be read", err)
	for _, b := range d.Brokers {
		if b.Fenced {
			p.Missing = append(p.Missing, fmt.Sprintf("broker %d is down, so its history could not be read", b.Broker))
		}
	}
}

// AllEvents returns Events and the changes of all Nodes, each event once, oldest first.
func (p Past) AllEvents() (all []*events.Event) {
	seen := map[events.ID]bool{}
	add := func(recorded []*events.Event) {
		for _, e := range recorded {
			// A debug bundle can have null in place of an event.
			if e != nil && !seen[e.ID] {
				seen[e.ID] = true
				all = append(all, e)
			}
		}
	}
	// The nodes come first: without ACLs, a client can write an event with the same ID to the topic.
	for _, node := range p.Nodes {
		add(node.Changes)
	}
	add(p.Events)
	slices.SortStableFunc(all, func(a, b *events.Event) int { return a.Time.Compare(b.Time) })
	return all
}

// AddStoredChanges adds the changes of a period on the brokers' disks to the first result of Next. gaps describes the
// brokers that have failed. A client without DESCRIBE on the cluster gets no further events.
func (r *EventReader) AddStoredChanges(
	ctx context.Context, recorded []*events.Event, period nodehistory.Period,
) (all []*events.Event, gaps []string) {
	histories, err := admin.CallBrokers(ctx, r.client, "read the history of", call.History, period)
	for _, failure := range append(histories.Missing, err) {
		if failure != nil && !admin.IsDenied(failure) {
			gaps = append(gaps, failure.Error())
		}
	}
	all = Past{Nodes: histories.Values, Events: recorded}.AllEvents()
	// A change that was made since Next would otherwise be returned again by the next call.
	for _, last := range r.rings {
		all = slices.DeleteFunc(all, func(e *events.Event) bool {
			return e.Incarnation == last.Incarnation && e.Sequence > r.lastSequence[e.Incarnation]
		})
	}
	return all, gaps
}
