package tier

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The object check notices an object that is missing or has the wrong size. Only a download shows that an object's contents are
// wrong, or that a lifecycle rule has archived the object. So once per Options.OrphanInterval, each broker also reads the objects of
// the partitions that it leads, in the order of their keys. It stops at a limit, and goes on from there the next time.

const (
	// checksPerPass is the number of checks that read a large backup once, which takes a month by default. A pass takes up
	// to twice as many if some partitions have most of the bytes, and others most of the objects.
	checksPerPass = 30
	// A smaller backup is read more often, because no check has lower limits than these.
	minCheckedBytes   = 1 << 30
	minCheckedObjects = 10_000
	// firstCheckDelay gives a broker that has started the time for its first uploads.
	firstCheckDelay = 10 * time.Minute
)

// checkState is the document cluster/checks/<broker ID>. It keeps a restart from repeating a check, or from forgetting its result.
type checkState struct {
	// Time is when the last check ended, in Unix ms, and Bytes is what that check has read.
	Time  int64 `json:"time"`
	Bytes int64 `json:"bytes"`
	// After is the key of the last object that was read, or empty if the next check starts with the first object.
	After string `json:"after,omitempty"`
	// Damaged has the damaged objects that only the history needs, by key. Leaders repair or report all other damage.
	Damaged map[string]damagedHistory `json:"damaged,omitempty"`
}

type damagedHistory struct {
	Damage
	Topic     string     `json:"topic"`
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
}

// checker is the state of CheckContents.
type checker struct {
	m *Manager
	checkState
	isLoaded bool
	// The current check ends with the object with which read reaches either part of limit. Both are zero between two checks. They
	// outlast a failed attempt, so that retries stay within the limit.
	read, limit amount
}

type amount struct{ bytes, objects int64 }

// CheckContents checks the contents of the store and measures its speed periodically, until ctx is done.
func (m *Manager) CheckContents(ctx context.Context) {
	c, task := &checker{m: m}, task{m: m}
	defer task.stop()
	firstDue := time.Now().Add(min(firstCheckDelay, m.o.OrphanInterval))
	for pause := time.Second; sleep(ctx, pause) == nil; {
		if err := m.measureSpeedIfDue(ctx); err != nil {
			// The check reports what is wrong with the store, and must not be kept from that.
			m.o.Logger.Debug("the speed of a restore could not be measured", "error", err)
		}
		err := c.step(ctx, !time.Now().Before(firstDue))
		if err != nil {
			err = fmt.Errorf("check the contents of the store: %w", err)
		}
		pause = max(task.finished(err, events.Entry{}), m.o.Interval)
		published := c.checkState
		published.Damaged = maps.Clone(c.Damaged)
		m.mu.Lock()
		m.checked = published
		if !interrupted(err) {
			m.checkErr = err
		}
		m.mu.Unlock()
	}
}

// step looks at the known damage again, and with mayCheck runs a check if one is due.
func (c *checker) step(ctx context.Context, mayCheck bool) error {
	m, led := c.m, c.m.claimedPartitions()
	hasWork := len(led) > 0 || len(c.Damaged) > 0
	// The partitions report a store that is down or has another owner.
	if !hasWork || !m.Admitted() || m.writable(ctx) != nil {
		return nil
	}
	key := m.bucket.ClusterKey(fmt.Sprint("checks/", m.o.Identity().Broker))
	if !c.isLoaded {
		if _, err := m.bucket.Read(ctx, key, &c.checkState); err != nil && !damaged(err) {
			return err
		}
		c.isLoaded = true
	}
	if err := c.forgetRepaired(ctx); err != nil {
		return err
	}
	// The time is in the future if the clock was set back.
	if !mayCheck || m.o.Now().Sub(time.UnixMilli(c.Time)).Abs() < m.o.OrphanInterval {
		return nil
	}
	if c.limit == (amount{}) {
		if err := c.chooseLimit(ctx, led); err != nil {
			return err
		}
	}
	for _, p := range led {
		if err := c.checkPartition(ctx, p); err != nil {
			return err
		}
	}
	if !c.isAtLimit() {
		c.After = ""
	}
	c.Time, c.Bytes = m.o.Now().UnixMilli(), c.read.bytes
	c.read, c.limit = amount{}, amount{}
	return m.bucket.Store.Put(ctx, key, BodyOf(document.Encode(c.checkState)))
}

// chooseLimit lists the partitions, because their manifests do not show the size of the history.
func (c *checker) chooseLimit(ctx context.Context, led []claimedPartition) error {
	var total amount
	list := func(ctx context.Context, p claimedPartition) (listing, error) { return c.m.bucket.list(ctx, p.id) }
	err := inOrder(ctx, led, maxDownloads, list, func(_ claimedPartition, listed listing) error {
		for _, object := range listed {
			total.bytes += object.Size
			total.objects++
		}
		return nil
	})
	if err != nil {
		return err
	}
	c.limit = amount{max(minCheckedBytes, total.bytes/checksPerPass), max(minCheckedObjects, total.objects/checksPerPass)}
	return nil
}

func (c *checker) isAtLimit() bool {
	return c.read.bytes >= c.limit.bytes || c.read.objects >= c.limit.objects
}

// claimedPartition is a partition with the manifest that its leader has claimed, and the prefix of its keys.
type claimedPartition struct {
	*Partition
	live   *Manifest
	prefix string
}

// claimedPartitions returns the partitions whose manifests this broker owns, in the order of their keys.
func (m *Manager) claimedPartitions() (all []claimedPartition) {
	for _, p := range m.allPartitions() {
		role, _, v := p.replica.State()
		v.Release()
		if live := p.claimed(role.LeaderEpoch); live != nil && role.Duty == Leading {
			all = append(all, claimedPartition{p, live, m.bucket.Key(p.id, "")})
		}
	}
	slices.SortFunc(all, func(a, b claimedPartition) int { return strings.Compare(a.prefix, b.prefix) })
	return all
}

// checkPartition reads the partition's objects that follow c.After, up to the limits.
func (c *checker) checkPartition(ctx context.Context, p claimedPartition) error {
	wasRead := p.prefix < c.After && !strings.HasPrefix(c.After, p.prefix)
	if wasRead || c.isAtLimit() {
		return nil
	}
	b := c.m.bucket
	listed, err := b.list(ctx, p.id)
	if err != nil {
		return err
	}
	live, err := b.contents(ctx, p.id, p.live)
	if err != nil {
		return err
	}
	history, err := b.readHistory(ctx, p.id, listed)
	if err != nil {
		return err
	}
	entries := map[string]Entry{}
	for _, e := range live.entries {
		entries[e.Object] = e
	}
	needed := slices.AppendSeq(slices.Collect(maps.Keys(entries)), maps.Keys(history.index))
	for _, s := range history.saved {
		needed = append(needed, s.name) // the index lacks a saved manifest that is corrupt
	}
	slices.Sort(needed)
	for _, name := range needed {
		// The entry for records that were given up has no name.
		if name == "" || p.prefix+name <= c.After || c.isAtLimit() {
			continue
		}
		if e, isLive := entries[name]; isLive {
			err = b.readEntry(ctx, p.id, e, e.offsets())
			if damage, isDamage := errors.AsType[*Damage](err); isDamage {
				p.suspect(*damage)
				err = nil
			}
		} else if !live.objects[name] { // the live pages were read above
			err = c.checkHistory(ctx, p.Partition, name, listed)
		}
		if err != nil {
			return err
		}
		c.After = p.prefix + name
		c.read.bytes += listed[name].Size
		c.read.objects++
	}
	return nil
}

// checkHistory reads an object that only saved manifests refer to, and notes its damage.
func (c *checker) checkHistory(ctx context.Context, p *Partition, name string, listed listing) (err error) {
	if _, exists := listed[name]; !exists {
		// A listing is no snapshot. It can have a saved manifest, and lack an object that was uploaded just before.
		if listed, err = c.m.bucket.list(ctx, p.id); err != nil {
			return err
		}
	}
	damage, err := c.m.bucket.historyDamage(ctx, p.id, name, listed, offsetRange{0, math.MaxInt64})
	key := c.m.bucket.Key(p.id, name)
	if _, isKnown := c.Damaged[key]; damage == nil || isKnown || len(c.Damaged) >= maxDamage {
		return err
	}
	if c.Damaged == nil {
		c.Damaged = map[string]damagedHistory{}
	}
	c.Damaged[key] = damagedHistory{*damage, p.topic, p.id.TopicID, p.id.Partition}
	p.record(events.RemoteObjectDamaged, offsetRange{damage.From, damage.To}, damage.Cause)
	return nil
}

// forgetRepaired drops the damage of objects that were put back or given up, or have expired.
func (c *checker) forgetRepaired(ctx context.Context) error {
	for key, d := range c.Damaged {
		id := kafka.TopicIDPartition{TopicID: d.TopicID, Partition: d.Partition}
		listed, err := c.m.bucket.list(ctx, id)
		if err != nil {
			return err
		}
		damage, err := c.m.bucket.historyDamage(ctx, id, d.Object, listed, offsetRange{d.From, d.To})
		if err != nil {
			return err
		}
		if damage == nil {
			delete(c.Damaged, key)
		}
	}
	return nil
}

// historyDamage reads a document of the history, or the offsets r of a segment object. It returns nil if they are intact, or if the
// history no longer needs the object.
func (b Bucket) historyDamage(
	ctx context.Context, p kafka.TopicIDPartition, name string, listed listing, r offsetRange,
) (*Damage, error) {
	start, uploader, _ := parseObjectName(name)
	var err error
	if object, exists := listed[name]; exists && strings.HasSuffix(name, segmentSuffix) {
		var found foundObject
		if found, err = b.readObject(ctx, p, segmentName{name, start, uploader}, object); err == nil {
			err = b.readEntry(ctx, p, found.Entry, r)
		}
	} else {
		_, err = b.Read(ctx, b.Key(p, name), new(any))
	}
	if !damaged(err) {
		return nil, err
	}
	damage, hasOffsets := errors.AsType[*Damage](err)
	if !hasOffsets {
		damage = &Damage{From: start, To: start + 1, Object: name, Cause: err.Error()} // the name has only the first offset
	}
	needed, err := b.stillInHistory(ctx, p, []Damage{*damage})
	if err != nil || len(needed) == 0 {
		return nil, err
	}
	return damage, nil
}

// LastCheck returns when this broker last checked the contents of the store, in Unix ms, and how many bytes it has read then.
func (m *Manager) LastCheck() (at, bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.checked.Time, m.checked.Bytes
}

// historyProblems returns the damage that the content checks have found in the history.
func (m *Manager) historyProblems() (all []Problem) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, d := range m.checked.Damaged {
		all = append(all, Problem{Topic: d.Topic, Partition: d.Partition, From: d.From, To: d.To, Detail: fmt.Sprintf(
			"%s; only earlier restore points need this object, and `stele backup repair %s --partition %d --data` gives it up",
			d.Cause, d.Topic, d.Partition)})
	}
	return all
}
