package events

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

func newLogged() (*Ledger, *slog.Logger, *bytes.Buffer) {
	l, lines := New(7, "one"), new(bytes.Buffer)
	return l, slog.New(slog.NewTextHandler(lines, nil)), lines
}

// Record produces the log line, the counter and the event, whose JSON format is stable.
func TestOneCallMakesLineCountAndEvent(t *testing.T) {
	l, logger, lines := newLogged()
	l.Record(logger, Entry{
		Topic: "t", Partition: new(int32(2)), Reason: LogRecovered, Cause: "why",
		Info: TruncationInfo{From: 120, To: 90},
	})
	l.Record(logger, Entry{Quiet: true, Group: strings.Repeat("g", 1<<15), Info: ElectionInfo{}})
	l.Record(logger, Entry{Topic: Topic, Info: ElectionInfo{}})
	logger.Info("plain")
	events := l.Read(time.Now(), ID{}, 10).Events
	if counts, _ := l.Counts(); len(events) != 2 || counts[Truncation] != 1 || counts[Election] != 1 ||
		len(events[1].Group) > maxText+3 {
		t.Fatalf("events %v, counts %v", events, counts)
	}
	const want = `"node":7,"incarnation":"one","sequence":1,"kind":"truncation","reason":"log-recovered","warning":true,"message":"log recovered","topic":"t","partition":2,"cause":"why","actor":"node 7","cost":{"records":30},"details":{"bytes":"0","from":"120","leaderEpoch":"0","to":"90"}}`
	if got, _ := json.Marshal(events[0]); !strings.HasSuffix(string(got), want) {
		t.Errorf("got %s", got)
	}
	if got := Decode[TruncationInfo](events[0]); got != (TruncationInfo{From: 120, To: 90}) {
		t.Errorf("decoded %+v", got)
	}
	if text := lines.String(); strings.Count(text, "\n") != 3 || !strings.Contains(text, `cost="30 records"`) {
		t.Errorf("lines:\n%s", text)
	}
}

// Repeated fetches of the same missing offset produce two events and one log line.
func TestRepeatsAreCoalesced(t *testing.T) {
	l, logger, lines := newLogged()
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for range 250 {
				l.Record(logger, Entry{Topic: "t", Info: OutOfRangeInfo{}})
				l.Read(time.Now(), ID{}, 1)
			}
		})
	}
	clients.Wait()
	page := l.Read(time.Now().Add(window), ID{}, 10)
	if len(page.Events) != 2 || page.Events[1].Coalesced != 999 || page.Lost != 0 ||
		strings.Count(lines.String(), "\n") != 1 {
		t.Errorf("%+v\n%s", page, lines)
	}
}

// Events above the rate limit are summarized and counted as lost, without affecting other kinds.
func TestOverflowIsSummarized(t *testing.T) {
	l, now := New(1, "one"), time.Now()
	l.store(Event{Time: now, Kind: Election})
	for range perWindow + 5000 {
		l.store(Event{Time: now, Kind: LogStart, Cost: Cost{Records: 2}})
	}
	page := l.Read(now.Add(window), ID{}, ringSize)
	sum := page.Events[len(page.Events)-1]
	if len(page.Events) != perWindow+2 || page.Events[0].Kind != Election || sum.Coalesced != 5000 ||
		sum.Cost.Records != 10000 || page.Lost != 5000 {
		t.Errorf("%d events, %d lost, the last %+v", len(page.Events), page.Lost, sum)
	}
}

// A full ring evicts its oldest event, which counts as lost unless it is in the topic. Paging returns the rest once, in
// order.
func TestRingsDropTheOldest(t *testing.T) {
	l, now := New(1, "one"), time.Now()
	l.Retained(ID{"one", 30})
	for range ringSize + 100 {
		now = now.Add(time.Second)
		l.store(Event{Time: now, Kind: Disk})
	}
	next := int64(101)
	for page := (Page{More: true, Last: ID{"an earlier process", 500}}); page.More; {
		page = l.Read(now, page.Last, 300)
		for _, e := range page.Events {
			if e.Sequence != next {
				t.Fatalf("event %d where %d is due", e.Sequence, next)
			}
			next++
		}
	}
	if _, lost := l.Counts(); lost != 70 || next != ringSize+101 {
		t.Errorf("%d lost, read up to %d", lost, next)
	}
}

func BenchmarkRecord(b *testing.B) {
	l, logger := New(1, "one"), slog.New(slog.DiscardHandler)
	for b.Loop() {
		l.Record(logger, Entry{
			Topic: "t", Reason: LogStartMoved, Cause: "retention.ms", Info: LogStartInfo{From: 1000, To: 2000},
		})
	}
}

// A warning above the rate limit is still logged, and marks the summary as a warning.
func TestOverflowHidesNoWarning(t *testing.T) {
	l, logger, lines := newLogged()
	for range perWindow {
		l.Record(logger, Entry{Reason: LogDiverged, Info: TruncationInfo{}})
	}
	l.Record(logger, Entry{Reason: LogRecovered, Cause: "loss", Info: TruncationInfo{}})
	l.Record(logger, Entry{Reason: LogDiverged, Info: TruncationInfo{}})
	sum := l.Read(time.Now().Add(window), ID{}, ringSize).Events[perWindow]
	if logged := strings.Contains(lines.String(), "loss"); !logged || !sum.Warning {
		t.Errorf("logged: %t, the sum: %+v", logged, sum)
	}
}

// Coalescing restarts when the window ends or the clock moves back.
func TestRepeatsEndWithTheirWindow(t *testing.T) {
	for _, step := range []time.Duration{window, -time.Hour} {
		l, now := New(1, "one"), time.Now()
		l.store(Event{Time: now, Kind: OutOfRange})
		if l.store(Event{Time: now.Add(step), Kind: OutOfRange}) {
			t.Errorf("still a repeat after %v", step)
		}
	}
}

// A client cannot push its address out of an event with a long id.
func TestALongClientIDKeepsItsHost(t *testing.T) {
	l, logger, _ := newLogged()
	const host = "2001:1db8:1111:2222:3333:4444:5555:6666"
	actor := Client(strings.Repeat("c", 1<<15), host)
	l.Record(logger, Entry{Reason: TopicDeleted, Actor: actor, Info: AdminInfo{}})
	if got := l.Read(time.Now(), ID{}, 1).Events[0].Actor; got != actor || !strings.HasSuffix(got, host) {
		t.Error(got)
	}
}

// Deleting or reconfiguring the events topic is recorded as an event.
func TestChangesToTheTopicAreEvents(t *testing.T) {
	l, logger, _ := newLogged()
	l.Record(logger, Entry{Reason: TopicDeleted, Topic: Topic, Info: AdminInfo{}})
	l.Record(logger, Entry{Reason: SettingChanged, Topic: Topic, Info: ConfigInfo{}})
	if events := l.Read(time.Now(), ID{}, 10).Events; len(events) != 2 {
		t.Error(events)
	}
}

func TestANilLedgerOnlyWritesTheLogLine(t *testing.T) {
	var none *Ledger
	_, logger, lines := newLogged()
	none.Record(logger, Entry{Reason: TopicDeleted, Topic: "t", Info: AdminInfo{}})
	if want := `msg="topic deleted" topic=t`; !strings.Contains(lines.String(), want) {
		t.Errorf("logged %q, want a line with %q", lines, want)
	}
}
