package activity

import (
	"encoding/json"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

// broker drives a recorder as its owner does, with a clock that the test moves.
type broker struct {
	*Recorder
	now time.Time
}

func newBroker() *broker {
	start := time.UnixMilli(1_700_000_000_000)
	return &broker{NewRecorder(start), start}
}

func clientNamed(id string) Client { return Client{"User:ann", id, "10.0.0.1"} }

// send records requests on a connection of their own.
func (b *broker) send(from Client, requests ...Request) (notable []Failure) {
	m := b.NewMeter()
	m.Identify(b.now, Sender{Client: from, Software: "kcat 1.7"})
	for i := range requests {
		notable = append(notable, m.Record(b.now, &requests[i])...)
	}
	m.Flush(b.now)
	return notable
}

// run calls each once a second.
func (b *broker) run(seconds int, each func(second int)) {
	for second := range seconds {
		each(second)
		b.now = b.now.Add(time.Second)
		b.Advance(b.now)
	}
}

func write(topic string, bytes int64) Request {
	return Request{API: produce, Topics: []TopicTraffic{{topic, Traffic{BytesIn: bytes, Batches: 1, LargestBatch: bytes}}}}
}

func failing(api, topic, err string) Request {
	return Request{API: api, Failures: []Failure{{Error: err, Topic: topic}}}
}

func slowWrite(phase Phase, took time.Duration) Request {
	r := write("orders", 1)
	r.Time[phase] = took
	return r
}

// total sums the rows that count whole requests of one API.
func total(report Report, api string) (sum Counts) {
	for i := range report.Rows {
		if row := &report.Rows[i]; row.API == api && row.Topic == "" {
			sum.Add(&row.Counts)
		}
	}
	return sum
}

func TestARequestCountsOnceAsAWholeAndOnceForEachTopic(t *testing.T) {
	b, r := newBroker(), write("orders", 100)
	r.Topics = append(r.Topics, TopicTraffic{"big", Traffic{LargestBatch: 9000}})
	r.Failures = []Failure{{Error: "MESSAGE_TOO_LARGE", Topic: "big"}}
	b.send(clientNamed("a"), r, r)
	var got []string
	for _, row := range b.Report(b.now, Query{}).Rows {
		got = append(got, fmt.Sprint(row.API, " ", row.Topic, " ", row.Requests, row.Failed, row.BytesIn, row.LargestBatch, row.Errors))
	}
	want := []string{
		"Connection  1 0 0 0 []", "Produce  2 2 200 9000 [{MESSAGE_TOO_LARGE 2}]",
		"Produce big 2 2 0 9000 [{MESSAGE_TOO_LARGE 2}]", "Produce orders 2 0 200 100 []",
	}
	if !slices.Equal(got, want) {
		t.Errorf("want the rows %q, got %q", want, got)
	}
}

func TestAQuerySelectsRows(t *testing.T) {
	b := newBroker()
	b.send(Client{"User:ann", "a", "10.0.0.1"}, write("orders", 1))
	b.send(Client{"User:bob", "b", "10.0.0.2"}, write("clicks", 2), failing("Metadata", "typo", "UNKNOWN_TOPIC_OR_PARTITION"))
	for want, queries := range map[string][]Query{
		"a": {{Principal: "User:ann"}, {Host: "10.0.0.1"}, {ClientID: "a"}, {Topic: "orders"}},
		"b": {{Topic: "typo"}},
		"":  {{Principal: "User:ann", Topic: "clicks"}},
	} {
		for _, q := range queries {
			var ids []string
			for _, row := range b.Report(b.now, q).Rows {
				ids = append(ids, row.ID)
			}
			if got := strings.Join(slices.Compact(ids), " "); got != want {
				t.Errorf("%+v: want the clients %q, got %q", q, want, got)
			}
		}
	}
}

func TestEveryWindowHasTheRequestsOfTheTimeThatItReports(t *testing.T) {
	b := newBroker()
	for elapsed := time.Duration(0); elapsed < 4*time.Hour; elapsed += 97 * time.Second {
		for _, window := range []time.Duration{0, time.Minute, 5 * time.Minute, time.Hour, History, 100 * History} {
			report := b.Report(b.now, Query{WindowMs: window.Milliseconds()})
			series := b.Report(b.now, Query{WindowMs: window.Milliseconds(), Series: true}).Series
			covered, least := time.Duration(report.WindowMs)*time.Millisecond, min(window, History, elapsed)
			if got := total(report, produce).Requests; got != int64(covered.Seconds()) || covered < least ||
				covered > least+max(least, 10*time.Second) {
				t.Fatalf("after %v, for %v: want one request a second for about %v, got %d in %v", elapsed, window, least, got,
					covered)
			}
			if points := time.Duration(len(series)) * pointLength; points > least || points < least-2*pointLength {
				t.Fatalf("after %v: want a series of about %v, got %v", elapsed, least, points)
			}
		}
		b.run(97, func(int) { b.send(clientNamed("a"), write("orders", 1)) })
	}
}

func heapBytes() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// flood sends, in each of 33 steps that together fill the whole history, requests with new names of the given length.
func flood(b *broker, perStep, nameBytes int, failures bool) (sent int64) {
	for _, step := range slices.Concat(slices.Repeat([]time.Duration{20 * time.Minute}, 11),
		slices.Repeat([]time.Duration{2 * time.Minute}, 9), slices.Repeat([]time.Duration{10 * time.Second}, 13)) {
		b.now = b.now.Add(step)
		b.Advance(b.now)
		b.send(clientNamed("heavy"), write("orders", 1e6))
		b.send(clientNamed("failing"), failing(produce, "orders", "MESSAGE_TOO_LARGE"), failing(produce, "orders", "MESSAGE_TOO_LARGE"))
		for range perStep {
			sent++
			name := fmt.Sprintf("%-*d", nameBytes, sent)
			r, from := write("orders", 1), clientNamed(name)
			if failures {
				r, from.Host = failing("Metadata", name, "INVALID_TOPIC_EXCEPTION"), fmt.Sprint("10.1.0.", sent%200)
				r.Failures[0].Detail, r.Failures[0].Group = name, name
			}
			b.send(from, r)
		}
	}
	return sent
}

// The other tests of this package must not run in parallel with this one, because it measures the heap.
func TestMemoryIsBoundedAndKeepsTheHeaviestAndTheMostFailing(t *testing.T) {
	for name, c := range map[string]struct {
		perStep, nameBytes int
		failures           bool
	}{"100,000 client ids": {3100, 20, false}, "long names that all fail": {500, 500, true}} {
		before, b := heapBytes(), newBroker()
		sent := flood(b, c.perStep, c.nameBytes, c.failures)
		used := heapBytes() - before
		if t.Logf("%s: %d kB", name, used/1000); used > 20e6 {
			t.Errorf("%s: want at most 20 MB, got %d bytes", name, used)
		}
		report := b.Report(b.now, Query{WindowMs: History.Milliseconds()})
		steps := total(b.Report(b.now, Query{WindowMs: History.Milliseconds(), ClientID: "heavy"}), produce).Requests
		failed := total(b.Report(b.now, Query{WindowMs: History.Milliseconds(), ClientID: "failing"}), produce).Failed
		all := total(report, produce).Requests + total(report, "Metadata").Requests
		if steps < 25 || failed != 2*steps || all != steps*(sent/33+3) {
			t.Errorf("%s: want every request of the heavy and the failing client, and exact totals; got %d, %d and %d", name,
				steps, failed, all)
		}
		if encoded, _ := json.Marshal(report); len(encoded) > 3e6 {
			t.Errorf("%s: want a report of at most 3 MB, got %d bytes", name, len(encoded))
		}
	}
}

func TestWhatBecomesASymptom(t *testing.T) {
	const none, ongoing, past = "none", "ongoing", "past"
	ok := write("orders", 1)
	// between sends requests in every n-th second of [from, to), and a good write in each second of the others.
	between := func(from, to, n int, requests ...Request) func(int) []Request {
		return func(second int) []Request {
			if second >= from && second < to && second%n == 0 {
				return requests
			}
			return []Request{ok}
		}
	}
	only := func(n int, requests ...Request) func(int) []Request {
		return func(second int) []Request { return slices.Repeat(requests, 1-min(second%n, 1)) }
	}
	notLeader, tooLarge := failing(produce, "orders", "NOT_LEADER_OR_FOLLOWER"), failing(produce, "orders", "MESSAGE_TOO_LARGE")
	concurrent, fenced := failing("AddPartitionsToTxn", "", "CONCURRENT_TRANSACTIONS"), failing("EndTxn", "", "PRODUCER_FENCED")
	badTimeout := failing("JoinGroup", "", "INVALID_SESSION_TIMEOUT")
	for name, c := range map[string]struct {
		seconds int
		send    func(second int) []Request
		want    string
	}{
		"a leader change":                   {60, between(55, 60, 1, notLeader), none},
		"a leader change every 12 seconds":  {60, between(0, 60, 12, notLeader), none},
		"one bad partition among good ones": {40, between(0, 40, 1, notLeader, ok), ongoing},
		"an outage that has ended":          {60, between(0, 48, 1, notLeader), none},
		"an error that nobody has listed":   {40, only(1, failing("AlterConfigs", "", "ERROR_OF_THE_FUTURE")), ongoing},
		"a rare request that always fails":  {60, only(25, notLeader), ongoing},
		"two mistyped commands":             {60, only(45, failing("Metadata", "typo", "UNKNOWN_TOPIC_OR_PARTITION")), none},
		"a lookup of what does not exist":   {60, only(1, failing("DescribeConfigs", "x", "UNKNOWN_TOPIC_OR_PARTITION")), none},
		"a tool that polls for the events":  {60, only(1, failing("Metadata", "__stele_events", "TOPIC_AUTHORIZATION_FAILED")), none},
		"one denied administrative request": {9, only(60, failing("CreateTopics", "x", "TOPIC_AUTHORIZATION_FAILED")), none},

		"one rejected record":         {240, between(0, 1, 1, tooLarge), past},
		"a record rejected long ago":  {310, between(0, 1, 1, tooLarge), none},
		"a consumer that has exited":  {240, between(0, 1, 1, badTimeout), past},
		"a consumer that was fixed":   {9, func(s int) []Request { return [][]Request{{badTimeout}, {{API: "JoinGroup"}}}[min(s, 1)] }, none},
		"a producer that is replaced": {30, between(20, 21, 1, fenced, fenced, fenced, fenced), none},
		"producers fence each other":  {60, between(0, 60, 15, fenced, Request{API: "EndTxn"}), past},

		"a busy transactional producer":  {60, only(1, concurrent, Request{API: "AddPartitionsToTxn"}), none},
		"a transaction that never ends":  {60, only(1, concurrent), ongoing},
		"slow writes":                    {40, only(1, slowWrite(Replication, time.Second)), ongoing},
		"a few slow writes among many":   {40, only(1, append(slices.Repeat([]Request{ok}, 50), slowWrite(Disk, time.Second))...), none},
		"long polls":                     {40, only(1, slowWrite(Wait, time.Minute)), none},
		"a client that reads on its own": {40, only(1, slowWrite(Send, 5*time.Second)), none},
	} {
		b := newBroker()
		b.run(c.seconds, func(second int) { b.send(clientNamed("a"), c.send(second)...) })
		got, symptoms := none, b.Health(b.now).Symptoms
		if len(symptoms) > 0 {
			got = map[bool]string{true: ongoing, false: past}[symptoms[0].Ongoing]
		}
		if got != c.want {
			t.Errorf("%s: want %s, got %s: %+v", name, c.want, got, symptoms)
		}
	}
}

func TestASymptomSurvivesNewClientIDsAndAFloodOfOthers(t *testing.T) {
	b, flooded := newBroker(), 0
	b.run(40, func(second int) {
		b.send(clientNamed(fmt.Sprint("function-", second)), failing(produce, "orders", "NOT_ENOUGH_REPLICAS"))
		for range 100 {
			flooded++
			b.send(Client{"User:eve", "e", fmt.Sprint("host-", flooded%1000)}, failing("Metadata", fmt.Sprint(flooded), "INVALID_TOPIC_EXCEPTION"))
		}
	})
	first := b.Health(b.now).Symptoms[0]
	if want := []string{"function-37", "function-38", "function-39"}; first.Count != 40 || !slices.Equal(first.ClientIDs, want) {
		t.Errorf("want all 40 failures, with the client ids %q, got %+v", want, first)
	}
}

func TestAFailureIsAnnouncedOnceAMinute(t *testing.T) {
	b, announced := newBroker(), 0
	b.run(130, func(int) { announced += len(b.send(clientNamed("a"), failing(produce, "orders", "MESSAGE_TOO_LARGE"))) })
	if announced != 3 {
		t.Errorf("want 3 announcements in 130 seconds, got %d", announced)
	}
}

func TestThrottlingIsASymptomOnlyMostOfTheTime(t *testing.T) {
	for every, want := range map[int]int{16: 1, 30: 0} {
		b := newBroker()
		b.run(60, func(second int) {
			if second%every == 0 { // the connection closes at once, as that of a client that times out
				b.send(clientNamed("a"), slowWrite(Throttle, 15*time.Second))
			}
		})
		if got := b.Health(b.now).Symptoms; len(got) != want {
			t.Errorf("throttled every %d s: want %d symptoms, got %+v", every, want, got)
		}
	}
}

func TestThrottlingEndsWithTheFirstRequestThatIsNotThrottled(t *testing.T) {
	b := newBroker()
	b.send(clientNamed("a"), slowWrite(Throttle, time.Hour))
	b.run(60, func(second int) {
		if second >= 40 {
			b.send(clientNamed("a"), write("orders", 1))
		}
	})
	if got := b.Health(b.now).Symptoms; len(got) != 0 {
		t.Errorf("want no symptom once the quota is removed, got %+v", got)
	}
}

func TestHabitsNameAHostThatCreatesAProducerForEachRecord(t *testing.T) {
	b, created := newBroker(), 0
	b.run(40, func(int) {
		b.send(Client{"User:bob", "steady", "10.0.0.2"}, slices.Repeat([]Request{{API: "OffsetCommit"}}, 10)...)
		for range 6 {
			created++
			b.send(clientNamed(fmt.Sprint("producer-", created)), Request{API: "InitProducerId"})
		}
	})
	var got []string
	for _, h := range b.Health(b.now).Habits {
		got = append(got, fmt.Sprint(h.Host, " ", h.API, " ", h.PerSecond))
	}
	if want := []string{"10.0.0.1 Connection 6", "10.0.0.1 InitProducerId 6"}; !slices.Equal(got, want) {
		t.Errorf("want the habits %q, got %q", want, got)
	}
}

func TestAHabitOfAHostNamesOnlyTheClientThatHasIt(t *testing.T) {
	row := func(id string, requests int64) *Row {
		return &Row{Key: Key{Client: clientNamed(id), API: Connection}, Counts: Counts{Requests: requests}}
	}
	for want, rows := range map[string][]*Row{
		"cron": {row("cron", 600), row("shop", 3)},
		"":     {row("job-1", 200), row("job-2", 200), row("shop", 3)},
	} {
		if got := habitsOf(rows, time.Minute); len(got) != 1 || got[0].ID != want {
			t.Errorf("want one habit with the client ID %q, got %+v", want, got)
		}
	}
}

func TestANetworkIsPoorOnlyIfItKeepsLosingPackets(t *testing.T) {
	b := newBroker()
	b.run(40, func(second int) {
		b.NoteNetwork(b.now, Peer{Broker: 1}, 20, 2, time.Millisecond)
		b.NoteNetwork(b.now, Peer{Broker: 2}, 1000, 1, time.Millisecond)
		b.NoteNetwork(b.now, Peer{Broker: 3}, 20, uint32(second/35), time.Millisecond)
	})
	if got := b.Health(b.now).PoorNetworks; len(got) != 1 || got[0].Broker != 1 {
		t.Errorf("want only broker 1, got %+v", got)
	}
}

func TestOnlyTheRecentPartOfAPauseCounts(t *testing.T) {
	b := newBroker()
	b.now = b.now.Add(time.Hour)
	b.NotePause(b.now, time.Hour)
	for after, want := range map[time.Duration][2]int64{0: {30_000, 10_000}, 12 * time.Second: {18_000, 0}, time.Minute: {0, 0}} {
		if h := b.Health(b.now.Add(after)); [2]int64{h.PausedMs, h.RecentlyPausedMs} != want {
			t.Errorf("%v after a long pause: want %v ms in all and recently, got %+v", after, want, h)
		}
	}
}

func BenchmarkRecord(b *testing.B) {
	now := time.Now()
	m, r := NewRecorder(now).NewMeter(), slowWrite(Disk, time.Microsecond)
	m.Identify(now, Sender{Client: clientNamed("a")})
	for b.Loop() {
		m.Record(now, &r)
	}
}

func TestOnlyASlowWriteMakesFollowersSuspect(t *testing.T) {
	for api, want := range map[string]bool{produce: true, "OffsetCommit": true, "EndTxn": true, "CreateTopics": false} {
		b := newBroker()
		b.NoteWaiting(b.now, clientNamed("shop"), api, Replication, time.Minute)
		if got := b.WaitsForFollowers(b.now); got != want {
			t.Errorf("while %s waits, WaitsForFollowers is %t, want %t", api, got, want)
		}
	}
}
