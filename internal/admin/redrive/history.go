package redrive

import "crypto/sha256"

// maxOriginalBlocks limits a set of original offsets to about 5 MB. That is enough for 100,000 scattered offsets, or
// 6 million consecutive offsets.
const maxOriginalBlocks = 100_000

// offsetSet has one bit for each combination of a target topic, a partition and an offset.
type offsetSet map[offsetBlock]uint64

// offsetBlock stands for 64 consecutive offsets.
type offsetBlock struct {
	// target is a hash, so that long names in a journal cannot multiply the memory of a set.
	target    [16]byte
	partition int32
	index     int64
}

func locate(target string, partition int32, offset int64) (block offsetBlock, bit uint64) {
	hash := sha256.Sum256([]byte(target))
	return offsetBlock{[16]byte(hash[:]), partition, offset >> 6}, 1 << (offset & 63)
}

func (s offsetSet) add(target string, partition int32, offsets ...int64) {
	for _, offset := range offsets {
		block, bit := locate(target, partition, offset)
		s[block] |= bit
	}
}

func (s offsetSet) contains(target string, partition int32, offset int64) bool {
	block, bit := locate(target, partition, offset)
	return s[block]&bit != 0
}

// history is what some runs have sent. The zero value is empty, and can only be read.
type history struct {
	records int
	// sources has the offsets in the source topic, by the name of the target. By its ID, a target that is deleted and
	// created again would get all the dead letters that were handled long ago.
	sources offsetSet
	// originals has the offsets that the dead letters name, by the ID of the target.
	originals originalSet
}

func newHistory() history { return history{sources: offsetSet{}, originals: newOriginalSet()} }

func (h *history) add(of *round, b plannedBatch) {
	h.records += len(b.Offsets)
	h.sources.add(b.Topic, of.Partition, b.Offsets...)
	for _, offset := range b.Originals {
		h.originals.add(b.TopicID, b.Partition, offset)
	}
}

// originalSet is an offsetSet that stops growing when it is full. It serves only a warning, so a redrive can go on.
type originalSet struct{ offsetSet }

func newOriginalSet() originalSet { return originalSet{offsetSet{}} }

func (s originalSet) isFull() bool { return len(s.offsetSet) >= maxOriginalBlocks }

func (s originalSet) add(topicID string, partition int32, offset int64) {
	if !s.isFull() {
		s.offsetSet.add(topicID, partition, offset)
	}
}
