package mirror

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Source opens connections to the brokers of one source cluster. It must be safe for concurrent use.
type Source interface {
	// Dial connects to address (host:port), and fails if the broker there belongs to another cluster than the link's. ctx
	// bounds only the dial. The error is shown to operators, and must not contain a secret.
	Dial(ctx context.Context, address string) (Conn, error)
	Close()
}

// Conn is a connection to one broker of a source, such as an *rpc.Conn. It never reconnects.
type Conn interface {
	// RequestInto sends req in the highest common version. Unless buffer is nil, the response's records are read into it.
	RequestInto(ctx context.Context, req kmsg.Request, buffer *[]byte) (kmsg.Response, error)
	Close()
}

// Options configure a Manager. All fields but Ledger are required.
type Options struct {
	BrokerID int32
	Replicas *replica.Manager
	Points   *PointKeeper
	// Open prepares the connections of a link, without contacting the source.
	Open   func(link *metadata.MirrorLink) (Source, error)
	Logger *slog.Logger
	Ledger *events.Ledger
}

// Manager copies the mirrored partitions that one broker leads. It is safe for concurrent use.
type Manager struct {
	o       Options
	running sync.WaitGroup
	open    context.Context // ends at Close
	close   context.CancelFunc

	applying sync.Mutex // held by Apply and Close; guards the fields below
	applied  *metadata.Image
	links    map[string]*link // those with a partition to copy or to watch

	mu         sync.Mutex   // guards the fields below, which are replaced and never modified
	partitions []*partition // sorted by topic and partition
	counters   map[string]*counters
}

// New returns a Manager without partitions. It starts no goroutine until Apply brings one.
func New(o Options) *Manager {
	m := &Manager{o: o, applied: metadata.EmptyImage()}
	m.open, m.close = context.WithCancel(context.Background())
	return m
}

// Apply starts and stops copying to match img, which the replica manager must have applied already. Once it has returned,
// nothing more is appended to a topic that img does not copy.
func (m *Manager) Apply(img *metadata.Image) {
	m.applying.Lock()
	defer m.applying.Unlock()
	m.o.Points.forgetDeletedLinks()
	unchanged := img.SameMirrors(m.applied) && (img.MirroredTopics().Len() == 0 || img.SameTopology(m.applied))
	m.applied = img
	if m.open.Err() != nil || unchanged {
		return
	}
	previous, previousCounters := m.snapshot()
	gone := make(map[kafka.TopicIDPartition]*partition, len(previous))
	for _, p := range previous {
		gone[p.id] = p
	}
	plan := assignment{m: m, img: img, counters: countersOf(img, previousCounters), links: map[string]*linkShare{}}
	for _, mirrored := range img.MirroredTopics().All() {
		plan.addTopic(mirrored, gone)
	}
	for _, p := range previous {
		if gone[p.id] != nil {
			p.setGoal(goal{})
		}
	}
	m.updateLinks(plan.links)
	if len(plan.truncations) > 0 {
		m.running.Go(func() { m.goBack(plan.truncations) })
	}
	slices.SortFunc(plan.partitions, comparePartitions)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.partitions = plan.partitions
	m.counters = plan.counters
}

// assignment collects the work that an image gives this broker.
type assignment struct {
	m           *Manager
	img         *metadata.Image
	counters    map[string]*counters
	partitions  []*partition
	links       map[string]*linkShare
	truncations []*truncation // only those that are not in progress yet
}

// linkShare is this broker's part of a link.
type linkShare struct {
	link       *link
	partitions []*partition
	// copiedHere and copied count the partitions that are being copied, on this broker and on all.
	copiedHere, copied int
}

// addTopic sets the goals of the topic's partitions that this broker leads, and removes them from unclaimed.
func (a *assignment) addTopic(mirrored *metadata.MirroredTopic, unclaimed map[kafka.TopicIDPartition]*partition) {
	topic, exists := a.img.TopicByID(mirrored.ID)
	if !exists {
		return // the state of a mirror outlives its topic
	}
	share := a.shareOf(mirrored)
	for _, state := range topic.Partitions().All() {
		if share != nil && mirrored.Copying() {
			share.copied++
		}
		if state.Leader != a.m.o.BrokerID {
			continue
		}
		id := kafka.TopicIDPartition{TopicID: topic.ID, Partition: state.ID}
		p := unclaimed[id]
		delete(unclaimed, id)
		if p == nil {
			p = newPartition(topic.Name, id, state.PartitionEpoch == 0)
		}
		next := goal{topic: mirrored, leaderEpoch: state.LeaderEpoch}
		if share != nil {
			next.link = share.link
			share.partitions = append(share.partitions, p)
			if mirrored.Copying() {
				share.copiedHere++
			}
		}
		goesBack := mirrored.Promoting() && int(state.ID) < len(mirrored.Target.Ends)
		if isNewWork := p.setGoal(next); isNewWork && goesBack {
			a.truncations = append(a.truncations, &truncation{p: p, goal: next})
		}
		a.partitions = append(a.partitions, p)
	}
}

// shareOf returns this broker's part of the topic's link, or nil if the topic needs no contact with its source.
func (a *assignment) shareOf(mirrored *metadata.MirroredTopic) *linkShare {
	settings, hasLink := a.img.MirrorLinkOf(mirrored)
	// A paused topic is watched, so that its lag stays known.
	needsSource := mirrored.Copying() || mirrored.State == extension.MirrorPaused
	if !hasLink || !needsSource {
		return nil
	}
	if share := a.links[settings.Name]; share != nil {
		return share
	}
	l := a.m.links[settings.Name]
	if l == nil || !l.hasSettings(settings) {
		l = newLink(&a.m.o, settings, a.counters[settings.Name])
	}
	a.links[settings.Name] = &linkShare{link: l}
	return a.links[settings.Name]
}

// updateLinks runs exactly the links that have partitions on this broker.
func (m *Manager) updateLinks(shares map[string]*linkShare) {
	before := m.links
	m.links = map[string]*link{}
	for _, name := range slices.Sorted(maps.Keys(shares)) {
		share := shares[name]
		if len(share.partitions) == 0 {
			continue
		}
		l := share.link
		m.links[name] = l
		l.setPartitions(share.partitions, float64(share.copiedHere)/float64(max(share.copied, 1)))
		if before[name] != l {
			var ctx context.Context
			ctx, l.stop = context.WithCancel(context.Background())
			m.running.Go(func() { l.run(ctx) })
		}
	}
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if m.links[name] != before[name] {
			before[name].stop()
		}
	}
}

func comparePartitions(a, b *partition) int {
	return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.id.Partition, b.id.Partition))
}

func (m *Manager) snapshot() ([]*partition, map[string]*counters) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.partitions, m.counters
}

// Status describes the partitions of mirrored and promoted topics that this broker leads, sorted by topic and partition. It
// sends no request.
func (m *Manager) Status() []extension.MirrorPartition {
	partitions, _ := m.snapshot()
	all := make([]extension.MirrorPartition, 0, len(partitions))
	now := time.Now()
	for _, p := range partitions {
		if status, link := p.status(m.o.Replicas, now); link != "" {
			all = append(all, status)
		}
	}
	return all
}

// Close stops copying, and waits until all connections are closed. It must precede the Close of the replica manager.
func (m *Manager) Close() {
	m.applying.Lock()
	m.close()
	m.updateLinks(nil)
	m.applying.Unlock()
	m.running.Wait()
}
