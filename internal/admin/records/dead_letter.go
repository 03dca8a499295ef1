package records

// DeadLetterPrefix starts the names of the headers that a share group (KIP-1191) or a skip gives a dead letter. The
// first of these headers is DeadLetterPrefix+"topic".
const DeadLetterPrefix = "__dlq.errors."

// The values of the header DeadLetterPrefix+"message" in the copies that a skip writes. Unlike the dead letter of a
// share group, such a copy has the whole record, with the record's own headers first.
const (
	MessageSkipped    = "skipped"     // the record on which the consumer fails
	MessagePassedOver = "passed-over" // an uncommitted record before it
)
