package extension

// Salvage asks the broker with a partition's only replica to give up the damaged or missing records. It requires ALTER
// on the cluster, and DELETE on the topic.
type Salvage struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// Execute is false for a request that only returns the known damage.
	Execute bool `json:"execute,omitempty"`
}

// Salvaged is a broker's response to a Salvage.
type Salvaged struct {
	// Lost is empty if the replica has no known damage. After an error it has what was given up until then.
	Lost []LostOffsets `json:"lost"`
	// Error says what failed and what to do, or is empty.
	Error string `json:"error,omitempty"`
}

// LostOffsets is the offsets [From, To) of a partition.
type LostOffsets struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
	// Notes describe the transactions that were open at these offsets, unless they are known to be unaffected.
	Notes []string `json:"notes,omitempty"`
}
