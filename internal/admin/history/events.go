package history

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// eventReadTimeout bounds how long an unresponsive broker delays the events of the others.
const eventReadTimeout = 5 * time.Second

// EventReader merges events from the brokers' in-memory buffers and from the event topic, which also has those of
// earlier processes. Either source is sufficient. It is not safe for concurrent use.
type EventReader struct {
	client       *kgo.Client
	rings        map[int32]events.ID // last event read from each broker
	topicID      [16]byte
	offset       int64             // next offset to fetch from the topic
	lastSequence map[string]int64  // the last sequence that was returned, by incarnation
	groupOf      map[string]string // group by actor; "" if the actor is in several groups
	Missing      error             // why the last call of Next could not read a broker or the topic
}

// NewEventReader returns a reader that starts at the oldest available event.
func NewEventReader(client *kgo.Client) *EventReader {
	return &EventReader{
		client: client, rings: map[int32]events.ID{}, lastSequence: map[string]int64{}, groupOf: map[string]string{},
	}
}

// Next returns the events not returned before, oldest first, and descriptions of possible gaps. It fails only if no
// source can be read.
func (r *EventReader) Next(ctx context.Context) (recorded []*events.Event, gaps []string, err error) {
	cluster, err := admin.RequestMetadata(ctx, r.client, events.Topic)
	r.Missing = err
	if err != nil {
		return nil, nil, admin.WrapError("read events", err)
	}
	limited, cancel := context.WithTimeout(ctx, eventReadTimeout)
	defer cancel()
	pages, errs := make([]events.Page, len(cluster.Brokers)), make([]error, len(cluster.Brokers))
	var all sync.WaitGroup
	for i, b := range cluster.Brokers {
		all.Go(func() { pages[i], errs[i] = readRing(limited, r.client.Broker(int(b.NodeID)), r.rings[b.NodeID]) })
	}
	if t := cluster.Topics; len(t) == 1 && t[0].ErrorCode == 0 && len(t[0].Partitions) > 0 {
		if recorded, err = r.readTopic(limited, &t[0]); err != nil {
			gaps = append(gaps, fmt.Sprintf("events from before the brokers' last start may be missing: %s: %v",
				events.Topic, err))
			if p := t[0].Partitions[0]; p.Leader < 0 || p.LeaderEpoch > 0 || !kerr.IsRetriable(err) {
				// not just created
				r.unavailable(events.Topic, err)
			}
		}
	} else {
		r.Missing = admin.CheckNoneFenced(limited, r.client) // without the topic, a fenced broker's events are unavailable
	}
	all.Wait()
	for i, b := range cluster.Brokers {
		// Clients can write to the topic, so the broker's buffer takes precedence. Drop topic events that are newer
		// than the buffer: a real one arrives with the next call, and a forged sequence would hide later events.
		last := pages[i].Last
		recorded = slices.DeleteFunc(recorded, func(e *events.Event) bool {
			return errs[i] == nil && e.Incarnation == last.Incarnation && e.Sequence > last.Sequence
		})
		recorded, r.rings[b.NodeID] = append(pages[i].Events, recorded...), last
		if errs[i] != nil {
			r.unavailable(fmt.Sprint("broker ", b.NodeID), errs[i])
			errs[i] = admin.WrapError(fmt.Sprint("read the events of broker ", b.NodeID), errs[i])
			gaps = append(gaps, errs[i].Error())
		} else if pages[i].Lost > 0 {
			gaps = append(gaps, fmt.Sprintf("broker %d had more events than it could keep: %d are lost", b.NodeID,
				pages[i].Lost))
		}
	}
	if len(recorded) == 0 && len(errs) > 0 && !slices.Contains(errs, nil) {
		// No advertised address works. The bootstrap broker's events may explain why.
		limited, cancel := context.WithTimeout(ctx, eventReadTimeout)
		defer cancel()
		page, err := readRing(limited, r.client.SeedBrokers()[0], events.ID{})
		if recorded = page.Events; err != nil {
			return nil, nil, errs[0]
		}
	}
	slices.Sort(gaps)
	return r.merge(recorded), gaps, nil
}

// unavailable records that an event source failed. A broker without events and a denied request are not failures.
func (r *EventReader) unavailable(source string, err error) {
	if !admin.IsDenied(err) && !errors.Is(err, admin.ErrNotSupported) {
		r.Missing = errors.Join(r.Missing, fmt.Errorf("the events of %s could not be read", source))
	}
}

// merge sorts and deduplicates events. It attributes an out-of-range fetch or a throttle to a group if the client has
// joined exactly one.
func (r *EventReader) merge(recorded []*events.Event) []*events.Event {
	slices.SortStableFunc(recorded, func(a, b *events.Event) int { return cmp.Compare(a.Sequence, b.Sequence) })
	var fresh []*events.Event
	for _, e := range recorded {
		if e.Sequence <= r.lastSequence[e.Incarnation] {
			continue
		}
		fresh, r.lastSequence[e.Incarnation] = append(fresh, e), e.Sequence
		if e.Kind == events.MemberJoined {
			if group, known := r.groupOf[e.Actor]; !known {
				r.groupOf[e.Actor] = e.Group
			} else if group != e.Group {
				r.groupOf[e.Actor] = ""
			}
		}
	}
	for _, e := range fresh {
		if e.Kind == events.OutOfRange || e.Kind == events.OffsetReset || e.Kind == events.Throttle {
			e.Group = r.groupOf[e.Actor]
		}
	}
	slices.SortStableFunc(fresh, func(a, b *events.Event) int { return a.Time.Compare(b.Time) })
	return fresh
}

// readRing returns a broker's buffered events after last. On error it returns those read so far.
func readRing(ctx context.Context, broker *kgo.Broker, last events.ID) (events.Page, error) {
	read := events.Page{Last: last, More: true}
	for read.More {
		page, err := call.Events.Send(ctx, broker, read.Last)
		if err != nil {
			return read, err
		}
		page.Events = append(read.Events, page.Events...)
		read = page
	}
	return read, nil
}

// readTopic returns the new events in the topic. On error it returns those read so far.
func (r *EventReader) readTopic(
	ctx context.Context, t *kmsg.MetadataResponseTopic,
) (recorded []*events.Event, err error) {
	at := admin.NewPartitionLeader(t.TopicID, events.Topic, t.Partitions[0].Partition, t.Partitions[0].Leader)
	if at.Leader < 0 {
		return nil, kerr.LeaderNotAvailable
	}
	if r.topicID != t.TopicID {
		r.offset, err = at.LogStart(ctx, r.client)
		if err != nil {
			return nil, err
		}
		r.topicID = t.TopicID
	}
	for from := int64(-1); from < r.offset; {
		from = r.offset
		batches, err := at.Fetch(ctx, r.client, from, 4<<20)
		if err != nil {
			r.topicID = [16]byte{} // restart at the log start offset next time
			return recorded, err
		}
		for b, err := range record.Batches(batches) {
			if err != nil {
				break // a response may end with a partial batch
			}
			for rec, err := range b.Records(record.InternalLimits) {
				// Brokers write UTC. Some other zone offsets unmarshal but fail to marshal.
				if e := new(events.Event); err == nil && json.Unmarshal(rec.Value, e) == nil &&
					e.Time.Location() == time.UTC {
					recorded = append(recorded, e)
				}
			}
			r.offset = b.NextOffset()
		}
	}
	return recorded, nil
}

// NextAvailable is like Next, but reports a failure as a gap.
func (r *EventReader) NextAvailable(ctx context.Context) (events []*events.Event, gaps []string) {
	events, gaps, err := r.Next(ctx)
	switch {
	case errors.Is(err, admin.ErrNotSupported):
		gaps = []string{"these brokers keep no events; the result is based on Kafka's APIs only"}
	case err != nil:
		gaps = []string{err.Error()}
	}
	return events, gaps
}

// Concerns reports whether an event is about the partition or its whole topic.
func Concerns(e *events.Event, at kafka.TopicPartition) bool {
	return e.Topic == at.Topic && (e.Partition < 0 || e.Partition == at.Partition)
}

// EventsOfLog returns the partition's events since its topic was last deleted; earlier ones refer to a different log.
func EventsOfLog(recorded []*events.Event, at kafka.TopicPartition) []*events.Event {
	of := []*events.Event{}
	for _, e := range recorded {
		if Concerns(e, at) {
			if of = append(of, e); e.Reason == events.TopicDeleted {
				of = append(of[:0], e)
			}
		}
	}
	return of
}
