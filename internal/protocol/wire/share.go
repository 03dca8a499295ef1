package wire

import "github.com/twmb/franz-go/pkg/kmsg"

// TagInFlight is a tagged field of DescribeShareGroupOffsets. In a request's group, it asks the receiving broker to add
// it to each partition that the broker leads, as a JSON list of InFlight.
const TagInFlight = 21340

// InFlight describes offsets of a share partition that have been delivered and whose delivery is not complete.
type InFlight struct {
	FirstOffset   int64  `json:"firstOffset"`
	LastOffset    int64  `json:"lastOffset"`
	State         string `json:"state"` // available, acquired or archiving
	DeliveryCount int16  `json:"deliveryCount"`
	Member        string `json:"member,omitempty"`        // holder of the lock
	LockExpiresMs int64  `json:"lockExpiresMs,omitempty"` // Unix time
}

// InFlightField returns the value of TagInFlight, or nil.
func InFlightField(tags *kmsg.Tags) []byte { return taggedField(tags, TagInFlight) }
