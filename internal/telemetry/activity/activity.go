// Package activity records what the clients of a broker experience: how much they send and receive, how long their
// requests take, and which errors they get. docs/design/diagnosis.md explains the design.
//
// Each connection adds its requests to a [Meter] of its own, which passes them on to the broker's [Recorder] about once
// a second. The recorder keeps two things:
//
//   - a history of a few hours, from which [Recorder.Report] answers "who does what";
//   - the [Symptom] of each client that is failing, slow or throttled, from which [Recorder.Health] answers "who suffers".
//
// Both have a fixed size whatever clients do. The package reads no clock: callers pass the time.
//
// Lock order: Meter.mu, then Recorder.mu. Neither is held over IO.
package activity

import (
	"encoding/json"
	"slices"
	"strings"
	"time"
)

// Other replaces the names of the clients or topics that were summed because there was no room for each.
const Other = "(other)"

// Connection is the API under which connections are counted, and their failures: it is no API of Kafka.
const Connection = "Connection"

// Client identifies the sender of requests. Only Principal is verified.
type Client struct {
	Principal string `json:"principal"` // such as "User:ann"
	ID        string `json:"clientId"`  // client.id, cut to maxName bytes
	Host      string `json:"host"`      // IP address
}

// OtherClients stands for the clients that were summed.
var OtherClients = Client{Other, Other, Other}

// Phase is a part of the time between the first byte of a request and the last byte of its response.
type Phase int8

// The phases.
const (
	Queue       Phase = iota // reading the request, and waiting for memory
	Processing               // computing a response that needs neither the disk nor another node
	Disk                     // appending, flushing or reading records
	Replication              // waiting for followers, a coordinator's commit or the controller
	Wait                     // waiting as the client has asked: for new records, the rest of its group, or a deletion on all replicas
	Throttle                 // being held back by a quota
	Send                     // writing the response, which for Fetch includes reading its records from the page cache or disk

	NumPhases
)

var phaseNames = [NumPhases]string{"queue", "processing", "disk", "replication", "wait", "throttle", "send"}

// String returns the name of the phase in metrics and JSON, such as "disk".
func (p Phase) String() string { return phaseNames[p] }

// Delays reports whether time in this phase is a delay that neither the client nor an operator has asked for.
func (p Phase) Delays() bool { return p != Wait && p != Throttle }

// IsSlow reports whether a request that has spent this long in the phase is a symptom.
func (p Phase) IsSlow(spent time.Duration) bool {
	switch p {
	case Processing, Disk, Replication:
		return spent >= 250*time.Millisecond
	case Queue:
		return spent >= time.Second // a large request on a slow network needs some time to arrive
	}
	// Send is up to the client: a consumer that fetches ahead reads the response only when it has processed the last one.
	return false
}

// Phases is the time spent in each phase. Its JSON form is an object of microseconds by the name of the phase.
type Phases [NumPhases]time.Duration

// Latency returns the sum of the phases that are delays.
func (t *Phases) Latency() (sum time.Duration) {
	for phase := range NumPhases {
		if phase.Delays() {
			sum += t[phase]
		}
	}
	return sum
}

// slowest returns the longest of the phases that were slow. isSlow is false if none was.
func (t *Phases) slowest() (longest Phase, isSlow bool) {
	for phase := range NumPhases {
		if phase.IsSlow(t[phase]) && (!isSlow || t[phase] > t[longest]) {
			longest, isSlow = phase, true
		}
	}
	return longest, isSlow
}

func (t *Phases) add(other *Phases) {
	for phase := range t {
		t[phase] += other[phase]
	}
}

// MarshalJSON implements json.Marshaler.
func (t Phases) MarshalJSON() ([]byte, error) {
	micros := map[string]int64{}
	for phase := range NumPhases {
		if t[phase] >= time.Microsecond {
			micros[phase.String()] = t[phase].Microseconds()
		}
	}
	return json.Marshal(micros)
}

// UnmarshalJSON implements json.Unmarshaler. It ignores the phases that a later version may add.
func (t *Phases) UnmarshalJSON(data []byte) error {
	var micros map[string]int64
	if err := json.Unmarshal(data, &micros); err != nil {
		return err
	}
	for phase := range NumPhases {
		t[phase] = time.Duration(micros[phase.String()]) * time.Microsecond
	}
	return nil
}

// Traffic counts record batches. Sizes are in bytes, as they are on the wire.
type Traffic struct {
	BytesIn  int64 `json:"bytesIn"`  // of appended batches, also if their replication then timed out
	BytesOut int64 `json:"bytesOut"` // of fetched batches
	// Batches and Records count what was accepted.
	Batches int64 `json:"batches"`
	Records int64 `json:"records"`
	// UnreplicatedBatches counts those of the Batches whose producer did not wait for followers, with acks=0 or acks=1.
	UnreplicatedBatches int64 `json:"unreplicatedBatches,omitempty"`
	// UnsequencedBatches counts those of a producer without idempotence, and TransactionalBatches those in a transaction.
	UnsequencedBatches   int64 `json:"unsequencedBatches,omitempty"`
	TransactionalBatches int64 `json:"transactionalBatches,omitempty"`
	// UncompressedBytes is the part of BytesIn that had no compression.
	UncompressedBytes int64 `json:"uncompressedBytes,omitempty"`
	// UncommittedBytes is the part of BytesOut that was fetched with isolation.level=read_uncommitted.
	UncommittedBytes int64 `json:"uncommittedBytes,omitempty"`
	// LargestBatch includes rejected batches, so that it shows how far they exceed a limit.
	LargestBatch int64 `json:"largestBatchBytes"`
}

// Add adds other to t.
func (t *Traffic) Add(other Traffic) {
	t.BytesIn += other.BytesIn
	t.BytesOut += other.BytesOut
	t.Batches += other.Batches
	t.Records += other.Records
	t.UnreplicatedBatches += other.UnreplicatedBatches
	t.UnsequencedBatches += other.UnsequencedBatches
	t.TransactionalBatches += other.TransactionalBatches
	t.UncompressedBytes += other.UncompressedBytes
	t.UncommittedBytes += other.UncommittedBytes
	t.LargestBatch = max(t.LargestBatch, other.LargestBatch)
}

// Counts sums up requests.
type Counts struct {
	Requests int64 `json:"requests"`
	// Failed counts the requests with at least one error. Errors that are a normal part of the protocol do not count.
	Failed int64 `json:"failed"`
	Traffic
	Time Phases `json:"micros"`
	// SlowestMicros is the highest latency of one request; see Phases.Latency.
	SlowestMicros int64 `json:"slowestMicros"`
	// Errors counts the failed requests by error. A request can have several.
	Errors []ErrorCount `json:"errors,omitempty"`
}

// ErrorCount is the number of requests that had an error, such as "MESSAGE_TOO_LARGE".
type ErrorCount struct {
	Error    string `json:"error"`
	Requests int64  `json:"requests"`
}

// Add adds other to c. Afterwards they share no memory.
func (c *Counts) Add(other *Counts) {
	c.Requests += other.Requests
	c.Failed += other.Failed
	c.Traffic.Add(other.Traffic)
	c.Time.add(&other.Time)
	c.SlowestMicros = max(c.SlowestMicros, other.SlowestMicros)
	for _, e := range other.Errors {
		c.addError(e)
	}
}

func (c *Counts) addError(e ErrorCount) {
	at := slices.IndexFunc(c.Errors, func(known ErrorCount) bool { return known.Error == e.Error })
	if at < 0 {
		c.Errors = append(c.Errors, e)
		return
	}
	c.Errors[at].Requests += e.Requests
}

// MeanLatency returns the mean of Phases.Latency, or 0 without requests.
func (c *Counts) MeanLatency() time.Duration {
	return c.Time.Latency() / time.Duration(max(c.Requests, 1))
}

// Request is one request whose response has been sent.
type Request struct {
	API  string // such as "Produce"
	Time Phases
	// Topics has one element for each topic whose records the request wrote or read, or tried to.
	Topics []TopicTraffic
	// Failures has one element for each distinct topic, group and error in the response.
	Failures []Failure
	// ThrottledBy names the quota behind the time in the phase Throttle.
	ThrottledBy string
}

// TopicTraffic is the part of a request that concerns one topic.
type TopicTraffic struct {
	Topic string
	Traffic
}

// Failure is an error that a client got. All fields but Error are optional.
type Failure struct {
	// Error is the name of a Kafka error code, or one of this package's names for what has none.
	Error string `json:"error"`
	Topic string `json:"topic,omitempty"`
	// Partitions has some of the partitions of Topic that had the error.
	Partitions      []int32 `json:"partitions,omitempty"`
	Group           string  `json:"group,omitempty"`
	TransactionalID string  `json:"transactionalId,omitempty"`
	// Detail is the broker's explanation for people. A program reads Cause instead.
	Detail string `json:"detail,omitempty"`
	Cause  Cause  `json:"cause,omitempty"`
	// Denial is the ACL check that caused the error.
	Denial *Denial `json:"denial,omitempty"`
}

// MaxPartitions is the number of partitions that a Failure lists.
const MaxPartitions = 20

// AddPartition adds a partition to the list, if there is room.
func (f *Failure) AddPartition(partition int32) {
	at, listed := slices.BinarySearch(f.Partitions, partition)
	if !listed && len(f.Partitions) < MaxPartitions {
		f.Partitions = slices.Insert(f.Partitions, at, partition)
	}
}

// Denial is an operation that no ACL allows, in Kafka's names: for example READ on the TOPIC orders.
type Denial struct {
	Operation    string `json:"operation"`
	ResourceType string `json:"resourceType"`
	Resource     string `json:"resource"`
}

// Limits of the texts that clients choose, in bytes. Every valid topic name fits.
const (
	maxName   = 255
	maxDetail = 320
)

// Clip cuts a name that a client has chosen to the length that this package keeps. The result shares no memory with the
// name, which may be part of a large request.
func Clip(name string) string { return clipTo(name, maxName) }

func clipTo(text string, size int) string {
	if len(text) > size {
		return strings.ToValidUTF8(text[:size], "") + "..."
	}
	return strings.Clone(text)
}
