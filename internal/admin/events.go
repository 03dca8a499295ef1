package admin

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

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/ledger"
	"github.com/stelelog/stele/internal/record"
	"github.com/stelelog/stele/internal/wire"
)

// eventReadTimeout is how long a broker that does not answer may hold up what the others have to tell.
const eventReadTimeout = 5 * time.Second

var errNoLedger = errors.New("it keeps no events, as Apache Kafka does not; look into its log")

// EventReader reads a cluster's events from both places where they are: the rings of the brokers that answer, and the
// topic, which also has those of processes that have ended. Either is enough.
type EventReader struct {
	client       *kgo.Client
	rings        map[int32]ledger.ID // how far each broker's was read
	topicID      [16]byte
	offset       int64             // how far the topic was
	lastSequence map[string]int64  // the last sequence that was returned, by incarnation
	groupOf      map[string]string // by actor; "" for one that was seen in several groups
	Missing      error             // why the last call of next could not read a broker or the topic
}

func NewEventReader(client *kgo.Client) *EventReader {
	return &EventReader{client: client, rings: map[int32]ledger.ID{}, lastSequence: map[string]int64{}, groupOf: map[string]string{}}
}

// Next returns the events that it has not returned before, oldest first, and in words what may be missing among them.
// It fails when nothing could be read.
func (r *EventReader) Next(ctx context.Context) (events []*ledger.Event, gaps []string, err error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: new(ledger.Topic)}}
	cluster, err := req.RequestWith(ctx, r.client)
	if r.Missing = err; err != nil {
		return nil, nil, WrapError("read events", err)
	}
	limited, cancel := context.WithTimeout(ctx, eventReadTimeout)
	defer cancel()
	pages, errs := make([]ledger.Page, len(cluster.Brokers)), make([]error, len(cluster.Brokers))
	var all sync.WaitGroup
	for i, b := range cluster.Brokers {
		all.Go(func() { pages[i], errs[i] = readRing(limited, r.client.Broker(int(b.NodeID)), r.rings[b.NodeID]) })
	}
	if t := cluster.Topics; len(t) == 1 && t[0].ErrorCode == 0 && len(t[0].Partitions) > 0 {
		if events, err = r.readTopic(limited, &t[0]); err != nil {
			gaps = append(gaps, fmt.Sprintf("events from before the brokers' last start may be missing: %s: %v", ledger.Topic, err))
			if p := t[0].Partitions[0]; p.Leader < 0 || p.LeaderEpoch > 0 || !kerr.IsRetriable(err) { // not just created
				r.unavailable(ledger.Topic, err)
			}
		}
	} else {
		r.Missing = checkNoneFenced(limited, r.client) // without the topic, only each broker has its events
	}
	all.Wait()
	for i, b := range cluster.Brokers {
		// A client may have written to the topic, so a broker's own word counts first. What is newer than its ring comes
		// with the next look, if it is true; if not, its sequence would hide all that follows.
		last := pages[i].Last
		events = slices.DeleteFunc(events, func(e *ledger.Event) bool {
			return errs[i] == nil && e.Incarnation == last.Incarnation && e.Sequence > last.Sequence
		})
		events, r.rings[b.NodeID] = append(pages[i].Events, events...), last
		if errs[i] != nil {
			r.unavailable(fmt.Sprint("broker ", b.NodeID), errs[i])
			errs[i] = WrapError(fmt.Sprint("read the events of broker ", b.NodeID), errs[i])
			gaps = append(gaps, errs[i].Error())
		} else if pages[i].Lost > 0 {
			gaps = append(gaps, fmt.Sprintf("broker %d had more events than it could keep: %d are lost", b.NodeID, pages[i].Lost))
		}
	}
	if len(events) == 0 && len(errs) > 0 && !slices.Contains(errs, nil) {
		// No broker answers where it says it is. The one that we were pointed at may know why.
		limited, cancel := context.WithTimeout(ctx, eventReadTimeout)
		defer cancel()
		page, err := readRing(limited, r.client.SeedBrokers()[0], ledger.ID{})
		if events = page.Events; err != nil {
			return nil, nil, errs[0]
		}
	}
	slices.Sort(gaps)
	return r.merge(events), gaps, nil
}

// unavailable records that a source of events failed. One that keeps none, or that the caller may not read, has not.
func (r *EventReader) unavailable(source string, err error) {
	denied := errors.Is(err, kerr.ClusterAuthorizationFailed) || errors.Is(err, kerr.TopicAuthorizationFailed)
	if !denied && !errors.Is(err, errNoLedger) {
		r.Missing = errors.Join(r.Missing, fmt.Errorf("the events of %s could not be read", source))
	}
}

// merge puts events in order, drops those that were seen already, and names the group of a fetch that was out of range
// where its client is known as a member of just one.
func (r *EventReader) merge(events []*ledger.Event) []*ledger.Event {
	slices.SortStableFunc(events, func(a, b *ledger.Event) int { return cmp.Compare(a.Sequence, b.Sequence) })
	var fresh []*ledger.Event
	for _, e := range events {
		if e.Sequence <= r.lastSequence[e.Incarnation] {
			continue
		}
		fresh, r.lastSequence[e.Incarnation] = append(fresh, e), e.Sequence
		if e.Kind == ledger.MemberJoined {
			if group, known := r.groupOf[e.Actor]; !known {
				r.groupOf[e.Actor] = e.Group
			} else if group != e.Group {
				r.groupOf[e.Actor] = ""
			}
		}
	}
	for _, e := range fresh {
		if e.Kind == ledger.OutOfRange {
			e.Group = r.groupOf[e.Actor]
		}
	}
	slices.SortStableFunc(fresh, func(a, b *ledger.Event) int { return a.Time.Compare(b.Time) })
	return fresh
}

// readRing returns what is new in a broker's memory; with an error, as far as it came.
func readRing(ctx context.Context, broker *kgo.Broker, last ledger.ID) (ledger.Page, error) {
	read := ledger.Page{Last: last, More: true}
	for read.More {
		after, _ := json.Marshal(read.Last) // a string and a number
		req := kmsg.NewPtrDescribeClusterRequest()
		req.UnknownTags.Set(wire.TagLedger, after)
		resp, err := req.RequestWith(ctx, broker)
		if err != nil {
			return read, err
		}
		field := wire.LedgerField(&resp.UnknownTags)
		if field == nil {
			return read, cmp.Or(kerr.ErrorForCode(resp.ErrorCode), errNoLedger)
		}
		var page ledger.Page
		if err := json.Unmarshal(field, &page); err != nil {
			return read, err
		}
		page.Events = append(read.Events, page.Events...)
		read = page
	}
	return read, nil
}

// readTopic returns what is new in the topic; with an error, as far as it came.
func (r *EventReader) readTopic(ctx context.Context, t *kmsg.MetadataResponseTopic) (events []*ledger.Event, err error) {
	at := partitionLeader{t.TopicID, ledger.Topic, t.Partitions[0].Partition, t.Partitions[0].Leader}
	if at.leader < 0 {
		return nil, kerr.LeaderNotAvailable
	}
	if r.topicID != t.TopicID {
		if r.offset, err = at.logStart(ctx, r.client); err != nil {
			return nil, err
		}
		r.topicID = t.TopicID
	}
	for from := int64(-1); from < r.offset; {
		from = r.offset
		batches, err := at.fetch(ctx, r.client, from, 4<<20)
		if err != nil {
			r.topicID = [16]byte{} // the next look begins at the log start, wherever that is by then
			return events, err
		}
		for b, err := range record.Batches(batches) {
			if err != nil {
				break // an answer may end in the middle of a batch
			}
			for rec, err := range b.Records(record.InternalLimits) {
				// Brokers write UTC. Some other zones can be parsed and not printed again.
				if e := new(ledger.Event); err == nil && json.Unmarshal(rec.Value, e) == nil && e.Time.Location() == time.UTC {
					events = append(events, e)
				}
			}
			r.offset = b.NextOffset()
		}
	}
	return events, nil
}

// NextAvailable is next for a command that has more to say than events: a ledger that cannot be read is only a gap.
func (r *EventReader) NextAvailable(ctx context.Context) (events []*ledger.Event, gaps []string) {
	events, gaps, err := r.Next(ctx)
	switch {
	case errors.Is(err, errNoLedger):
		gaps = []string{"these brokers keep no events: this is what Kafka's APIs tell"}
	case err != nil:
		gaps = []string{err.Error()}
	}
	return events, gaps
}

// Concerns says whether an event is about a partition, or about its whole topic.
func Concerns(e *ledger.Event, at kafka.TopicPartition) bool {
	return e.Topic == at.Topic && (e.Partition < 0 || e.Partition == at.Partition)
}

// lastEvent is the newest event that matches, or nil.
func lastEvent(events []*ledger.Event, matches func(*ledger.Event) bool) *ledger.Event {
	for _, e := range slices.Backward(events) {
		if matches(e) {
			return e
		}
	}
	return nil
}

// eventsOfLog are the events of a partition since its topic was last deleted: earlier offsets are another log's.
func eventsOfLog(events []*ledger.Event, at kafka.TopicPartition) []*ledger.Event {
	of := []*ledger.Event{}
	for _, e := range events {
		if Concerns(e, at) {
			if of = append(of, e); e.Reason == ledger.TopicDeleted {
				of = append(of[:0], e)
			}
		}
	}
	return of
}
