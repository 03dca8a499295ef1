package replica

import (
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// rateWindow is the time constant of the average traffic. A burst should not make the balancer move anything.
	rateWindow = 5 * time.Minute
	// deletionMargin is how long the removal of a log's files may take after file.delete.delay.ms.
	deletionMargin = 15 * time.Second
)

// LoadSampler measures the replicas and log directories of a Manager for the balancer. It belongs to one goroutine.
type LoadSampler struct {
	m        *Manager
	at       time.Time // of the previous sample
	previous map[*Partition]sampledReplica
	removed  []removedReplica
}

type sampledReplica struct {
	directory           string
	size                int64
	written, read       int64   // the counters of the partition
	writeRate, readRate float64 // bytes per second
}

// removedReplica is a replica whose files may take space until a certain time.
type removedReplica struct {
	sampledReplica
	until time.Time
	name  kafka.TopicPartition
}

// NewLoadSampler returns a sampler of m.
func (m *Manager) NewLoadSampler() *LoadSampler { return &LoadSampler{m: m, at: m.now()} }

// Sample returns the online directories whose free space is known, and the replicas that have bytes or traffic. It does no
// IO and takes no lock of a log, but it can wait for a query of the free space.
func (s *LoadSampler) Sample() (directories []extension.DirectoryLoad, replicas []extension.ReplicaLoad) {
	now := s.m.now()
	seconds := max(now.Sub(s.at), time.Millisecond).Seconds()
	weight := 1 - math.Exp(-seconds/rateWindow.Seconds())
	average := func(old float64, bytes int64) float64 { return old + weight*(float64(bytes)/seconds-old) }
	current := map[*Partition]sampledReplica{}
	for _, p := range s.m.partitions() {
		if p.Err() != nil {
			continue
		}
		was := s.previous[p]
		is := sampledReplica{
			directory: p.directory(), size: p.log().Size(), written: p.clientBytes.written.Load(),
			read: p.clientBytes.read.Load(),
		}
		is.writeRate = average(was.writeRate, is.written-was.written)
		is.readRate = average(was.readRate, is.read-was.read)
		current[p] = is
		if is.size > 0 || is.writeRate+is.readRate >= 1 {
			replicas = append(replicas, extension.ReplicaLoad{
				TopicID: p.topicID, Partition: p.id, Size: is.size, WriteRate: int64(is.writeRate),
				ReadRate: int64(is.readRate), InSync: slices.Contains(p.Role().ISR, s.m.o.BrokerID),
			})
		}
	}
	for p, was := range s.previous {
		if _, stays := current[p]; !stays {
			delay := saturate.Millis(p.log().Config().FileDeleteDelayMs)
			s.removed = append(s.removed, removedReplica{was, now.Add(delay).Add(deletionMargin), p.name()})
		}
	}
	s.removed = slices.DeleteFunc(s.removed, func(r removedReplica) bool { return now.After(r.until) })
	s.at, s.previous = now, current
	return s.directories(), replicas
}

func (s *LoadSampler) directories() (all []extension.DirectoryLoad) {
	full := s.m.o.Dirs.Full()
	// The files of a deleted topic's replica must not count both as releasing and as discarded.
	isDiscarded := map[kafka.TopicPartition]bool{}
	if len(s.removed) > 0 {
		for _, note := range s.m.Discarded() {
			if note.Requested {
				isDiscarded[kafka.TopicPartition{Topic: note.Topic, Partition: note.Partition}] = true
			}
		}
	}
	for _, space := range s.m.o.Dirs.DiskSpace() {
		d := extension.DirectoryLoad{Capacity: space.Total, Free: space.Usable, Full: slices.Contains(full, space.Path)}
		d.Discarded = s.m.o.Dirs.Reclaimable(space.Path)
		for id, path := range s.m.o.Directories {
			if path == space.Path {
				d.ID = id
			}
		}
		for _, r := range s.removed {
			if r.directory == space.Path && !isDiscarded[r.name] {
				d.Releasing += r.size
			}
		}
		all = append(all, d)
	}
	return all
}
