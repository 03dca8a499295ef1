package consumer

import (
	"errors"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func epoch(e int32) Epoch { return Known(e) }

func TestValidationByTheTable(t *testing.T) {
	// Position (1000,5) is validated against each kind of leader response, with and without epoch history.
	t.Parallel()
	for _, c := range []struct {
		name     string
		consumed []epochEntry
		epoch    int32
		end      int64
		want     validation
		at       Position
		atMost   bool
	}{
		{"longer", nil, 5, 1200, positionValid, Position{1000, epoch(5)}, false},
		{"as long", nil, 5, 1000, positionValid, Position{1000, epoch(5)}, false},
		{"cut", nil, 5, 900, logDiverged, Position{900, epoch(5)}, false},
		{"older, shorter, no history", nil, 4, 700, logDiverged, Position{700, epoch(4)}, true},
		{"older, longer, no history", nil, 4, 1100, historyDiffers, Position{1000, epoch(5)}, true},
		{"unknown", nil, -1, -1, epochUnknown, Position{}, false},
		{"unknown end", nil, 5, -1, epochUnknown, Position{}, false},
		{"gap 1", []epochEntry{{1, 0}, {4, 500}, {5, 650}}, 4, 700, logDiverged, Position{650, epoch(4)}, false},
		{"gap 2", []epochEntry{{0, 0}, {5, 50}}, 3, 1200, needOlderEpoch, Position{50, epoch(0)}, false},
		{"history that begins later", []epochEntry{{5, 980}}, 4, 990, logDiverged, Position{980, epoch(4)}, true},
		{"history that begins above", []epochEntry{{5, 980}}, 4, 700, logDiverged, Position{700, epoch(4)}, true},
	} {
		h := history{c.consumed}
		r, at, atMost := validatePosition(Position{1000, epoch(5)}, true, &h, 5, 1000, c.end, c.epoch)
		if r != c.want || at != c.at || atMost != c.atMost {
			t.Errorf("%s: %v %v %v", c.name, r, at, atMost)
		}
	}
	var h history
	if r, _, _ := validatePosition(Position{1000, epoch(7)}, false, &h, 7, 1000, 1000, 5); r != positionValid {
		t.Errorf("an epoch that was looked up in an empty reign: %v", r)
	}
	if r, at, _ := validatePosition(Position{1000, epoch(7)}, false, &h, 7, 1000, 950, 5); r != logDiverged ||
		at.Offset != 950 {
		t.Errorf("an epoch that was looked up, and a truncation: %v %v", r, at)
	}
}

// machineAt returns a fetching machine that has consumed up to pos.
func machineAt(t *machineConfig, leader leaderAndEpoch, pos Position) *machine {
	if t.retryBackoff == 0 {
		t.retryBackoff, t.retryBackoffMax, t.transientLimit = time.Millisecond, time.Second, 30*time.Second
	}
	m := newMachine(tp0, t)
	m.onMetadata(leader, [16]byte{1})
	m.restore(pos, true)
	m.state = fetching
	return m
}

func TestStaleResponsesAreIgnored(t *testing.T) {
	// Responses to requests sent before a position change or in an older leader epoch are ignored.
	t.Parallel()
	now := time.Now()
	m := machineAt(&machineConfig{}, leaderAndEpoch{1, epoch(5)}, Position{1000, epoch(5)})
	tag, ok := m.fetchable(now)
	if !ok {
		t.Fatal("not fetchable")
	}
	m.onMetadata(leaderAndEpoch{2, epoch(6)}, [16]byte{1})
	q, ok, _ := m.nextRequest(now)
	if !ok || q.kind != kindEpochEnd || q.node != 2 || q.current != epoch(6) || q.epoch != 5 {
		t.Fatalf("question %+v", q)
	}
	if use, eff := m.onFetch(tag, fetchResult{code: codeOffsetOutOfRange}, now); use || m.lookup != nil || eff.refresh {
		t.Error("a fetch of the old leader was judged")
	}
	m.seek(Position{500, epoch(5)}, now)
	if eff := m.onResponse(offsetResponse{number: q.number, epoch: 5, offset: 900}, now); len(eff.events) != 0 ||
		m.pos.Offset != 500 {
		t.Errorf("a response about the old position moved it to %v", m.pos)
	}
	q, _, _ = m.nextRequest(now)
	if eff := m.onResponse(offsetResponse{number: q.number, epoch: 5, offset: 900}, now); len(eff.events) != 0 ||
		m.state != fetching {
		t.Errorf("state %v, events %v", m.state, eff.events)
	}
}

func TestValidationWaitsForCurrentMetadata(t *testing.T) {
	// A position whose epoch is newer than the metadata's is not validated until the metadata is updated or repeatedly
	// confirmed.
	t.Parallel()
	now := time.Now()
	m := machineAt(&machineConfig{}, leaderAndEpoch{1, epoch(5)}, Position{1000, epoch(7)})
	m.beginValidation()
	if _, ok, _ := m.nextRequest(now); ok || !m.newerThanLeader() {
		t.Fatal("the old leader is asked")
	}
	for range confirmations {
		m.onMetadata(leaderAndEpoch{1, epoch(5)}, [16]byte{1})
	}
	m.onAllBrokersAsked()
	if q, ok, _ := m.nextRequest(now); !ok || q.epoch != 7 {
		t.Error("metadata that all brokers repeat is not believed")
	}
}

func TestNewPositionDoesNotInheritTheConfirmationsOfTheOldOne(t *testing.T) {
	t.Parallel()
	ahead := Position{1000, epoch(1)}
	for name, move := range map[string]func(*machine){
		"seek":             func(m *machine) { m.seek(ahead, time.Now()) },
		"committed offset": func(m *machine) { m.restore(ahead, true) },
	} {
		m := machineAt(&machineConfig{}, leaderAndEpoch{1, epoch(5)}, Position{10, epoch(5)})
		m.onMetadata(leaderAndEpoch{1, epoch(0)}, [16]byte{1}) // a rollback, after which the older epoch is trusted
		move(m)
		if q, ok, _ := m.nextRequest(time.Now()); ok {
			t.Errorf("%s: the leader of epoch 0 is sent %+v, want a wait for newer metadata", name, q)
		}
	}
}

func TestSeekByPolicyDoesNotWaitForTheEpochOfTheOldPosition(t *testing.T) {
	t.Parallel()
	m := machineAt(&machineConfig{}, leaderAndEpoch{1, epoch(5)}, Position{1000, epoch(7)})
	m.beginValidation()
	m.seekByPolicy(ResetEarliest)
	if q, ok, _ := m.nextRequest(time.Now()); !ok || q.kind != kindLogStart {
		t.Errorf("the next request is %+v (due: %t), want one for the log start offset", q, ok)
	}
}

func TestPersistentRejectionRaisesAnError(t *testing.T) {
	// A valid offset that the leader keeps rejecting raises an error after 30 seconds and is never reset.
	t.Parallel()
	now := time.Now()
	m := machineAt(&machineConfig{policy: ResetLatest}, leaderAndEpoch{1, epoch(5)}, Position{1000, epoch(5)})
	for begun := now; ; {
		tag, ok := m.fetchable(now)
		if !ok {
			now = now.Add(time.Second)
			continue
		}
		m.onFetch(tag, fetchResult{code: codeOffsetOutOfRange}, now)
		var raised error
		for m.lookup != nil {
			q, ok, _ := m.nextRequest(now)
			if !ok {
				t.Fatal("nothing is asked")
			}
			end := int64(0)
			if q.kind != kindLogStart {
				end = 2000
			}
			eff := m.onResponse(offsetResponse{number: q.number, offset: end, epoch: 5}, now)
			if len(eff.events) > 0 {
				t.Fatalf("moved: %v", eff.events)
			}
			raised = eff.raise
		}
		if raised != nil {
			var out *OffsetOutOfRangeError
			if since := now.Sub(begun); !errors.As(raised, &out) || since < 30*time.Second || since > 40*time.Second {
				t.Errorf("%v after %v", raised, since)
			}
			return
		}
		if now.Sub(begun) > time.Minute {
			t.Fatal("no error")
		}
	}
}

func TestRecreatedTopicInvalidatesPosition(t *testing.T) {
	// A new topic ID invalidates the position, causing a topic-recreated reset or an error.
	t.Parallel()
	now := time.Now()
	for _, policy := range []ResetPolicy{ResetEarliest, ResetNone} {
		m := machineAt(&machineConfig{policy: policy}, leaderAndEpoch{1, epoch(0)}, Position{1000, epoch(0)})
		if eff := m.onMetadata(leaderAndEpoch{1, epoch(0)}, [16]byte{2}); !eff.discard {
			t.Error("records fetched from the old one are kept")
		}
		var events []ResetEvent
		for _, offset := range []int64{0, 1200} {
			q, _, _ := m.nextRequest(now)
			events = m.onResponse(offsetResponse{number: q.number, offset: offset}, now).events
		}
		if policy == ResetNone {
			var cut *LogTruncationError
			if !errors.As(m.err, &cut) || !cut.TopicRecreated {
				t.Errorf("none: %v", m.err)
			}
		} else if len(events) != 1 || events[0].Cause != CauseTopicRecreated || m.pos.Offset != 0 {
			t.Errorf("events %v, position %v", events, m.pos)
		}
	}
}

func TestADivergingFetchIsATruncation(t *testing.T) {
	// A DivergingEpoch in a Fetch response is handled like a validation response, once the buffered records are
	// consumed.
	t.Parallel()
	now := time.Now()
	m := machineAt(&machineConfig{checkOnFetch: true}, leaderAndEpoch{1, epoch(6)}, Position{1000, epoch(5)})
	tag, _ := m.fetchable(now)
	if tag.last != epoch(5) {
		t.Fatalf("tag %+v", tag)
	}
	_, eff := m.onFetch(tag, fetchResult{diverging: Known(Position{900, epoch(5)})}, now)
	if len(eff.events) != 1 || m.pos != (Position{900, epoch(5)}) || m.state != fetching {
		t.Errorf("events %v, position %v", eff.events, m.pos)
	}
	tag, _ = m.fetchable(now)
	m.onFetch(tag, fetchResult{records: true, next: Position{950, epoch(6)}}, now)
	tag, _ = m.fetchable(now)
	if _, eff := m.onFetch(tag, fetchResult{diverging: Known(Position{920, epoch(6)})}, now); len(eff.events) != 0 {
		t.Errorf("moved while records were buffered: %v", eff.events)
	}
	if _, ok := m.fetchable(now); ok {
		t.Error("fetched on before the records were consumed")
	}
	m.deliver(m.generation, 6, 900, 950)
	if tag, ok := m.fetchable(now); !ok || tag.offset != 950 {
		t.Error("not fetched on after the records were consumed")
	}
}

func TestHistoryIsAFollowersCache(t *testing.T) {
	// Under random appends and truncations, history agrees with a model that stores every offset's epoch.
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		var h history
		var epochs []int32 // by offset
		base := rapid.Int64Range(0, 50).Draw(t, "base")
		current := int32(0)
		for range rapid.IntRange(1, 20).Draw(t, "steps") {
			if end := base + int64(len(epochs)); rapid.IntRange(0, 3).Draw(t, "step") == 0 {
				x := rapid.Int64Range(base, end).Draw(t, "cut")
				h.truncate(x)
				epochs = epochs[:x-base]
				current++
			} else {
				current += rapid.Int32Range(0, 2).Draw(t, "epochs")
				h.assign(current, end)
				for range rapid.IntRange(1, 10).Draw(t, "records") {
					epochs = append(epochs, current)
				}
			}
		}
		end := base + int64(len(epochs))
		for o := base; o <= end+1; o++ {
			want := Epoch{}
			if o > base && len(epochs) > 0 {
				want = Known(epochs[min(o, end)-1-base])
			}
			if got := h.epochBefore(o); got != want {
				t.Fatalf("epoch before %d: %v, want %v in %v", o, got, want, epochs)
			}
		}
		if len(epochs) == 0 {
			return
		}
		q := rapid.Int32Range(epochs[0], current+1).Draw(t, "asked")
		wantEpoch, wantEnd := int32(-1), base
		for i, e := range epochs {
			if e <= q {
				wantEpoch, wantEnd = e, base+int64(i)+1
			}
		}
		if e, x := h.endOffsetFor(q, end); e != wantEpoch || x != wantEnd {
			t.Fatalf("end of %d: (%d,%d), want (%d,%d) in %v", q, e, x, wantEpoch, wantEnd, epochs)
		}
	})
}

// validateAgainst repeats validation against a leader's log until it has a final result.
func validateAgainst(pos Position, h *history, leader *scriptedLog) (validation, Position, bool) {
	asked, limit := toWire(pos.Epoch), pos.Offset
	for {
		e, x := leader.endOffsetFor(asked)
		r, at, atMost := validatePosition(pos, true, h, asked, limit, x, e)
		if r != needOlderEpoch {
			return r, at, atMost
		}
		asked, limit = toWire(at.Epoch), at.Offset
	}
}

func TestValidationFindsTheFirstOffsetThatDiffers(t *testing.T) {
	// Given the full history, validation finds the exact divergence offset for any leader log, or confirms that there
	// is none.
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		grow := func(entries []epochEntry, end int64, epochs *int32, what string) ([]epochEntry, int64) {
			for range rapid.IntRange(0, 4).Draw(t, what) {
				*epochs += rapid.Int32Range(1, 3).Draw(t, "skip")
				entries = append(entries, epochEntry{*epochs, end})
				end += rapid.Int64Range(1, 20).Draw(t, "records")
			}
			return entries, end
		}
		next := int32(-1)
		shared, at := grow(nil, 0, &next, "shared")
		// Epochs are unique, so one log continues with odd epochs and the other with even ones.
		ours, theirs := next+1, next+1
		own, end := shared, at
		for range rapid.IntRange(1, 4).Draw(t, "ours") {
			ours += 2
			own = append(own[:len(own):len(own)], epochEntry{ours, end})
			end += rapid.Int64Range(1, 20).Draw(t, "records")
		}
		leader := &scriptedLog{entries: shared, end: at}
		theirs++
		for range rapid.IntRange(1, 4).Draw(t, "theirs") {
			theirs += 2
			leader.entries = append(leader.entries[:len(leader.entries):len(leader.entries)],
				epochEntry{theirs, leader.end})
			leader.end += rapid.Int64Range(1, 20).Draw(t, "records")
		}
		leader.entries = append(leader.entries, epochEntry{max(ours, theirs) + 1, leader.end}) // current epoch
		h := history{own}
		r, place, atMost := validateAgainst(Position{end, Known(ours)}, &h, leader)
		if at == 0 {
			if r == positionValid {
				t.Fatalf("nothing is shared, and all stands: %v, %v", own, leader.entries)
			}
			return
		}
		if r != logDiverged || place.Offset != at || atMost {
			t.Fatalf("%v at %v (at most: %v), want %d: ours %v, the leader's %v", r, place, atMost, at, own,
				leader.entries)
		}
	})
}
