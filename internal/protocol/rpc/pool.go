package rpc

import "sync"

// A Pool holds one Link for each destination, such as a node ID. A slow dial delays only the requests to its own
// destination. It is safe for concurrent use.
type Pool[Destination comparable] struct {
	opts LinkOptions

	mu     sync.Mutex
	links  map[Destination]*Link
	closed bool
}

// NewPool returns an empty pool whose links have the given options.
func NewPool[Destination comparable](opts LinkOptions) *Pool[Destination] {
	return &Pool[Destination]{opts: opts, links: map[Destination]*Link{}}
}

// Link returns the link to a destination, creating it if needed. After Close, the link is closed too.
func (p *Pool[Destination]) Link(to Destination) *Link {
	p.mu.Lock()
	defer p.mu.Unlock()
	link := p.links[to]
	if link == nil {
		link = NewLink(p.opts)
		p.links[to] = link
		if p.closed {
			link.Close() // nobody else would close its connection
		}
	}
	return link
}

// Close closes all links. It is idempotent.
func (p *Pool[Destination]) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, link := range p.links {
		link.Close()
	}
}
