package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
)

// Peer reads committed records from another broker's replicas, in any role. It is used by one goroutine.
type Peer interface {
	// Read fetches one partition at q.FetchOffset, without waiting and without checking leader epochs. The caller may
	// keep the records.
	Read(ctx context.Context, q FollowQuery) (Followed, error)
	// Close releases the connection, if any.
	Close()
}

const (
	maxRepairBackoff = 30 * time.Second
	// repairRest is the ratio of the pause after an attempt to its duration. Attempts are not throttled, so this bounds
	// the share of the disk's time that repeated ones take.
	repairRest = 10
	// repairAttempts is the number of failures after which damage is reported as unrepaired. Attempts continue.
	repairAttempts = 3
)

// errSourceDamaged keeps a damaged leader from making a follower start again, which could discard the last intact copy.
var errSourceDamaged = &log.StorageError{Op: "replicate", Err: errors.New("the leader has a damaged segment")}

// repairState is the state of a partition that has suspected or damaged segments.
type repairState struct {
	pause    time.Duration
	due      time.Time
	failures map[int64]int // by segment base
}

// repair checks suspected segments and repairs damaged ones until ctx is done.
func (s *scrubber) repair(ctx context.Context) {
	states := map[*Partition]*repairState{}
	reopened := map[replaceAttempt]time.Time{}
	before := s.snapshot().Damaged // found by the previous process
	for sleep(ctx, scrubPoll) {
		s.m.findLeadersOfDamaged(ctx, reopened)
		var damaged []scrubPosition
		ranges := s.m.damageOfUnopened()
		for _, r := range ranges {
			damaged = append(damaged, scrubPosition{r.Topic, r.Partition, r.From})
		}
		next := map[*Partition]*repairState{}
		for _, p := range s.m.partitions() {
			if p.Err() != nil {
				continue
			}
			// Damage is known in memory only, so the segments that the checkpoint lists are checked again.
			for _, d := range before {
				if d.compare(p) == 0 {
					p.log().Suspect(d.Offset)
				}
			}
			if state := s.repairPartition(ctx, p, states[p]); state != nil {
				next[p] = state
				p.resignIfBlocked()
			}
			for _, d := range p.log().Damaged() {
				damaged = append(damaged, scrubPosition{p.topic, p.id, d.Base})
				unrepaired := next[p] != nil && next[p].failures[d.Base] >= repairAttempts
				ranges = append(ranges, DamagedRange{p.topic, p.id, d.From, d.To, unrepaired})
			}
		}
		if ctx.Err() != nil {
			// The round was cut short, and saving its incomplete list would forget damage.
			return
		}
		states, before = next, nil
		slices.SortFunc(ranges, func(a, b DamagedRange) int {
			return cmp.Or(
				cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.From, b.From))
		})
		s.ranges.Store(&ranges)
		slices.SortFunc(damaged, compareScrubPositions)
		if !slices.Equal(damaged, s.snapshot().Damaged) {
			s.update(func(p *scrubProgress) { p.Damaged = damaged })
			s.save()
		}
	}
}

// repairPartition makes one attempt if it is due. state and the result are nil for a healthy partition.
func (s *scrubber) repairPartition(ctx context.Context, p *Partition, state *repairState) *repairState {
	l, began := p.log(), time.Now()
	if state != nil && began.Before(state.due) {
		return state
	}
	// A reader's error only makes a segment a suspect. The scrub decides whether it is damaged.
	suspects := l.TakeSuspects()
	for _, base := range suspects {
		_, err := l.Scrub(base, func(bytes int) error {
			s.bytes.Add(int64(bytes))
			return ctx.Err()
		})
		if ctx.Err() == nil {
			s.failed(p, err)
		}
	}
	damaged := l.Damaged()
	if len(suspects) == 0 && len(damaged) == 0 {
		return nil
	}
	if state == nil {
		state = &repairState{}
	}
	peers, closePeers := p.peers(ctx)
	defer closePeers()
	failures := map[int64]int{}
	for _, d := range damaged {
		err := l.Repair(d.Base, peers)
		if err == nil || ctx.Err() != nil {
			continue
		}
		_ = p.failedIO(err)
		failures[d.Base] = state.failures[d.Base]
		if errors.Is(err, log.ErrCleaning) || p.Err() != nil {
			// This attempt says nothing about whether an intact copy exists, so it does not count.
			continue
		}
		failures[d.Base]++
		if failures[d.Base] == repairAttempts { // reported once, although the attempts go on
			l.ReportUnrepaired(d, err)
		}
	}
	state.failures = failures
	state.pause = backoff.Next(state.pause, scrubPoll/2, maxRepairBackoff)
	state.due = time.Now().Add(max(state.pause, repairRest*time.Since(began)))
	return state
}

// peers returns the partition's other replicas on unfenced brokers, and then its remote log. A replica outside the ISR
// serves as well as any: its batches are checked against the local leader epochs.
func (p *Partition) peers(ctx context.Context) (peers []log.Peer, closeAll func()) {
	var opened []Peer
	for _, id := range p.Role().Replicas {
		broker, registered := p.m.broker(id)
		isLivePeer := registered && !broker.Fenced && id != p.m.o.BrokerID
		if !isLivePeer || p.m.o.Peer == nil {
			continue
		}
		peer := p.m.o.Peer(id)
		opened = append(opened, peer)
		var unreachable error // so that each read does not wait for a timeout again
		peers = append(peers, log.Peer{
			Name: fmt.Sprintf("broker %d", id),
			Read: func(offset int64) ([]byte, log.Removal, error) {
				if unreachable != nil {
					return nil, log.Removal{}, unreachable
				}
				q := FollowQuery{Topic: p.topic, TopicID: p.topicID, Partition: p.id}
				q.FetchOffset = offset
				a, err := peer.Read(ctx, q)
				if err != nil {
					unreachable = err
					return nil, log.Removal{}, err
				}
				return a.Records, a.Removal, a.Err
			},
		})
	}
	if remote := p.remote.Load(); remote != nil && remote.HasRecords() {
		peers = append(peers, log.Peer{Name: "the remote log", Read: func(offset int64) ([]byte, log.Removal, error) {
			batches, err := remote.Batches(ctx, offset)
			return batches, log.Removal{}, err
		}})
	}
	return peers, func() {
		for _, peer := range opened {
			peer.Close()
		}
	}
}

// resignIfBlocked proposes that another in-sync replica take over if damage in uncommitted records blocks replication.
// No peer serves such records for a repair. As a follower, this replica truncates them or repairs them once committed.
func (p *Partition) resignIfBlocked() {
	end := p.log().UnreadableEnd()
	p.mu.Lock()
	change, ok := p.state.ProposeResign(end, p.Positions().HighWatermark, p.m.broker)
	p.mu.Unlock()
	if ok {
		p.m.proposeISR(p, change)
	}
}

// repeatedFetch is a follower's latest fetch offset, and when that was first fetched or last checked.
type repeatedFetch struct {
	offset int64
	since  time.Time
}

// checkRefetch verifies the records for a follower that keeps fetching the same offset. Fetches do not read the
// records, so that is the leader's only sign that the follower rejects them.
func (p *Partition) checkRefetch(follower int32, offset int64, d log.Data, now time.Time) {
	p.mu.Lock()
	last, known := p.lastFetch[follower]
	repeated := known && last.offset == offset
	due := repeated && now.Sub(last.since).Abs() >= scrubPoll
	if due || !repeated {
		// The clock restarts, so that a stuck follower causes at most one read in each interval.
		if p.lastFetch == nil {
			p.lastFetch = map[int32]repeatedFetch{}
		}
		p.lastFetch[follower] = repeatedFetch{offset, now}
	}
	p.mu.Unlock()
	if !due {
		return
	}
	if records, err := d.ReadAll(nil); err == nil {
		p.checkCRCs(offset, records)
	}
}

// checkCRCs suspects the segment of records, which were read at offset, if a batch is invalid.
func (p *Partition) checkCRCs(offset int64, records []byte) {
	for b, err := range record.Batches(records) {
		if err != nil || b.VerifyCRC() != nil {
			p.log().Suspect(offset)
			return
		}
		offset = b.LastOffset()
	}
}
