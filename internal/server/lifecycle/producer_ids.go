package lifecycle

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
)

// producerIDs hands out producer ids from blocks that the controller allocates
// (KIP-730). Ids of an abandoned block are never used.
type producerIDs struct {
	allocate func(ctx context.Context) (start int64, count int32, err error)
	wanted   chan struct{} // signalled when Try finds no free id

	mu       sync.Mutex
	next     int64
	end      int64         // exclusive
	floor    int64         // blocks that start below it are abandoned
	fetching chan struct{} // closed when the in-flight allocation ends
}

// Next returns an id that was never handed out before. It waits for the
// controller when the block is used up, until ctx ends.
func (p *producerIDs) Next(ctx context.Context) (int64, error) {
	for {
		if id, ok := p.take(); ok {
			return id, nil
		}
		if err := p.Wait(ctx); err != nil {
			return 0, err
		}
	}
}

// Try is the non-blocking form of Next. If no ID is available, it triggers an allocation and returns false.
func (p *producerIDs) Try() (int64, bool) {
	id, ok := p.take()
	if !ok {
		chans.Notify(p.wanted)
	}
	return id, ok
}

// run allocates the blocks requested by Try until ctx is done.
func (p *producerIDs) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wanted:
			limited, cancel := context.WithTimeout(ctx, allocateTimeout)
			_ = p.Wait(limited) // the next Try triggers a retry
			cancel()
		}
	}
}

// allocateTimeout limits a background allocation.
const allocateTimeout = 30 * time.Second

func (p *producerIDs) take() (int64, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.next >= p.end {
		return 0, false
	}
	p.next++
	return p.next - 1, true
}

// abandonBelow drops the current block, and one that is being allocated, if it starts below floor.
func (p *producerIDs) abandonBelow(floor int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.floor = floor
	if p.next < floor {
		p.next = p.end
	}
}

// Wait returns immediately if IDs are available. Otherwise it starts or joins an allocation, which may fail.
func (p *producerIDs) Wait(ctx context.Context) error {
	p.mu.Lock()
	if p.next < p.end {
		p.mu.Unlock()
		return nil
	}
	wait := p.fetching
	if wait == nil {
		wait = make(chan struct{})
		p.fetching = wait
		p.mu.Unlock()
		start, count, err := p.allocate(ctx)
		p.mu.Lock()
		if err == nil && start >= p.floor {
			p.next, p.end = start, start+int64(count)
		}
		p.fetching = nil
		close(wait)
		p.mu.Unlock()
		return err
	}
	p.mu.Unlock()
	select {
	case <-wait:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (b *Broker) allocateProducerIDs(ctx context.Context) (int64, int32, error) {
	req := kmsg.NewPtrAllocateProducerIDsRequest()
	req.BrokerID, req.BrokerEpoch = b.opts.NodeID, b.Epoch()
	resp, err := b.channel.Do(ctx, req)
	if err != nil {
		return 0, 0, err
	}
	response := resp.(*kmsg.AllocateProducerIDsResponse)
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
		return 0, 0, fmt.Errorf("allocate producer ids: %w", err)
	}
	return response.ProducerIDStart, response.ProducerIDLen, nil
}
