package mirrorlink

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A candidate is a state of the source that is of use here only once its records are copied. This file decides when that is
// so, for the restore points of points.go and for the group offsets of offsets.go. It does no IO.

const (
	// A queue has at most maxCandidates. It also has at most maxQueueBytes, unless it has only two candidates.
	maxCandidates = 32
	maxQueueBytes = 64 << 20
	// topicPatience is how long all other topics wait for a topic that is not being copied, or that is in its first copy.
	// A source that fails broker by broker must not replace a whole point with a point that lacks topics.
	topicPatience = time.Minute
	// transactionPatience is the default of transaction.max.timeout.ms. A transaction that is open for longer hangs.
	transactionPatience = 15 * time.Minute
)

type candidate struct {
	// at is when the link began to read the state.
	at time.Time
	extension.SourcePoint
	// offsetTopics has the topics for which Groups is known. Only offsets.go uses it.
	offsetTopics map[kafka.UUID]bool
	bytes        int
}

func newCandidate(at time.Time, state extension.SourcePoint) *candidate {
	c := &candidate{at: at, SourcePoint: state}
	for _, t := range state.Topics {
		c.bytes += len(t.Topic) + len(t.Lacking) + len(t.Ties) + groupEntryBytes*(1+len(t.Partitions)+len(t.Committing))
	}
	for _, g := range state.Groups {
		c.bytes += len(g.Group) + groupEntryBytes
		for _, o := range g.Offsets {
			c.bytes += len(o.Metadata) + groupEntryBytes*(1+len(o.Deliveries))
		}
	}
	return c
}

// A shortfall is why a mirror has not reached a candidate. The zero value means that it has.
type shortfall struct {
	kind   shortfallKind
	detail string
}

// shortfallKind is ordered. A topic has the highest kind of its partitions.
type shortfallKind int8

const (
	reached shortfallKind = iota
	// awaitsSkip partitions must first skip records that the source had deleted before the candidate.
	awaitsSkip
	// awaitsMarker partitions have the records, but not the ends of their transactions.
	awaitsMarker
	// copying partitions will reach this candidate or a later one. So will farBehind partitions, whose lag exceeds
	// topicPatience, and inFirstCopy partitions, which in addition have never caught up.
	copying
	farBehind
	inFirstCopy
	// stuck partitions will not reach the candidate as things stand.
	stuck
)

// queue has the candidates that the mirrors have not reached, oldest first. It belongs to one goroutine.
type queue struct {
	// compare returns why a log has not reached a position.
	compare    func(extension.MirrorLog, extension.PointPosition) shortfall
	candidates []*candidate
	addedAt    time.Time
	// stuckSince has the topics that were stuck for the latest candidate, with the time of the first such candidate.
	stuckSince map[kafka.UUID]time.Time
	// last is the latest complete candidate, in which the topics that had not reached it are marked as lacking.
	last extension.SourcePoint
}

func (q *queue) add(c *candidate) {
	if c.at.Sub(q.addedAt) > topicPatience/2 {
		// The whole source was away. That time must not count against the topics that take a moment longer to return.
		q.stuckSince = nil
	}
	q.addedAt = c.at
	q.candidates = append(q.candidates, c)
	for len(q.candidates) > 2 && q.isFull() {
		q.thin()
	}
}

func (q *queue) isFull() bool {
	bytes := 0
	for _, c := range q.candidates {
		bytes += c.bytes
	}
	return len(q.candidates) > maxCandidates || bytes > maxQueueBytes
}

// thin drops the candidate whose neighbours are closest in time. The oldest candidate stays, or a link that always lags
// would never complete any.
func (q *queue) thin() {
	gapWithout := func(i int) time.Duration { return q.candidates[i+1].at.Sub(q.candidates[i-1].at) }
	best := 1
	for i := 2; i < len(q.candidates)-1; i++ {
		if gapWithout(i) < gapWithout(best) {
			best = i
		}
	}
	q.candidates = slices.Delete(q.candidates, best, best+1)
}

// advanced is the result of queue.advance.
type advanced struct {
	// complete is the latest candidate that the mirrors have reached, or nil.
	complete *candidate
	// obstacle says what the latest candidate waits for.
	obstacle string
	// awaitsOnlySkips is set if some candidate waits for nothing but partitions of the kind awaitsSkip.
	awaitsOnlySkips bool
}

// advance removes the latest complete candidate and those before it.
func (q *queue) advance(mirrors *survey) (result advanced) {
	if len(q.candidates) == 0 {
		return result
	}
	q.noteStuckTopics(mirrors)
	for i, c := range slices.Backward(q.candidates) {
		topics, awaited := q.judge(mirrors, c)
		if awaited.kind == reached {
			c.Topics = topics
			q.last, result.complete = c.SourcePoint, c
			q.candidates = slices.Delete(q.candidates, 0, i+1)
			break
		}
		result.obstacle = cmp.Or(result.obstacle, awaited.detail)
		result.awaitsOnlySkips = result.awaitsOnlySkips || awaited.kind == awaitsSkip
	}
	return result
}

func (q *queue) noteStuckTopics(mirrors *survey) {
	latest := q.candidates[len(q.candidates)-1]
	since := map[kafka.UUID]time.Time{}
	for _, topic := range latest.Topics {
		if q.shortfallOf(mirrors, &topic).kind == stuck {
			since[topic.ID] = cmp.Or(q.stuckSince[topic.ID], latest.at)
		}
	}
	q.stuckSince = since
}

// judge returns the shortfall that a candidate waits for. If there is none, topics is the candidate's list, with the topics
// that it does not wait for marked as lacking.
func (q *queue) judge(mirrors *survey, c *candidate) (topics []extension.PointTopic, awaited shortfall) {
	anyReached, excused := false, shortfall{}
	for _, topic := range c.Topics {
		short := q.shortfallOf(mirrors, &topic)
		switch {
		case !mirrors.expects(&topic):
			topic = extension.PointTopic{Topic: topic.Topic, ID: topic.ID, Lacking: "it was not mirrored at that time"}
		case short.kind == reached:
			anyReached = true
		case q.goesOnWithout(c, topic.ID, short.kind):
			excused = short
			topic = extension.PointTopic{Topic: topic.Topic, ID: topic.ID, StateEpoch: topic.StateEpoch, Lacking: short.detail}
		case short.kind == awaitsSkip:
			awaited = short
		default:
			return nil, short
		}
		topics = append(topics, topic)
	}
	if !anyReached {
		// If all topics have failed, as after a restore of the source, the earlier point is all that is left.
		awaited = cmp.Or(awaited, excused)
	}
	return topics, awaited
}

// goesOnWithout reports whether a candidate may be completed without a topic.
func (q *queue) goesOnWithout(c *candidate, id kafka.UUID, kind shortfallKind) bool {
	last := q.last.Topic(id)
	wasLacking := last != nil && last.Lacking != ""
	switch kind {
	case awaitsMarker:
		return q.addedAt.Sub(c.at) > transactionPatience
	case farBehind:
		return wasLacking
	case inFirstCopy:
		return wasLacking || last == nil
	case stuck:
		since, isStuck := q.stuckSince[id]
		return wasLacking || (isStuck && q.addedAt.Sub(since) > topicPatience)
	}
	return false
}

// shortfallOf compares a topic of a candidate with its mirror.
func (q *queue) shortfallOf(mirrors *survey, topic *extension.PointTopic) (worst shortfall) {
	state := mirrors.image.MirroredTopic(topic.ID)
	switch {
	case topic.Lacking != "":
		return shortfall{stuck, fmt.Sprintf("the source does not give the state of %s: %.300s", topic.Topic, topic.Lacking)}
	case state == nil:
		return shortfall{stuck, fmt.Sprintf("the mirror of %s has not been created", topic.Topic)}
	case !state.HasHistoryOf(topic) || state.State == extension.MirrorFailed:
		return shortfall{stuck, fmt.Sprintf("%s has failed or is being rewound", topic.Topic)}
	}
	worstPartition := 0
	for partition, position := range topic.Partitions {
		short := shortfall{stuck, "has no leader in this cluster"}
		if log, isLed := mirrors.logs[kafka.TopicIDPartition{TopicID: topic.ID, Partition: int32(partition)}]; isLed {
			short = q.compare(log, position)
		}
		if short.kind > worst.kind {
			worst, worstPartition = short, partition
		}
	}
	switch {
	case worst.kind == reached:
		return worst
	case !state.Copying():
		return shortfall{stuck, fmt.Sprintf("%s is %s", topic.Topic, state.State)}
	}
	return shortfall{worst.kind, fmt.Sprintf("%s-%d %s", topic.Topic, worstPartition, worst.detail)}
}

// lagOf returns the shortfall of a log that lacks records of a position, or is out of contact with its source.
func lagOf(log extension.MirrorLog, position extension.PointPosition) shortfall {
	isFarBehind := log.LagMs > topicPatience.Milliseconds()
	switch isOvertaken := log.SourceStart > log.End; {
	case isOvertaken && position.Start >= log.SourceStart:
		return shortfall{awaitsSkip, "must skip records that the source has deleted"}
	case isOvertaken:
		return shortfall{copying, "lacks records that the source has deleted"}
	case log.LagMs < 0:
		return shortfall{stuck, "is not being copied"}
	case isFarBehind && log.FirstCopy:
		return shortfall{inFirstCopy, "is in its first copy"}
	case isFarBehind:
		return shortfall{farBehind, "is behind its source"}
	}
	return shortfall{copying, "is behind its source"}
}
