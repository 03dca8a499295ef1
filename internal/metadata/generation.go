package metadata

// EpochsPerGeneration divides the quorum's epochs into generations. `stele quorum recover` starts its quorum in a new
// generation, so comparing epochs tells a recovered quorum from the one that it replaced.
const EpochsPerGeneration = 1_000_000

// GenerationStart returns the first quorum epoch of the generation that contains epoch, or 0 if epoch is negative.
func GenerationStart(epoch int32) int32 {
	return max(epoch, 0) / EpochsPerGeneration * EpochsPerGeneration
}

// Copy is an image at a position of the metadata log, in a form that can be stored as JSON.
type Copy struct {
	EndOffset int64 `json:"endOffset"`
	Epoch     int32 `json:"epoch"`
	// Timestamp is that of the last batch in milliseconds, or 0 if unknown.
	Timestamp    int64    `json:"timestamp"`
	KRaftVersion int16    `json:"kraftVersion"`
	Records      [][]byte `json:"records"`
}

// NewCopy encodes img. It leaves Timestamp and KRaftVersion unset, because an image has neither.
func NewCopy(img *Image) (*Copy, error) {
	records, err := img.Encoded()
	return &Copy{EndOffset: img.Offset() + 1, Epoch: img.Epoch(), Records: records}, err
}

// Newer reports whether c is more up to date than other, by raft's rule. A nil copy is older than any other.
func (c *Copy) Newer(other *Copy) bool {
	if c == nil || other == nil {
		return c != nil
	}
	return c.Epoch > other.Epoch || (c.Epoch == other.Epoch && c.EndOffset > other.EndOffset)
}

// Image decodes the copy.
func (c *Copy) Image() (*Image, error) {
	delta := NewDelta(EmptyImage())
	for _, value := range c.Records {
		rec, _, err := DecodeRecord(value)
		if err == nil {
			err = delta.Replay(rec, c.EndOffset-1)
		}
		if err != nil {
			return nil, err
		}
	}
	return delta.Apply(c.EndOffset-1, c.Epoch), nil
}
