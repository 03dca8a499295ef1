package log

import (
	"errors"
	"sync/atomic"
	"time"
)

// ProducerTotal counts the producers that the logs of a node remember, all together. A client can make up as many
// producer ids as it likes, so somebody has to. The zero value is ready; it may be used concurrently.
type ProducerTotal struct{ n atomic.Int64 }

// Count is how many there are.
func (t *ProducerTotal) Count() int64 { return t.n.Load() }

// countProducers makes the number of producers known. mu is held.
func (l *Log) countProducers(n int) {
	if old := l.producerCount.Swap(int32(n)); int(old) != n && l.o.Producers != nil {
		l.o.Producers.n.Add(int64(n) - int64(old))
	}
}

// ErrTooManyProducers rejects the first batch of a producer while its partition is over its share of
// producer.id.max.count. Nothing is written and the producer may retry.
var ErrTooManyProducers = errors.New("too many active producer ids in this partition; " +
	"reuse producers or raise producer.id.max.count")

const (
	// producerIdleTime is how long a producer counts as active after its last batch. It is well above the delivery
	// timeouts of common clients (2 and 5 minutes), after which they no longer retry.
	producerIdleTime = 15 * time.Minute
	// guaranteedProducers is the number of producers that a partition always admits.
	guaranteedProducers = 32
)

// overProducerLimit reports whether the node is at producer.id.max.count and this log has a large share of it. Logs
// with less than 1% share a further 25%, so that a flood in one topic does not lock producers out of others. The caller
// holds mu.
func (l *Log) overProducerLimit() bool {
	own, limit := int64(len(l.producers.byID)), l.config.Load().MaxProducers
	if l.o.Producers == nil || own < guaranteedProducers {
		return false
	}
	excess := l.o.Producers.Count() - limit
	return excess >= 0 && (own >= limit/100 || excess >= limit/4)
}

// admitsProducer reports whether a leader may append a batch of a producer. The state of an active producer is never
// evicted for a new one, because its next retry would be stored twice. The caller holds mu.
func (l *Log) admitsProducer(id int64) bool {
	if l.producers.byID[id] != nil || !l.overProducerLimit() {
		return true
	}
	l.evictIdleProducers()
	return !l.overProducerLimit()
}

// evictIdleProducers removes the producers that are no longer active. It scans at most once every ten seconds. The
// caller holds mu.
func (l *Log) evictIdleProducers() {
	if now := l.now(); now.Sub(l.producersEvicted).Abs() >= 10*time.Second {
		l.producersEvicted = now
		l.producers.expire(now.UnixMilli(), producerIdleTime.Milliseconds())
		l.countProducers(len(l.producers.byID))
	}
}
