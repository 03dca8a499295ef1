package mirror

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// dialTimeout and requestTimeout limit each wait for the source.
	dialTimeout    = 10 * time.Second
	requestTimeout = 15 * time.Second
	// lookupPause is the least time between two Metadata requests. Partitions tend to lose their leaders together.
	lookupPause = 20 * time.Millisecond
	// lookupRotation is for how long one broker of the source is asked for leaders. Then it is the turn of the next, because
	// a broker that is cut off from its controller keeps naming the same wrong ones.
	lookupRotation   = 2 * time.Second
	reportsPerSecond = 3 // see reportSome
)

// link finds the source's leaders for the partitions of one link, and runs a fetcher for each of those brokers.
type link struct {
	o        *Options
	settings *metadata.MirrorLink
	counters *counters
	throttle throttle
	stop     context.CancelFunc // ends run; guarded by Manager.applying
	woken    chan struct{}      // signalled when a partition may need a task
	reports  quota.LogLimiter

	mu         sync.Mutex
	partitions []*partition        // replaced, never modified
	fetchers   map[string]*fetcher // by address

	// The fields below belong to the goroutine of run.
	source    Source // nil until it has been opened
	lookups   Conn   // for Metadata requests, or nil
	dialedAt  time.Time
	addresses []string // the source's bootstrap servers, and the brokers that it has named
	turn      int      // counts the connections for Metadata requests
	running   sync.WaitGroup
}

func newLink(o *Options, settings *metadata.MirrorLink, c *counters) *link {
	return &link{
		o: o, settings: settings, counters: c, woken: make(chan struct{}, 1), fetchers: map[string]*fetcher{},
		addresses: settings.Bootstrap,
	}
}

// hasSettings reports whether the link's connections are valid for settings. A link that was deleted and created again starts
// with the same epoch, so the epoch alone does not tell.
func (l *link) hasSettings(settings *metadata.MirrorLink) bool {
	was := l.settings
	return was.SourceClusterID == settings.SourceClusterID && was.BytesPerSecond == settings.BytesPerSecond &&
		slices.Equal(was.Bootstrap, settings.Bootstrap) && slices.Equal(was.Properties, settings.Properties)
}

// setPartitions replaces the link's partitions. fraction is their share of the partitions that the whole cluster copies.
func (l *link) setPartitions(partitions []*partition, fraction float64) {
	l.throttle.setRate(float64(l.settings.BytesPerSecond) * fraction)
	l.mu.Lock()
	l.partitions = partitions
	l.mu.Unlock()
	chans.Notify(l.woken)
}

// sleep waits for d, or until ctx is done or woken is signalled. woken may be nil.
func sleep(ctx context.Context, d time.Duration, woken <-chan struct{}) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-woken:
	case <-timer.C:
	}
}

// run gives a task to each partition that lacks one, until ctx is done.
func (l *link) run(ctx context.Context) {
	defer l.close()
	for ctx.Err() == nil {
		tasks, wait := l.claimDue(time.Now())
		if time.Since(l.dialedAt) >= lookupRotation {
			l.disconnect()
		}
		if len(tasks) == 0 {
			sleep(ctx, wait, l.woken)
			continue
		}
		l.route(ctx, tasks)
		sleep(ctx, lookupPause, nil)
	}
}

func (l *link) close() {
	l.disconnect()
	l.running.Wait()
	if l.source != nil {
		l.source.Close()
	}
}

func (l *link) disconnect() {
	if l.lookups != nil {
		l.lookups.Close()
		l.lookups = nil
	}
}

// claimDue returns a new task for each partition whose backoff has ended, and the time until the next one does.
func (l *link) claimDue(now time.Time) (tasks []*task, wait time.Duration) {
	l.mu.Lock()
	partitions := l.partitions
	l.mu.Unlock()
	wait = lookupRotation
	for _, p := range partitions {
		t, retryAt := p.claim(l, now)
		if t != nil {
			tasks = append(tasks, t)
		} else if retryAt.After(now) {
			wait = min(wait, retryAt.Sub(now))
		}
	}
	return tasks, wait
}

// route hands each task to the fetcher of its leader at the source, or ends it.
func (l *link) route(ctx context.Context, tasks []*task) {
	response, err := l.lookUp(ctx, tasks)
	if err != nil {
		l.disconnect()
		l.endAll(ctx, tasks, err)
		return
	}
	leaders := newLeaders(response)
	l.addresses = slices.Concat(l.settings.Bootstrap, leaders.addresses)
	for _, t := range tasks {
		t.run(func() error {
			address, epoch, err := leaders.find(t.p)
			if err != nil {
				return err
			}
			if err := t.begin(epoch); err != nil {
				return err
			}
			l.assign(ctx, address, t)
			return nil
		})
	}
}

// lookUp requests the metadata of the tasks' topics.
func (l *link) lookUp(ctx context.Context, tasks []*task) (*kmsg.MetadataResponse, error) {
	if err := l.connect(ctx); err != nil {
		return nil, err
	}
	req := kmsg.NewPtrMetadataRequest()
	req.AllowAutoTopicCreation = false
	for _, ofTopic := range byTopic(tasks) {
		topic := kmsg.NewMetadataRequestTopic()
		topic.Topic = &ofTopic[0].p.topic
		req.Topics = append(req.Topics, topic)
	}
	response, err := request(ctx, l.lookups, req, nil)
	if err != nil {
		return nil, err
	}
	return response.(*kmsg.MetadataResponse), nil
}

// connect makes sure that there is a connection for Metadata requests.
func (l *link) connect(ctx context.Context) error {
	if l.source == nil {
		source, err := l.o.Open(l.settings)
		if err != nil {
			return fmt.Errorf("cannot use the client properties of the link: %w", err)
		}
		l.source = source
	}
	if l.lookups != nil {
		return nil
	}
	address := l.addresses[l.turn%len(l.addresses)]
	l.turn++
	conn, err := dial(ctx, l.source, address)
	if err != nil {
		return err
	}
	l.lookups = conn
	l.dialedAt = time.Now()
	return nil
}

// assign gives a task to the fetcher of the broker at address, and starts that fetcher if necessary.
func (l *link) assign(ctx context.Context, address string, t *task) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.fetchers[address]
	if f == nil {
		f = newFetcher(l, address)
		l.fetchers[address] = f
		l.running.Go(func() { f.run(ctx) })
	}
	f.incoming = append(f.incoming, t)
	chans.Notify(f.woken)
}

// responseShare returns the part of LinkResponseBytes that one fetcher may request.
func (l *link) responseShare() int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int32(LinkResponseBytes / max(len(l.fetchers), 1))
}

// takeIncoming returns the tasks that were assigned to f since the last call. If there are none and f is idle, or if f has
// failed, f gets no further ones. Both happen under one lock, or a task could be left to a fetcher that has ended.
func (l *link) takeIncoming(f *fetcher, failed bool) []*task {
	l.mu.Lock()
	defer l.mu.Unlock()
	tasks := f.incoming
	f.incoming = nil
	isIdle := len(tasks) == 0 && len(f.tasks) == 0
	if failed || isIdle {
		delete(l.fetchers, f.address)
	}
	return tasks
}

// endAll ends tasks because their connection has failed.
func (l *link) endAll(ctx context.Context, tasks []*task, cause error) {
	if ctx.Err() != nil {
		return // the link is being stopped, which is no fault of the source
	}
	for _, t := range tasks {
		t.abandon(connectionError{cause})
	}
}

// connectionError is a failure of a whole request, which says nothing about any one partition.
type connectionError struct{ error }

// report records an event about a partition.
func (l *link) report(p *partition, reason events.Reason, cause string) {
	l.o.Ledger.Record(l.o.Logger, events.Entry{
		Topic: p.topic, Partition: &p.id.Partition, Reason: reason, Cause: cause,
		Info: events.MirrorInfo{Link: l.settings.Name},
	})
}

// reportSome is report for an event that one lost connection causes for thousands of partitions. The status has them all.
func (l *link) reportSome(p *partition, reason events.Reason, cause string) {
	if allowed, _ := l.reports.Allow(time.Now(), reportsPerSecond); allowed {
		l.report(p, reason, cause)
	}
}

// leaders is an index of a Metadata response.
type leaders struct {
	addresses  []string
	brokers    map[int32]string
	topics     map[string]*kmsg.MetadataResponseTopic
	partitions map[partitionKey]*kmsg.MetadataResponseTopicPartition
}

func newLeaders(response *kmsg.MetadataResponse) leaders {
	l := leaders{
		brokers: map[int32]string{}, topics: map[string]*kmsg.MetadataResponseTopic{},
		partitions: map[partitionKey]*kmsg.MetadataResponseTopicPartition{},
	}
	for _, broker := range response.Brokers {
		address := net.JoinHostPort(broker.Host, strconv.Itoa(int(broker.Port)))
		l.brokers[broker.NodeID] = address
		l.addresses = append(l.addresses, address)
	}
	// Brokers may list them in a random order, and the rotation must reach each.
	slices.Sort(l.addresses)
	for i := range response.Topics {
		topic := &response.Topics[i]
		if topic.Topic == nil {
			continue
		}
		l.topics[*topic.Topic] = topic
		for k := range topic.Partitions {
			l.partitions[partitionKey{Topic: *topic.Topic, Partition: topic.Partitions[k].Partition}] = &topic.Partitions[k]
		}
	}
	return l
}

// find returns the address of the partition's leader at the source, and its leader epoch.
func (l leaders) find(p *partition) (address string, epoch int32, err error) {
	topic := l.topics[p.topic]
	if topic == nil {
		return "", 0, errOmitted
	}
	if err := sourceError(topic.ErrorCode); err != nil {
		return "", 0, err
	}
	// An old source has no topic IDs.
	if id := topic.TopicID; id != [16]byte{} && id != p.id.TopicID {
		return "", 0, &failure{
			cause: extension.MirrorSourceRecreated, mayBeStale: true,
			detail: fmt.Sprintf("The source's topic %s was deleted and created again: its ID is no longer %s.",
				p.topic, p.id.TopicID),
		}
	}
	state := l.partitions[p.key()]
	if state == nil {
		return "", 0, errors.New("the source's topic does not have this partition")
	}
	address, known := l.brokers[state.Leader]
	if !known {
		return "", 0, errors.New("the partition has no leader at the source")
	}
	return address, state.LeaderEpoch, nil
}
