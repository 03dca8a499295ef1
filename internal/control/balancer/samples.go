package balancer

import (
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// sampleLifetime is how long, beyond a session, a broker may send no report before its sample is no longer used.
	sampleLifetime = 20 * time.Second
	// maxSampleReplicas bounds the memory that one broker can make the controller hold.
	maxSampleReplicas = 1 << 20
)

// sample is what a broker has reported about all of its disks and replicas at one moment. A complete one is immutable.
type sample struct {
	directories    []extension.DirectoryLoad
	internalTopics []extension.InternalTopicGoal
	replicas       map[kafka.TopicIDPartition]extension.ReplicaLoad
	bytes          int64 // of all replicas
	topicBytes     map[kafka.UUID]int64
}

// samples assembles the brokers' reports. The zero value is empty, and is safe for concurrent use.
type samples struct {
	mu       sync.Mutex
	byBroker map[int32]*reporter
}

// reporter is one incarnation of a broker.
type reporter struct {
	epoch int64
	// heard is when the latest usable part arrived. A broker with many replicas takes several heartbeats for a sample.
	heard    time.Time
	complete *sample
	// partial is nil while no sample is being assembled. nextPart is the part that it lacks next.
	partial  *sample
	nextPart int32
}

func (s *samples) add(broker int32, epoch int64, report *extension.LoadReport, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byBroker == nil {
		s.byBroker = map[int32]*reporter{}
	}
	r := s.byBroker[broker]
	if r == nil || r.epoch != epoch {
		r = &reporter{epoch: epoch}
		s.byBroker[broker] = r
	}
	if report.Part == 0 {
		r.nextPart = 0
		r.partial = &sample{
			directories: report.Directories, internalTopics: report.InternalTopics,
			replicas: map[kafka.TopicIDPartition]extension.ReplicaLoad{}, topicBytes: map[kafka.UUID]int64{},
		}
	}
	if r.partial == nil || report.Part != r.nextPart || len(r.partial.replicas) > maxSampleReplicas {
		// A heartbeat was lost, or went to the previous controller. Its replicas would count as empty.
		r.partial = nil
		return
	}
	for _, load := range report.Replicas {
		r.partial.replicas[kafka.TopicIDPartition{TopicID: load.TopicID, Partition: load.Partition}] = load
		r.partial.bytes += load.Size
		r.partial.topicBytes[load.TopicID] += load.Size
	}
	r.heard = now
	r.nextPart++
	if r.nextPart == report.Parts {
		r.complete, r.partial = r.partial, nil
	}
}

// fresh returns the complete samples of the brokers' current incarnations that have reported since oldest. It discards
// those of brokers that are no longer registered.
func (s *samples) fresh(img *metadata.Image, oldest time.Time) map[int32]*sample {
	s.mu.Lock()
	defer s.mu.Unlock()
	found := map[int32]*sample{}
	for id, r := range s.byBroker {
		registration, registered := img.Broker(id)
		switch {
		case !registered:
			delete(s.byBroker, id)
		case r.complete != nil && r.epoch == registration.Epoch && !r.heard.Before(oldest):
			found[id] = r.complete
		}
	}
	return found
}

func (s *samples) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byBroker = nil
}
