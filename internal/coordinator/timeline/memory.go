package timeline

import (
	"sync"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Memory bounds the estimated size of the state that clients create in the shards of one coordinator. Its owners share
// it by the rule of package fair. It is safe for concurrent use.
type Memory struct {
	// Max is the limit in bytes. It applies to growth only: state that is already in the log is always loaded. Once
	// the Memory is in use, only SetMax may change it.
	Max int64
	// OnReject, if not nil, is called when an owner is refused more memory, with the bytes that it holds and the
	// limit. It must be safe for concurrent use.
	OnReject func(owner fair.Owner, held, limit int64)

	mu     sync.Mutex
	shares fair.Ledger
}

// SetMax changes the limit. A limit below the current use evicts nothing.
func (m *Memory) SetMax(limit int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.Max = limit
}

// Limit returns Max.
func (m *Memory) Limit() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.Max
}

// Bytes returns the current use.
func (m *Memory) Bytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.shares.Used()
}

// Held returns the bytes that an owner holds.
func (m *Memory) Held(owner fair.Owner) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.shares.Held(owner)
}

// HalfEmpty reports whether at least half of the memory is free. A nil Memory always is.
func (m *Memory) HalfEmpty() bool {
	if m == nil {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.shares.Used() <= m.Max/2
}

// Usage returns the use of the memory and its largest owner, under the given name. A nil Memory has the limit 0.
func (m *Memory) Usage(name string) extension.LimitUsage {
	if m == nil {
		return extension.SharedMemory(name, &fair.Ledger{}, 0)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return extension.SharedMemory(name, &m.shares, m.Max)
}

func (m *Memory) fits(owner fair.Owner, n int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.shares.Allows(owner, n, m.Max) || m.fitsBesideLargest(owner, n)
}

func (m *Memory) reportRejection(owner fair.Owner) {
	m.mu.Lock()
	held, limit := m.shares.Held(owner), m.Max
	m.mu.Unlock()
	if m.OnReject != nil {
		m.OnReject(owner, held, limit)
	}
}

// fitsBesideLargest reports whether an owner could take n bytes if the largest one had no more than it can be admitted.
// It has more after this node has loaded the shards of one that failed, or after the limit was lowered. The memory can
// then be more than full, and without this exception one owner would have locked out all others. m.mu must be held.
func (m *Memory) fitsBesideLargest(owner fair.Owner, n int64) bool {
	largest, held := m.shares.Largest()
	excess := held - fair.MostHeld(m.Max)
	return owner != largest && excess > 0 && m.shares.Allows(owner, n, m.Max+excess)
}

func (m *Memory) add(owner fair.Owner, n int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.shares.Add(owner, n)
}

// An Account is one shard's part of a Memory. Without a Memory it is unlimited. It is not safe for concurrent use.
type Account struct {
	Memory *Memory
	held   map[fair.Owner]int64
}

// Add records that an owner's state in the shard has changed by n bytes. The empty owner stands for an unknown one.
func (a *Account) Add(owner fair.Owner, n int64) {
	if a.Memory == nil || n == 0 {
		return
	}
	if a.held == nil {
		a.held = map[fair.Owner]int64{}
	}
	a.held[owner] += n
	if a.held[owner] == 0 {
		delete(a.held, owner)
	}
	a.Memory.add(owner, n)
}

// Admits reports whether an owner may grow its state by n bytes. It reserves nothing, so shards that ask at the same
// time can exceed the limit by one request each.
func (a *Account) Admits(owner fair.Owner, n int64) bool {
	fits := a.Fits(owner, n)
	if !fits {
		a.Memory.reportRejection(owner)
	}
	return fits
}

// Fits is Admits for a caller that has other memory to try. It does not call Memory.OnReject.
func (a *Account) Fits(owner fair.Owner, n int64) bool {
	return n <= 0 || a.Memory == nil || a.Memory.fits(owner, n)
}

// Release returns all of the account's bytes to its Memory.
func (a *Account) Release() {
	for owner, n := range a.held {
		a.Memory.add(owner, -n)
	}
	a.held = nil
}
