package extension

// InFlight describes offsets of a share partition that have been delivered and whose delivery is not complete.
type InFlight struct {
	FirstOffset   int64  `json:"firstOffset"`
	LastOffset    int64  `json:"lastOffset"`
	State         string `json:"state"` // available, acquired or archiving
	DeliveryCount int16  `json:"deliveryCount"`
	Member        string `json:"member,omitempty"`        // holder of the lock
	LockExpiresMs int64  `json:"lockExpiresMs,omitempty"` // Unix time
}
