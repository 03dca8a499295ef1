package applications

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"
)

func TestEachKindOfWrongResultIsFound(t *testing.T) {
	expected := []item{{"transfers", 1}, {"orders", 1}, {"orders", 2}}
	right := contents{
		"transfers": {{"a", "1"}},
		"ledger":    {{"a", "debit 1"}, {"shop", "credit 1"}},
		"orders":    {{"a", "1"}, {"a", "2"}},
		"shipments": {{"a", "1"}, {"a", "1"}, {"a", "2"}},
		"totals":    {{"a", "2 2"}},
	}
	if err := right.check(expected); err != nil {
		t.Fatalf("want right results to pass, got: %v", err)
	}
	for _, it := range []item{{"transfers", 1}, {"orders", 2}} {
		if right.checkLost(map[item]bool{it: true}) == nil {
			t.Errorf("a result of the lost item %v was accepted, want an error", it)
		}
	}
	for name, changed := range map[string]contents{
		"a lost transfer":             {"transfers": nil},
		"a transfer booked twice":     {"ledger": append(right["ledger"], right["ledger"]...)},
		"a debit without its credit":  {"ledger": {{"a", "debit 1"}}},
		"an order that is not sent":   {"shipments": {{"a", "2"}}},
		"an order counted twice":      {"totals": {{"a", "3 2"}}},
		"an order that is not summed": {"totals": {{"a", "1 1"}}},
	} {
		wrong := maps.Clone(right)
		maps.Copy(wrong, changed)
		if wrong.check(expected) == nil {
			t.Errorf("%s was accepted, want an error", name)
		}
		isRepeat := strings.HasSuffix(name, "twice")
		if err := wrong.checkNoneSkipped(expected); (err == nil) != isRepeat {
			t.Errorf("with repeats allowed, %s gives %v; want an error only for a skipped item", name, err)
		}
	}
}

func TestOneSlowSkippedOrRepeatedItemAmongOthersIsFound(t *testing.T) {
	worker := application{name: "worker", kinds: []string{"jobs"}}
	h := newHistory()
	h.add(application{name: "shop"}, "@ 1000 begin jobs 1\n@ 2000 begin jobs 2\n@ 3000 begin jobs 3\n@ 4000 begin jobs 4\n")
	h.add(worker, "@ 2100 done jobs 2\n@ 4100 done jobs 4\nWARN a log line\n@ 8000 done jobs 1\n@ 90000 done jobs 2\n")
	if slowest, pause := h.longestPause(worker, time.UnixMilli(0)); slowest.number != 1 || pause != 7*time.Second {
		t.Errorf("the longest pause is %v at %v, want 7s at job 1", pause, slowest)
	}
	if err := h.checkProgress(worker, time.UnixMilli(2500)); err != nil {
		t.Errorf("want progress after job 2, got: %v", err)
	}
	if h.checkProgress(worker, time.UnixMilli(3500)) == nil {
		t.Error("job 3 was skipped, want an error")
	}
	if count, err := h.repeats(worker); count != 1 || err == nil {
		t.Errorf("got %d repeats and the error %v, want one repeat that is too late", count, err)
	}
}

func TestOnlyACommitThatAKillHasInterruptedExcusesAMissingReport(t *testing.T) {
	const (
		committing = "@ 1100 committing transfers 1\n"
		aborted    = "@ 1200 recovered TimeoutException 0\n"
		restarted  = "@ 1300 started process 0\n"
	)
	bank := application{name: "bank", kinds: []string{"transfers"}}
	for _, test := range []struct {
		name, output string
		wantAccepted bool
	}{
		{"killed during the commit", committing + restarted, true},
		{"killed before the commit", restarted, false},
		{"killed after an abort", committing + aborted + restarted, false},
		{"the commit has not returned", restarted + committing, false},
	} {
		h := newHistory()
		h.add(application{name: "shop"}, "@ 1000 begin transfers 1\n@ 3000 begin transfers 2\n")
		h.add(bank, test.output+"@ 3100 done transfers 2\n")
		if err := h.checkProgress(bank, time.UnixMilli(2000)); (err == nil) != test.wantAccepted {
			t.Errorf("%s: got the error %v, want the missing report to be accepted: %v", test.name, err, test.wantAccepted)
		}
	}
}

func TestLateRepeatIsAcceptedOnlyAfterTheWaitForASession(t *testing.T) {
	for _, test := range []struct {
		name         string
		otherOrders  []int // the seconds at which other orders are processed; order 0 is first processed at second 100
		repeatedAt   int
		wantAccepted bool
	}{
		{"uncommitted work is repeated after the wait", []int{101}, 154, true},
		{"the application kept working", []int{120, 140}, 154, false},
		{"the wait was shorter than a session", []int{101}, 145, false},
		{"the waits were before the order and after its repeat", []int{0, 120, 140, 300}, 154, false},
		{"the application went back 36 seconds after the wait", []int{136}, 181, false},
	} {
		output := fmt.Sprintf("@ 100000 done orders 0\n@ %d done orders 0\n", test.repeatedAt*1000)
		for i, second := range test.otherOrders {
			output += fmt.Sprintf("@ %d done orders %d\n", second*1000, i+1)
		}
		totals := application{name: "totals"}
		h := newHistory()
		h.add(totals, output)
		if _, err := h.repeats(totals); (err == nil) != test.wantAccepted {
			t.Errorf("%s: got the error %v, want the repeat to be accepted: %v", test.name, err, test.wantAccepted)
		}
	}
}

func TestOnlyTheTimeOfAnOutageExcusesALateRepeat(t *testing.T) {
	totals := application{name: "totals"}
	for _, test := range []struct {
		fromSecond, toSecond int64
		wantAccepted         bool
	}{{1, 40, true}, {45, 90, false}, {-60, 5, false}} {
		h := newHistory()
		h.add(totals, "@ 0 done orders 1\n@ 25000 done orders 2\n@ 50000 done orders 1\n")
		h.outages = []outage{{time.Unix(test.fromSecond, 0), time.Unix(test.toSecond, 0)}}
		if _, err := h.repeats(totals); (err == nil) != test.wantAccepted {
			t.Errorf("a repeat after 50 s with the outage %+v has given %v", test, err)
		}
	}
}

func TestANewGroupMayWaitAgainForOnlyTwoMovesOfItsCoordinator(t *testing.T) {
	deployment := application{name: "deployment"}
	for moves, want := range []time.Duration{17 * time.Second, 14 * time.Second, 11 * time.Second, 11 * time.Second} {
		h := newHistory()
		h.add(deployment, "@ 1000 begin new-group 7\n"+strings.Repeat("@ 21000 recovered InterruptedJoin 7\n", moves)+"@ 21000 done new-group 7\n")
		if _, pause := h.longestPause(deployment, time.UnixMilli(0)); pause != want {
			t.Errorf("after %d moves, 20 s count as a pause of %v, want %v", moves, pause, want)
		}
	}
}
