package consumer

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// ResetPolicy selects the position when there is no valid one: auto.offset.reset. The zero value is ResetLatest, as in
// Kafka. After a log truncation, every policy except ResetNone resumes at the first divergent offset.
type ResetPolicy struct {
	kind resetKind
	back time.Duration
}

type resetKind int8

const (
	resetLatest resetKind = iota
	resetEarliest
	resetNone
	resetNearest
	resetByDuration
)

var (
	// ResetLatest resets to the high watermark, or to the last stable offset with ReadCommitted. A partition that is
	// added to a topic while the consumer is running is read from its start.
	ResetLatest = ResetPolicy{kind: resetLatest}
	// ResetEarliest resets to the log start offset.
	ResetEarliest = ResetPolicy{kind: resetEarliest}
	// ResetNone never resets. Poll returns a NoOffsetError, OffsetOutOfRangeError or LogTruncationError instead.
	ResetNone = ResetPolicy{kind: resetNone}
	// ResetNearest resets to the log end if the position is beyond it, and otherwise to the log start.
	ResetNearest = ResetPolicy{kind: resetNearest}
)

// ResetByDuration returns a policy that resets to the first record no older than d (KIP-1106). d must not be negative.
// If there is no such record, the consumer waits for one, since moving to the log end could skip records appended
// meanwhile.
func ResetByDuration(d time.Duration) ResetPolicy { return ResetPolicy{kind: resetByDuration, back: d} }

// String returns the policy as a value of auto.offset.reset.
func (p ResetPolicy) String() string {
	switch p.kind {
	case resetEarliest:
		return "earliest"
	case resetNone:
		return "none"
	case resetNearest:
		return "nearest"
	case resetByDuration:
		return "by_duration:" + isoDuration(p.back)
	}
	return "latest"
}

// ParseResetPolicy parses a value of auto.offset.reset: earliest, latest, none, nearest, or "by_duration:" followed by
// a non-negative ISO 8601 duration, such as by_duration:P7D.
func ParseResetPolicy(text string) (ResetPolicy, error) {
	policy, err := parseResetPolicy(text)
	if err != nil {
		return ResetPolicy{}, fmt.Errorf("consumer: auto.offset.reset=%s: %w", text, err)
	}
	return policy, nil
}

func parseResetPolicy(text string) (ResetPolicy, error) {
	for _, p := range []ResetPolicy{ResetEarliest, ResetLatest, ResetNone, ResetNearest} {
		if text == p.String() {
			return p, nil
		}
	}
	iso, ok := strings.CutPrefix(text, "by_duration:")
	if !ok {
		return ResetPolicy{}, errors.New("use earliest, latest, none, nearest or by_duration:<ISO 8601 duration>")
	}
	d, err := parseISODuration(iso)
	if err != nil {
		return ResetPolicy{}, err
	}
	return ResetByDuration(d), nil
}

func isoDuration(d time.Duration) string {
	if days := d / (24 * time.Hour); days > 0 && d%(24*time.Hour) == 0 {
		return fmt.Sprintf("P%dD", days)
	}
	return "PT" + strconv.FormatFloat(d.Seconds(), 'f', -1, 64) + "S"
}

// parseISODuration parses days, hours, minutes and seconds, like Java's Duration.parse. Only seconds may be fractional.
func parseISODuration(text string) (time.Duration, error) {
	bad := fmt.Errorf("%q is not a non-negative ISO 8601 duration such as P7D or PT1H30M", text)
	rest, ok := strings.CutPrefix(strings.ToUpper(text), "P")
	if !ok {
		return 0, bad
	}
	days, clock, timed := strings.Cut(rest, "T")
	var total float64
	read := func(part, units string, sizes ...time.Duration) bool {
		for part != "" {
			i := strings.IndexFunc(part, func(r rune) bool { return (r < '0' || r > '9') && r != '.' })
			if i <= 0 {
				return false
			}
			at := strings.IndexByte(units, part[i])
			n, err := strconv.ParseFloat(part[:i], 64)
			if at < 0 || err != nil || (strings.Contains(part[:i], ".") && part[i] != 'S') {
				return false
			}
			total += n * float64(sizes[at])
			units, sizes, part = units[at+1:], sizes[at+1:], part[i+1:]
		}
		return true
	}
	empty := rest == "" || (timed && clock == "")
	wellFormed := read(days, "D", 24*time.Hour) && read(clock, "HMS", time.Hour, time.Minute, time.Second)
	if empty || !wellFormed || total > math.MaxInt64 {
		return 0, bad
	}
	return time.Duration(total), nil
}

// Cause is the reason for a [ResetEvent].
type Cause string

const (
	// CauseNoCommit means that the partition has no committed offset, or the consumer has no group.
	CauseNoCommit Cause = "no-committed-offset"
	// CauseBelowLogStart means that retention or DeleteRecords removed the records at the position.
	CauseBelowLogStart Cause = "below-log-start"
	// CauseAboveLogEnd means that the position is beyond the log end and has no epoch with which to detect truncation.
	CauseAboveLogEnd Cause = "above-log-end"
	// CauseTruncated means that the log was truncated below the position, typically by an unclean leader election.
	CauseTruncated Cause = "truncated"
	// CauseTopicRecreated means that the topic was deleted and recreated.
	CauseTopicRecreated Cause = "topic-recreated"
	// CauseHistoryDiffers means that the position is within the log, but the log diverges from the consumed records at
	// an unknown offset, or cannot be validated because the leader epoch decreased. The position is kept.
	CauseHistoryDiffers Cause = "history-differs"
	// CauseNoRecordYet means that ResetByDuration found no sufficiently recent record. The consumer waits for one.
	CauseNoRecordYet Cause = "no-record-yet"
	// CauseSeek means that the application called a Seek method.
	CauseSeek Cause = "seek"
	// CauseSessionLost means that the group had removed the member, for example because it was frozen or cut off for
	// longer than its session timeout, or after a failover. The partition continues at the group's committed offset.
	CauseSessionLost Cause = "session-lost"
	// CausePollIntervalExceeded means that the member had left the group, because the program made no progress for
	// max.poll.interval.ms. The partition continues at the group's committed offset.
	CausePollIntervalExceeded Cause = "poll-interval-exceeded"
	// CauseReassigned means that the partition was given up and assigned again, and that the group's committed offset
	// is not where this consumer had stopped. Usually another member has consumed the records in between. A move back
	// means that records were not committed, or that somebody has reset the group's offsets.
	CauseReassigned Cause = "reassigned"
)

// ResetEvent describes a position change other than by consuming records, or a reset that left the position unchanged.
// Each event is passed to [Options.OnReset], logged, and counted in [Stats].
type ResetEvent struct {
	Time  time.Time
	Group string // empty without a group
	TopicPartition
	From   Optional[Position] // unknown if there was no position
	To     Optional[Position] // unknown while waiting for a record
	Cause  Cause
	Policy ResetPolicy // not applied if Divergent is known

	LogStart    Offset // known only if it was looked up
	LogEnd      Offset // high watermark or last stable offset, if it was looked up
	Leader      int32  // broker ID of the leader, or -1 if unknown
	LeaderEpoch Epoch

	// Divergent is the first offset at which the log differs from the consumed records. If AtMost is set, it is only an
	// upper bound.
	Divergent Offset
	AtMost    bool
	// Unmirrored is known if the log differs because the topic is a mirror that was promoted without all of its source's records.
	Unmirrored Optional[UnmirroredRange]

	// Skipped and Repeated are the numbers of offsets by which the position moved forward and back. There may be fewer
	// records than offsets.
	Skipped, Repeated int64
}

// measure sets Skipped and Repeated.
func (e *ResetEvent) measure() {
	to, hasTarget := e.To.Get()
	from, hadPosition := e.From.Get()
	newToThisLog := !hadPosition || e.Cause == CauseTopicRecreated
	switch {
	case !hasTarget:
	case newToThisLog && e.LogStart.known:
		e.Skipped = max(0, to.Offset-e.LogStart.value)
	case hadPosition:
		e.Skipped = max(0, to.Offset-from.Offset)
		e.Repeated = max(0, from.Offset-to.Offset)
	}
}

// Moved reports whether the position changed.
func (e ResetEvent) Moved() bool {
	return e.To.known && (e.To != e.From || e.Cause == CauseTopicRecreated)
}

// String returns a one-line description of the event.
func (e ResetEvent) String() string {
	from := "no position"
	if p, ok := e.From.Get(); ok {
		from = p.String()
	}
	var text string
	switch to, ok := e.To.Get(); {
	case !ok:
		text = fmt.Sprintf("%s: waiting at %s: %s", e.TopicPartition, from, e.Cause)
	case !e.Moved():
		text = fmt.Sprintf("%s: staying at %s: %s", e.TopicPartition, from, e.Cause)
	default:
		text = fmt.Sprintf("%s: moved from %s to %s: %s", e.TopicPartition, from, to, e.Cause)
	}
	if e.AtMost {
		text += " (the log may differ further down)"
	}
	if e.LogStart.known || e.LogEnd.known {
		text += fmt.Sprintf(", log [%v, %v)", e.LogStart, e.LogEnd)
	}
	followsCommit := e.Cause == CauseReassigned || e.Cause == CauseSessionLost || e.Cause == CausePollIntervalExceeded
	if e.Skipped > 0 && followsCommit {
		text += fmt.Sprintf(", %d committed by others", e.Skipped) // "skipped" would suggest that nobody got them
	} else if e.Skipped > 0 {
		text += fmt.Sprintf(", %d skipped", e.Skipped)
	}
	if e.Repeated > 0 {
		text += fmt.Sprintf(", %d repeated", e.Repeated)
	}
	if r, ok := e.Unmirrored.Get(); ok {
		text += "; " + r.String()
	}
	return text
}
