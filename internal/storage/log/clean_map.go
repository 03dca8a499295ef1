package log

import (
	"crypto/sha256"
	"encoding/binary"
	"math/bits"
)

// offsetMapEntrySize is the bytes per key: a 128-bit hash and an offset.
const offsetMapEntrySize = 24

// offsetMap maps each key in the dirty range to its latest offset. Keys are identified by 128 bits of their SHA-256, so
// collisions are impractical. The table grows on demand to stay cache-friendly. It is not safe for concurrent use.
type offsetMap struct {
	slots    []offsetSlot
	maxSlots int64 // maximum number of slots
	size     int
	limit    int // maximum number of keys
	load     float64
	// latest is the highest offset covered by the map, or -1.
	latest int64
	// superseded is a bitmap, indexed by offset minus from, of records whose key occurs again later. It avoids hashing
	// keys twice. It is nil if the offset range is too large.
	superseded []uint64
	from       int64
}

type offsetSlot struct {
	hash  [2]uint64
	after int64 // offset+1; 0: free
}

const (
	// supersededPart limits the bitmap to 1/supersededPart of the map's size.
	supersededPart = 16
	firstSlots     = 1 << 12
	// growth is the resize factor. The last step may be larger, so that the old table is at most 1/8 of the final one.
	growth = 4
)

// newOffsetMap returns a map for the offsets [from, to) with the given load factor. It uses at most maxBytes, plus 1/16
// for the bitmap and 1/8 while resizing.
func newOffsetMap(from, to, maxBytes int64, load float64) *offsetMap {
	// There cannot be more keys than offsets, so a small range does not get the whole buffer.
	offsets := to - from
	affordable := max(maxBytes/offsetMapEntrySize, 1)
	slots := min(affordable, int64(float64(offsets)/load)+1)
	limit := max(int64(float64(slots)*load), 1) // with no key at all, a pass would make no progress
	slots = max(slots, limit+1)                 // keep one slot free so that probing terminates
	m := &offsetMap{maxSlots: slots, limit: int(limit), load: load, latest: -1, from: from}
	m.slots = make([]offsetSlot, m.nextSize(0))
	if bitmapBytes := offsets / 8; offsets > 0 && bitmapBytes <= maxBytes/supersededPart {
		m.superseded = make([]uint64, (offsets+63)/64)
	}
	return m
}

// nextSize returns the slot count after the next resize.
func (m *offsetMap) nextSize(now int64) int64 {
	next := max(now*growth, firstSlots)
	if next*8 > m.maxSlots {
		// Both tables exist during a resize, so a later step from this size would exceed the memory bound.
		return m.maxSlots
	}
	return next
}

// grow resizes the table if one more key would exceed the load factor.
func (m *offsetMap) grow() {
	now := int64(len(m.slots))
	// Probing is slow in a nearly full table, so only the final size is filled up to the configured load factor.
	hasRoom := float64(m.size) < float64(now)*min(m.load, 0.7)
	if now == m.maxSlots || hasRoom {
		return
	}
	old := m.slots
	m.slots = make([]offsetSlot, m.nextSize(now))
	for _, s := range old {
		if s.after != 0 {
			*m.find(s.hash) = s
		}
	}
}

func hashKey(key []byte) [2]uint64 {
	sum := sha256.Sum256(key)
	return [2]uint64{binary.LittleEndian.Uint64(sum[:]), binary.LittleEndian.Uint64(sum[8:])}
}

// find returns the slot of h, or the free slot in which to insert it.
func (m *offsetMap) find(h [2]uint64) *offsetSlot {
	// The high half of the product maps the hash to a slot without a division.
	i, _ := bits.Mul64(h[0], uint64(len(m.slots)))
	for {
		s := &m.slots[i]
		if s.after == 0 || s.hash == h {
			return s
		}
		i++
		if i == uint64(len(m.slots)) {
			i = 0
		}
	}
}

// put records a key's offset and returns false if the map is full. Offsets must increase across calls.
func (m *offsetMap) put(key []byte, offset int64) bool {
	if m.size >= m.limit {
		return false
	}
	m.grow()
	h := hashKey(key)
	s := m.find(h)
	if s.after == 0 {
		m.size++
	} else if m.superseded != nil {
		was := s.after - 1 - m.from
		m.superseded[was/64] |= 1 << (was % 64)
	}
	*s = offsetSlot{h, offset + 1}
	m.latest = offset
	return true
}

// newer reports whether key occurs at a higher offset.
func (m *offsetMap) newer(key []byte, offset int64) bool {
	// The bitmap covers only the dirty range. The records that earlier passes have kept need the hash table.
	inBitmap := m.superseded != nil && m.from <= offset && offset <= m.latest
	if inBitmap {
		at := offset - m.from
		return m.superseded[at/64]&(1<<(at%64)) != 0
	}
	return m.find(hashKey(key)).after-1 > offset
}
