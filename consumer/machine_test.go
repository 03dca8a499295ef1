package consumer

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// machineDriver applies events to a machine and describes the result of each.
type machineDriver struct {
	*machine
	test *testing.T
	now  time.Time
	seen uint64 // the generation at the last call to want
}

var firstID, secondID = [16]byte{1}, [16]byte{2}

// newDriver returns a machine without a position, whose partition is led by broker 1 in epoch 5.
func newDriver(t *testing.T, policy ResetPolicy) *machineDriver {
	m := newMachine(tp0, &machineConfig{
		policy: policy, hasGroup: true, retryBackoff: 100 * ms, retryBackoffMax: time.Second,
		requestTimeout: time.Minute, metadataMaxAge: time.Minute, transientLimit: 30 * time.Second,
	})
	m.onMetadata(leaderAndEpoch{1, epoch(5)}, firstID)
	return &machineDriver{machine: m, test: t, now: time.Unix(100, 0)}
}

// driverAt8 returns a machine that has consumed offsets 2 to 4 in epoch 3, and 5 to 7 in epoch 5.
func driverAt8(t *testing.T, policy ResetPolicy) *machineDriver {
	d := newDriver(t, policy)
	d.seek(Position{Offset: 2}, d.now)
	d.fetched(recordsUpTo(8))
	d.deliver(d.generation, 3, 2, 5)
	d.deliver(d.generation, 5, 5, 8)
	d.seen = d.generation
	return d
}

func recordsUpTo(end int64) fetchResult {
	return fetchResult{records: true, next: Position{end, epoch(5)}}
}

func (d *machineDriver) awaitBackoff() {
	if d.retryAt.After(d.now) {
		d.now = d.retryAt
	}
}

// send returns the number of the next offset request.
func (d *machineDriver) send() uint64 {
	d.test.Helper()
	d.awaitBackoff()
	q, ok, _ := d.nextRequest(d.now)
	if !ok {
		d.test.Fatalf("no offset request, but: %s", d.next())
	}
	return q.number
}

func (d *machineDriver) respond(a offsetResponse) effects {
	d.test.Helper()
	a.number = d.send()
	return d.onResponse(a, d.now)
}

// offsets responds to consecutive requests with offsets of epoch 5.
func (d *machineDriver) offsets(offsets ...int64) (eff effects) {
	d.test.Helper()
	for _, offset := range offsets {
		eff = d.respond(offsetResponse{offset: offset, epoch: 5})
	}
	return eff
}

func (d *machineDriver) fetched(f fetchResult) effects {
	d.test.Helper()
	d.awaitBackoff()
	tag, ok := d.fetchable(d.now)
	if !ok {
		d.test.Fatalf("no fetch, but: %s", d.next())
	}
	_, eff := d.onFetch(tag, f, d.now)
	return eff
}

func (d *machineDriver) outOfRange() effects {
	d.test.Helper()
	return d.fetched(fetchResult{code: codeOffsetOutOfRange})
}

func (d *machineDriver) elected(node, leaderEpoch int32) effects {
	return d.onMetadata(leaderAndEpoch{node, fromWire(leaderEpoch)}, firstID)
}

// next describes what the machine would do now, without changing it.
func (d *machineDriver) next() string {
	m := *d.machine
	if m.lookup != nil {
		m.lookup = new(*m.lookup)
	}
	tag, fetches := m.fetchable(d.now)
	switch q, ok, until := m.nextRequest(d.now); {
	case fetches && tag.last.known:
		return fmt.Sprintf("fetch %d@%v from %d", tag.offset, tag.last, tag.node)
	case fetches:
		return fmt.Sprintf("fetch %d from %d", tag.offset, tag.node)
	case ok && q.kind == kindEpochEnd:
		return fmt.Sprintf("request end of epoch %d from %d", q.epoch, q.node)
	case ok:
		return "request " + []string{"commit", "log start", "log end", "timestamp"}[q.kind]
	case m.err != nil:
		return "stop: " + strings.TrimPrefix(m.err.Error(), "consumer: ")
	case !until.IsZero():
		return fmt.Sprint("wait ", until.Sub(d.now))
	}
	return "wait"
}

// want checks the effects, whether earlier fetches were invalidated, the position that may be committed, and the next
// action.
func (d *machineDriver) want(eff effects, want string) {
	d.test.Helper()
	var got []string
	add := func(when bool, text any) {
		if when {
			got = append(got, strings.TrimPrefix(strings.TrimPrefix(fmt.Sprint(text), "consumer: "), "t-0: "))
		}
	}
	add(eff.refresh, "refresh")
	add(eff.idle, "idle")
	add(eff.discard, "discard")
	add(d.generation != d.seen, "invalidate")
	add(eff.raise != nil, eff.raise)
	for _, ev := range eff.events {
		add(true, ev)
	}
	add(d.committable(), "at "+d.pos.String())
	add(true, d.next())
	d.seen = d.generation
	if strings.Join(got, "; ") != want {
		d.test.Errorf("\n got %s\nwant %s", strings.Join(got, "; "), want)
	}
}

func TestProgressResetsTheBackoff(t *testing.T) {
	byTime := ResetByDuration(time.Hour)
	for name, c := range map[string]struct {
		start    func(d *machineDriver)
		progress func(d *machineDriver)
	}{
		"no commit": {func(*machineDriver) {}, func(d *machineDriver) { d.offsets(-1) }},
		"no commit for a recreated topic": {
			func(d *machineDriver) { d.previous.id = secondID }, func(d *machineDriver) { d.offsets(-1) },
		},
		"commit":    {func(*machineDriver) {}, func(d *machineDriver) { d.offsets(4) }},
		"log start": {func(d *machineDriver) { d.offsets(-1) }, func(d *machineDriver) { d.offsets(0) }},
		"timestamp": {func(d *machineDriver) { d.offsets(-1, 0, 9) }, func(d *machineDriver) { d.offsets(-1) }},
		"epoch end": {func(d *machineDriver) { d.offsets(4) }, func(d *machineDriver) { d.offsets(9) }},
		"leader":    {func(d *machineDriver) { d.offsets(4) }, func(d *machineDriver) { d.elected(2, 6) }},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDriver(t, byTime)
			c.start(d)
			fail := func() string {
				if d.state == fetching {
					d.fetched(fetchResult{code: codeTimedOut})
				} else {
					d.respond(offsetResponse{code: codeTimedOut})
				}
				return d.next()
			}
			first, second := fail(), fail()
			if name == "timestamp" {
				d.offsets(0, 9) // a failure restarts the lookup
				d.backoff(d.now)
			}
			c.progress(d)
			if got := first + ", " + second + ", " + fail(); got != "wait 100ms, wait 200ms, wait 100ms" {
				t.Error(got)
			}
		})
	}
}

func TestFailedOffsetRequests(t *testing.T) {
	denied := ErrorCode(codeTopicDenied).Error()
	d := newDriver(t, ResetEarliest)
	d.want(d.respond(offsetResponse{err: errors.New("closed")}), "refresh; wait 100ms")
	d.want(d.respond(offsetResponse{code: codeTopicDenied}), "partition t-0: "+denied+"; wait 200ms")
	d.want(d.offsets(-1), "invalidate; request log start")
	d.want(d.respond(offsetResponse{code: codeTopicDenied}), "partition t-0: "+denied+"; wait 100ms")
	for _, unknown := range [][]int64{{-1}, {0, -1}} {
		d.want(d.offsets(unknown...), "wait 100ms")
		d.awaitBackoff()
		d.want(effects{}, "request log start")
	}
	d = driverAt8(t, ResetEarliest)
	d.elected(2, 6)
	d.want(d.respond(offsetResponse{code: codeTopicDenied}), "t-0 at offset 8: "+denied+"; at 8@5; wait 100ms")
	d.want(d.respond(offsetResponse{err: errors.New("closed")}), "refresh; at 8@5; wait 200ms")
	d.want(d.respond(offsetResponse{unsupported: true}), "at 8@5; fetch 8 from 2")
	d.want(d.fetched(fetchResult{code: codeTopicDenied}), "t-0 at offset 8: "+denied+"; at 8@5; wait 400ms")
	d.want(d.onCorruption(8, errors.New("bad CRC"), d.now), "t-0 is corrupt at offset 8: bad CRC; at 8@5; wait 800ms")
}

func TestOutdatedFetchResultsAreIgnored(t *testing.T) {
	for name, change := range map[string]func(*machineDriver, *fetchTag){
		"generation":   func(_ *machineDriver, tag *fetchTag) { tag.generation-- },
		"topic ID":     func(_ *machineDriver, tag *fetchTag) { tag.id = secondID },
		"offset":       func(_ *machineDriver, tag *fetchTag) { tag.offset-- },
		"leader epoch": func(_ *machineDriver, tag *fetchTag) { tag.current = epoch(4) },
		"leader":       func(_ *machineDriver, tag *fetchTag) { tag.node = 2 },
		"state":        func(d *machineDriver, _ *fetchTag) { d.seekNearest(d.now) },
	} {
		d := driverAt8(t, ResetEarliest)
		tag, _ := d.fetchable(d.now)
		change(d, &tag)
		if use, _ := d.onFetch(tag, recordsUpTo(12), d.now); use || d.fetchPosition.Offset != 8 {
			t.Errorf("records were accepted with another %s", name)
		}
	}
	d := driverAt8(t, ResetEarliest)
	if d.deliver(d.generation-1, 5, 8, 9) || d.deliver(d.generation, 5, 7, 9) || d.deliver(d.generation, 5, 8, 8) {
		t.Error("an old, overlapping or empty range was delivered")
	}
}

func TestOutdatedOffsetResponsesAreIgnored(t *testing.T) {
	for want, interrupt := range map[string]func(*machineDriver){
		"at 8@5; request log start": func(d *machineDriver) { d.elected(2, 6) },
		"invalidate; at 3; fetch 3 from 1": func(d *machineDriver) {
			d.seek(Position{Offset: 3}, d.now)
		},
		"invalidate; at 8@5; request log start": func(d *machineDriver) { d.seekByPolicy(ResetLatest) },
	} {
		d := driverAt8(t, ResetEarliest)
		d.outOfRange()
		d.offsets(0)
		number := d.send()
		d.want(effects{}, "at 8@5; wait")
		interrupt(d)
		d.onResponse(offsetResponse{offset: 1}, d.now)
		d.want(d.onResponse(offsetResponse{number: number, offset: 1}, d.now), want)
	}
}

func TestLeaderChanges(t *testing.T) {
	d := driverAt8(t, ResetEarliest)
	d.want(d.fetched(fetchResult{preferred: 3}), "at 8@5; fetch 8 from 3")
	d.want(d.fetched(fetchResult{preferred: 2}), "at 8@5; fetch 8 from 3") // only the leader selects a replica
	d.want(d.fetched(recordsUpTo(12)), "at 8@5; fetch 12 from 3")
	d.want(d.onMetadata(d.leader, [16]byte{}), "at 8@5; fetch 12 from 3")
	d.want(d.elected(-1, 6), "discard; at 8@5; wait")
	d.want(d.elected(2, 7), "discard; at 8@5; request end of epoch 5 from 2")
	d.want(d.offsets(8), "at 8@5; fetch 8 from 2")
	d.want(d.elected(1, -1), "discard; at 8@5; fetch 8 from 1") // nothing to validate against
	d.want(d.elected(-1, -1), "discard; at 8@5; wait")
	if d.topicID != firstID {
		t.Errorf("metadata without a topic ID changed it to %v", d.topicID)
	}
}

func TestOlderLeaderEpochNeedsConsecutiveConfirmations(t *testing.T) {
	d := newDriver(t, ResetEarliest)
	for range confirmations {
		d.elected(1, 5) // these precede the position and do not count
	}
	d.want(d.respond(offsetResponse{offset: 8, epoch: 7}), "invalidate; at 8@7; wait")
	for _, leaderEpoch := range []int32{5, 5, 6, 6, 6} {
		d.elected(1, leaderEpoch)
		d.want(effects{}, "at 8@7; wait")
	}
	d.want(d.elected(1, 6), "at 8@7; wait")
	d.onAllBrokersAsked()
	d.want(effects{}, "at 8@7; request end of epoch 7 from 1")
}

// A position is not committed between a rollback of the cluster and its validation.
func TestValidationAfterARollback(t *testing.T) {
	const differs = " (the log may differ further down)"
	rolledBack := func() *machineDriver {
		d := driverAt8(t, ResetEarliest)
		d.outOfRange() // the rollback ends this lookup
		d.want(d.elected(1, 4), "discard; invalidate; request end of epoch 3 from 1")
		return d
	}
	d := rolledBack()
	d.want(d.respond(offsetResponse{offset: 9, epoch: 3}),
		"discard; invalidate; moved from 8@5 to 5@3: truncated"+differs+", 3 repeated; at 5@3; fetch 5 from 1")
	d = rolledBack()
	d.want(d.respond(offsetResponse{unsupported: true}), "at 8@5; fetch 8 from 1")
	d = rolledBack()
	d.want(d.elected(2, -1), "discard; at 8@5; fetch 8 from 2")

	d = newDriver(t, ResetEarliest)
	d.offsets(8, 9)
	d.want(d.elected(1, 4), "discard; invalidate; request end of epoch 3 from 1")
	d.want(d.respond(offsetResponse{offset: 9, epoch: 3}),
		"staying at 8@5: history-differs"+differs+"; at 8@3; fetch 8 from 1")
}

// Fetches that carried an epoch unknown to the leader would be reported as diverging for ever.
func TestKeptPositionAdoptsTheLeadersEpoch(t *testing.T) {
	d := newDriver(t, ResetEarliest)
	d.config.checkOnFetch = true
	d.want(d.respond(offsetResponse{offset: 8, epoch: 4, consumed: true}),
		"invalidate; at 8@4; request end of epoch 4 from 1")
	d.want(d.respond(offsetResponse{offset: 9, epoch: 2}),
		"staying at 8@4: history-differs (the log may differ further down); at 8@2; fetch 8@2 from 1")
	if d.epochFromRecord {
		t.Error("the adopted epoch counts as consumed")
	}
}

func TestTruncationIsFoundEpochByEpoch(t *testing.T) {
	d := driverAt8(t, ResetLatest)
	d.elected(2, 6)
	d.want(d.respond(offsetResponse{offset: 7, epoch: 4}), "at 8@5; request end of epoch 3 from 2")
	d.want(d.respond(offsetResponse{offset: 6, epoch: 3}),
		"discard; invalidate; moved from 8@5 to 5@3: truncated, 3 repeated; at 5@3; fetch 5 from 2")
	if got := fmt.Sprint(d.history.entries, d.epochFromRecord); got != "[{3 2}] true" {
		t.Errorf("history and consumed epoch: %s", got)
	}
	d.elected(1, 7)
	d.want(d.respond(offsetResponse{offset: 4, epoch: 1}), "discard; invalidate; moved from 5@3 to 2@1: truncated "+
		"(the log may differ further down), 3 repeated; at 2@1; fetch 2 from 1")
	if d.epochFromRecord {
		t.Error("an epoch that was never consumed counts as consumed")
	}
}

func TestUnknownEpochAppliesThePolicy(t *testing.T) {
	const moved = "discard; invalidate; moved from 8@5 to 1@5: truncated, log [1, 9), 7 repeated; at 1@5; "
	d := driverAt8(t, ResetEarliest)
	d.elected(2, 6)
	d.want(d.offsets(-1), "discard; invalidate; at 8@5; request log start")
	d.want(d.offsets(1, 9), moved+"fetch 1 from 2")
	d = driverAt8(t, ResetEarliest)
	d.outOfRange()
	d.want(d.offsets(1, 9, -1), moved+"fetch 1 from 1")
	if len(d.history.entries) > 0 {
		t.Errorf("history after a reset: %v", d.history.entries)
	}
}

func TestSeekToNearestResumesAStoppedPartition(t *testing.T) {
	const truncated = "discard; invalidate; at 8@5; stop: t-0 was truncated below the position 8@5"
	resume := func(d *machineDriver, want string) {
		t.Helper()
		d.want(d.seekNearest(d.now), "discard; invalidate; "+want+"request log start")
	}
	d := driverAt8(t, ResetNone)
	d.outOfRange()
	d.want(d.offsets(1, 6, 6), truncated+": the log differs from offset 6 on")
	d.want(d.seekNearest(d.now),
		"discard; invalidate; moved from 8@5 to 6@5: truncated, log [1, 6), 2 repeated; at 6@5; fetch 6 from 1")

	d = driverAt8(t, ResetNone)
	d.elected(2, 6)
	d.want(d.respond(offsetResponse{offset: 9, epoch: 1}), truncated+": the log differs from offset 2 on or below")

	d = driverAt8(t, ResetNone)
	d.elected(2, 6)
	d.want(d.offsets(-1), truncated)
	resume(d, "at 8@5; ")
	d.want(d.offsets(1, 6),
		"discard; invalidate; moved from 8@5 to 1@5: truncated, log [1, 6), 7 repeated; at 1@5; fetch 1 from 2")

	d = driverAt8(t, ResetNone)
	d.onMetadata(d.leader, secondID)
	d.want(d.offsets(1, 9), "discard; invalidate; stop: the topic of t-0 was deleted and recreated; position 8@5 "+
		"belongs to the old topic")
	resume(d, "")
	d.want(d.offsets(1, 9),
		"discard; invalidate; moved from 8@5 to 1@5: topic-recreated, log [1, 9); at 1@5; fetch 1 from 1")

	d = driverAt8(t, ResetNone)
	d.outOfRange()
	d.want(d.offsets(9, 12),
		"discard; invalidate; at 8@5; stop: position 8@5 of t-0 is out of range: the log holds [9, 12)")
	d.want(d.seekNearest(d.now), "discard; at 8@5; request log start")
	d.want(d.offsets(9, 12),
		"discard; invalidate; moved from 8@5 to 9@5: below-log-start, log [9, 12), 1 skipped; at 9@5; fetch 9 from 1")

	d = newDriver(t, ResetNone)
	d.want(d.offsets(-1), "invalidate; stop: t-0 has no committed offset, and auto.offset.reset is none")
	resume(d, "")
	d.want(d.offsets(1, 6),
		"discard; invalidate; moved from no position to 1@5: no-committed-offset, log [1, 6); at 1@5; fetch 1 from 1")
}

func TestALeaderChangeDoesNotDelayTheResetOfARecreatedTopic(t *testing.T) {
	d := driverAt8(t, ResetLatest)
	d.want(d.onMetadata(leaderAndEpoch{1, epoch(0)}, secondID), "discard; invalidate; request log start")
	d.want(d.onMetadata(leaderAndEpoch{2, epoch(1)}, secondID), "discard; request log start")
}

// A consumer that reads a topic again must not treat the recreated topic as one that it has never read.
func TestRecreationIsDetectedAcrossAssignments(t *testing.T) {
	old := driverAt8(t, ResetLatest)
	old.want(old.onMetadata(old.leader, secondID), "discard; invalidate; request log start")
	if old.lastPosition() != (boundPosition{Position{8, epoch(5)}, firstID}) || len(old.history.entries) > 0 {
		t.Errorf("after the recreation: %+v", old.machine)
	}
	d := newDriver(t, ResetLatest)
	d.previous = old.lastPosition()
	d.topicID, d.leader = secondID, leaderAndEpoch{2, epoch(0)}
	d.want(d.offsets(-1), "invalidate; request log start")
	d.want(d.offsets(1, 4),
		"discard; invalidate; moved from 8@5 to 4@5: topic-recreated, log [1, 4), 3 skipped; at 4@5; fetch 4 from 2")
	if d.previous != (boundPosition{}) {
		t.Errorf("the old position %v outlasts the reset", d.previous)
	}

	d = newDriver(t, ResetLatest) // without a position there is nothing to reset
	d.want(d.onMetadata(d.leader, secondID), "discard; invalidate; request commit")
}

func TestOutOfRangeBoundsAreInclusive(t *testing.T) {
	for bounds, want := range map[[2]int64]string{
		{8, 8}: "at 8; wait 100ms",
		{9, 12}: "discard; invalidate; moved from 8 to 9@5: below-log-start, log [9, 12), 1 skipped; at 9@5; " +
			"fetch 9 from 1",
		{1, 7}: "discard; invalidate; moved from 8 to 7@5: above-log-end, log [1, 7), 1 repeated; at 7@5; " +
			"fetch 7 from 1",
	} {
		d := newDriver(t, ResetNearest)
		d.want(d.seek(Position{Offset: 8}, d.now),
			"discard; invalidate; moved from no position to 8: seek; at 8; fetch 8 from 1")
		d.want(d.seek(Position{Offset: 8}, d.now), "discard; invalidate; at 8; fetch 8 from 1")
		d.want(d.outOfRange(), "at 8; request log start")
		d.want(d.offsets(bounds[:]...), want)
	}
	d := driverAt8(t, ResetNearest) // a broker without OffsetForLeaderEpoch leaves only the range check
	d.outOfRange()
	d.want(d.offsets(1, 7), "at 8@5; request end of epoch 5 from 1")
	d.want(d.respond(offsetResponse{unsupported: true}),
		"discard; invalidate; moved from 8@5 to 7@5: above-log-end, log [1, 7), 1 repeated; at 7@5; fetch 7 from 1")
}

func TestRejectionsOfAValidPositionAreReportedEvery30Seconds(t *testing.T) {
	d := driverAt8(t, ResetLatest)
	var got []bool
	reject := func(after ...time.Duration) {
		for _, wait := range after {
			d.now = d.now.Add(wait)
			d.outOfRange()
			got = append(got, d.offsets(0, 9, 9).raise != nil)
		}
	}
	reject(0, 29*time.Second, time.Second, time.Second, 29*time.Second)
	d.fetched(fetchResult{preferred: -1})
	reject(time.Minute)
	d.seek(Position{7, epoch(5)}, d.now)
	d.offsets(9)
	reject(time.Minute)
	if fmt.Sprint(got) != "[false false true false false false false]" {
		t.Errorf("reported: %v", got)
	}
}

func TestResetByDurationWaitsWithAFixedTimestamp(t *testing.T) {
	d := driverAt8(t, ResetByDuration(time.Minute))
	d.outOfRange()
	d.want(d.offsets(9, 12), "discard; invalidate; at 8@5; request timestamp")
	d.want(d.offsets(-1), "waiting at 8@5: no-record-yet, log [9, 12); at 8@5; wait 1s")
	d.want(d.offsets(-1), "at 8@5; wait 1s")
	if _, timestamp, _ := d.lookup.next(d.now, 0); timestamp != 40_000 || d.usable() {
		t.Errorf("timestamp %d, usable %t", timestamp, d.usable())
	}
	d.want(d.offsets(12),
		"discard; invalidate; moved from 8@5 to 12@5: below-log-start, log [9, 12), 4 skipped; at 12@5; "+
			"fetch 12 from 1")
}

func TestRecordsRestartTheIdleInterval(t *testing.T) {
	d, empty := driverAt8(t, ResetLatest), fetchResult{preferred: 1}
	d.want(d.fetched(empty), "at 8@5; fetch 8 from 1")
	d.now = d.now.Add(idleCheckInterval)
	d.fetched(recordsUpTo(9))
	d.want(d.fetched(empty), "at 8@5; fetch 9 from 1")
	d.now = d.now.Add(idleCheckInterval)
	d.want(d.fetched(empty), "idle; at 8@5; fetch 9 from 1")
	d.want(d.fetched(empty), "at 8@5; fetch 9 from 1")
	d.want(d.outOfRange(), "at 8@5; wait") // offset 8 is still buffered
	d.deliver(d.generation, 5, 8, 9)
	d.want(d.fetched(recordsUpTo(12)), "at 9@5; fetch 12 from 1")
}

// A position at the end of an older epoch is valid, also if it carries the epoch of the next record.
func TestPositionAtAnEpochBoundaryIsValid(t *testing.T) {
	d := driverAt8(t, ResetNone)
	d.seek(Position{5, epoch(5)}, d.now)
	d.want(d.respond(offsetResponse{offset: 5, epoch: 3}), "invalidate; at 5@3; fetch 5 from 1")
}

func TestHistoryReplacesConflictingEntries(t *testing.T) {
	for entry, want := range map[epochEntry]string{
		{5, 5}: "[{3 2} {5 5}]", {5, 4}: "[{3 2} {5 4}]", {6, 5}: "[{3 2} {6 5}]", {4, 7}: "[{3 2} {4 7}]",
		{3, 7}: "[{3 7}]", {6, 1}: "[{6 1}]",
	} {
		h := history{[]epochEntry{{3, 2}, {5, 5}}}
		if h.assign(entry.epoch, entry.start); fmt.Sprint(h.entries) != want {
			t.Errorf("after %v: %v, want %s", entry, h.entries, want)
		}
	}
}

// A mirror gets records of later epochs without a change of its own leader epoch, so no validation would precede them.
func TestFetchesCarryTheEpochWhileThePositionIsAheadOfTheLeader(t *testing.T) {
	d := driverAt8(t, ResetNone)
	for _, beyondEnd := range []bool{true, true, false} {
		d.fetched(fetchResult{beyondEnd: beyondEnd, preferred: -1})
		if tag, _ := d.fetchable(d.now); tag.last.known != beyondEnd {
			t.Errorf("the next fetch has the last epoch %v, want one only beyond the high watermark (%v)", tag.last, beyondEnd)
		}
	}
}
