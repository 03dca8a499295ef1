package rpc

import (
	"errors"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// ErrResponseTooLarge fails a connection whose response does not fit its ResponseMemory.
var ErrResponseTooLarge = errors.New("the response needs too much memory")

// ResponseMemory bounds the memory of the latest responses of a set of connections, both as received and as decoded. A
// limit for each connection would not do, because a peer decides how many brokers it lists. The memory is checked before
// it is allocated. It is safe for concurrent use.
type ResponseMemory struct {
	limit int64

	mu   sync.Mutex
	used int64
}

// NewResponseMemory returns a bound of limit bytes.
func NewResponseMemory(limit int64) *ResponseMemory { return &ResponseMemory{limit: limit} }

// memoryUse is what a connection holds memory for.
type memoryUse int

const (
	forFrame   memoryUse = iota // the bytes of the latest response without a buffer
	forBuffer                   // the buffer of RequestInto, which its caller keeps
	forDecoded                  // the latest decoded response
	memoryUses
)

// heldMemory is one connection's part of a ResponseMemory.
type heldMemory struct {
	bytes    [memoryUses]int64
	released bool
}

// hold replaces what a connection holds for one use.
func (m *ResponseMemory) hold(held *heldMemory, use memoryUse, bytes int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	others := m.used - held.bytes[use]
	if bytes > m.limit-others {
		return fmt.Errorf("%w: %s, with %s of %s in use", ErrResponseTooLarge, humanize.Bytes(bytes),
			humanize.Bytes(others), humanize.Bytes(m.limit))
	}
	// Another goroutine can call Close before the last response is decoded. Nothing would release the memory again.
	if !held.released {
		m.used = others + bytes
		held.bytes[use] = bytes
	}
	return nil
}

// release returns all memory of a connection that has ended. m may be nil.
func (m *ResponseMemory) release(held *heldMemory) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, bytes := range held.bytes {
		m.used -= bytes
	}
	*held = heldMemory{released: true}
}

// decode reads body into resp, which has its version set.
func (c *Conn) decode(resp kmsg.Response, body []byte) error {
	if c.opts.Memory != nil {
		size, err := wire.DecodedSize(resp, body)
		if err != nil {
			return err
		}
		if err := c.opts.Memory.hold(&c.held, forDecoded, size); err != nil {
			return err
		}
	}
	return resp.ReadFrom(body)
}
