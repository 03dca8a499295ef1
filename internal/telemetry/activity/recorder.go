package activity

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// Recorder has the activity of one broker's clients. It is safe for concurrent use.
type Recorder struct {
	started time.Time

	mu          sync.Mutex
	history     history
	series      []Point // oldest first; the last is still growing
	symptoms    symptoms
	totals      level // since the last TakeTotals; only its current interval is used
	established established
	lastWrites  lastWrites

	paused        [HealthSeconds]pause // indexed by the second, modulo the length
	longestPause  pause                // of the last pauseMemory seconds
	slowFollowers map[int32]seconds
	networks      networks
}

// pause is the time for which the process did not run, as noticed in one second.
type pause struct {
	second int64
	length time.Duration
}

// Point is the sum of all clients' requests in about ten seconds.
type Point struct {
	Time     time.Time `json:"time"` // of its start, by the broker's clock
	Millis   int64     `json:"millis"`
	Requests int64     `json:"requests"`
	Failed   int64     `json:"failed"`
	BytesIn  int64     `json:"bytesIn"`
	BytesOut int64     `json:"bytesOut"`
	// Produces counts the Produce requests, and ProduceTime is their time.
	Produces    int64  `json:"produces"`
	ProduceTime Phases `json:"produceMicros"`
}

const pauseMemory = 600

const pointLength = 10 * time.Second

// NewRecorder returns an empty recorder.
func NewRecorder(now time.Time) *Recorder {
	return &Recorder{
		started: now, history: newHistory(now), series: []Point{{Time: now}}, symptoms: symptoms{},
		slowFollowers: map[int32]seconds{}, networks: networks{}, totals: level{bytes: totalsBytes},
		established: established{}, lastWrites: lastWrites{},
	}
}

// second returns the number of the second that now is in.
func (r *Recorder) second(now time.Time) int64 { return int64(now.Sub(r.started) / time.Second) }

// Advance lets time pass. Its owner calls it about once a second, after it has flushed the meters.
func (r *Recorder) Advance(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.advance(now)
	if last := &r.series[len(r.series)-1]; now.Sub(last.Time) >= pointLength {
		last.Millis = now.Sub(last.Time).Milliseconds()
		r.series = append(r.series, Point{Time: now})
		r.series = slices.Delete(r.series, 0, max(0, len(r.series)-int(History/pointLength)))
	}
	second := r.second(now)
	r.symptoms.markThrottled(now, second)
	r.symptoms.expire(second)
	r.networks.expire(second)
	maps.DeleteFunc(r.slowFollowers, func(_ int32, s seconds) bool { return s.before(second) == 0 })
}

// add takes over what a meter has collected.
func (r *Recorder) add(now time.Time, sender Sender, all []buffered) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.advance(now)
	point := &r.series[len(r.series)-1]
	for i := range all {
		b := &all[i]
		r.history[0].add(Key{sender.Client, b.api, b.topic}, sender.Software, &b.counts)
		r.established.note(sender.Client, b)
		r.lastWrites.note(sender.Client, b)
		r.totals.add(Key{Client: OtherClients, API: b.api, Topic: b.topic}, "", &b.counts)
		r.symptoms.noteServed(sender.Client, b)
		if b.topic != "" || b.api == Connection {
			continue // a point counts requests, and each of them once
		}
		point.Requests += b.counts.Requests
		point.Failed += b.counts.Failed
		point.BytesIn += b.counts.BytesIn
		point.BytesOut += b.counts.BytesOut
		if b.api == produce {
			point.Produces += b.counts.Requests
			point.ProduceTime.add(&b.counts.Time)
		}
	}
}

// totalsBytes bounds the memory of the rows for TakeTotals, which may briefly take twice as much.
const totalsBytes = 1 << 20

// TakeTotals returns the sums of all clients by API and topic since its last call, in no order.
func (r *Recorder) TakeTotals() []*Row {
	r.mu.Lock()
	defer r.mu.Unlock()
	rows := slices.Collect(maps.Values(r.totals.current.rows))
	r.totals.current = interval{}
	return rows
}

// Query selects the content of a Report. The zero value selects the last few seconds of all clients.
type Query struct {
	// WindowMs is how far back the report reaches at least, up to History or the start of the broker.
	WindowMs int64 `json:"windowMs"`
	// Each of these that is not empty must match a row exactly.
	Principal string `json:"principal,omitempty"`
	ClientID  string `json:"clientId,omitempty"`
	Host      string `json:"host,omitempty"`
	Topic     string `json:"topic,omitempty"`
	// Series asks for Report.Series instead of the rows and the connections.
	Series bool `json:"series,omitempty"`
}

// Matches reports whether the query selects a client.
func (q Query) Matches(c Client) bool {
	return !q.Series &&
		(q.Principal == "" || q.Principal == c.Principal) &&
		(q.ClientID == "" || q.ClientID == c.ID) &&
		(q.Host == "" || q.Host == c.Host)
}

// Report is one broker's answer to a Query.
type Report struct {
	// WindowMs is the time that Rows covers. It is longer than requested by up to one interval of the history.
	WindowMs int64 `json:"windowMs"`
	Rows     []Row `json:"rows"`
	// Connections has the clients that are connected now, whatever their topics.
	Connections []Connections `json:"connections"`
	// Series has the totals of the window, oldest first. Of the filters only Topic applies; a topic has only bytes.
	Series []Point `json:"series,omitempty"`
	// OwnOnly is set if the caller may see only the clients of its own principal, and no Series.
	OwnOnly bool `json:"ownOnly,omitempty"`
}

// Connections counts the open connections of one client.
type Connections struct {
	Client
	Software string `json:"software,omitempty"`
	Count    int    `json:"count"`
}

// reportBytes bounds the rows of a report, by their memory.
const reportBytes = 2 << 20

// Report returns the rows and the series that q selects. It leaves Connections to the caller.
func (r *Recorder) Report(now time.Time, q Query) Report {
	window := time.Duration(min(max(q.WindowMs, 0), History.Milliseconds())) * time.Millisecond
	from := now.Add(-window)
	var selected table
	var report Report

	r.mu.Lock()
	intervals, start := r.history.covering(from)
	for _, in := range intervals {
		for key, row := range in.rows {
			if q.Matches(key.Client) && (q.Topic == "" || q.Topic == key.Topic) {
				selected.add(key, row.Software, &row.Counts)
			}
		}
	}
	if q.Series {
		report.Series = r.seriesOf(q.Topic, from)
	}
	r.mu.Unlock()

	selected.shrink(reportBytes)
	report.WindowMs = now.Sub(start).Milliseconds()
	for _, row := range selected.rows {
		report.Rows = append(report.Rows, *row)
	}
	slices.SortFunc(report.Rows, func(a, b Row) int { return compareKeys(a.Key, b.Key) })
	return report
}

// seriesOf returns Report.Series for a topic, or for the whole broker if topic is empty. The caller holds r.mu.
func (r *Recorder) seriesOf(topic string, from time.Time) []Point {
	if topic != "" {
		return r.history.topicSeries(topic, from)
	}
	ended := slices.Clone(r.series[:len(r.series)-1])
	return slices.DeleteFunc(ended, func(p Point) bool { return p.Time.Before(from) })
}

// HealthSeconds is the span of time over which Health counts pauses and slow followers.
const HealthSeconds = 30

// Health is what currently delays or fails the clients of a broker.
type Health struct {
	// Symptoms has those that an operator should know of, most frequent first. MoreSymptoms counts any that did not fit.
	Symptoms     []Symptom `json:"symptoms,omitempty"`
	MoreSymptoms int       `json:"moreSymptoms,omitempty"`
	// Established has, by principal, the hosts from which records were written or read since the broker started. Only the
	// latest few hundred are kept. It is nil if the broker's version does not record them.
	Established map[string][]string `json:"established,omitzero"`
	// PausedMs is the time for which the broker's process was ready to run but did not, in the last HealthSeconds.
	// RecentlyPausedMs is the part of it in the last third of that time.
	PausedMs         int64 `json:"pausedMs,omitempty"`
	RecentlyPausedMs int64 `json:"recentlyPausedMs,omitempty"`
	// LongestPauseMs is the longest single pause in about the last ten minutes.
	LongestPauseMs int64 `json:"longestPauseMs,omitempty"`
	// SlowFollowers counts, by broker, in how many of the last HealthSeconds slow writes were waiting for it.
	SlowFollowers map[int32]int `json:"slowFollowers,omitempty"`
	// Habits has those of the last minute, and PoorNetworks the peers of the last HealthSeconds.
	Habits       []Habit       `json:"habits,omitempty"`
	PoorNetworks []PoorNetwork `json:"poorNetworks,omitempty"`
	// HasStranded is set if FindStranded finds a client in this broker's rows of the last minute.
	HasStranded bool `json:"hasStranded,omitempty"`
	// Flows has the busiest topics, busiest first. FlowsMs is how far back they reach, which is less after a restart.
	Flows   []Flow `json:"flows,omitempty"`
	FlowsMs int64  `json:"flowsMs,omitempty"`
}

// NotePause records that the process has just been kept from running for this long.
func (r *Recorder) NotePause(now time.Time, length time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	second := r.second(now)
	p := &r.paused[second%HealthSeconds]
	if p.second != second {
		*p = pause{second: second}
	}
	p.length += length
	if length >= r.longestPause.length || second-r.longestPause.second > pauseMemory {
		r.longestPause = pause{second, length}
	}
}

// NoteSlowFollower records that a follower holds back the high watermark while writes are slow.
func (r *Recorder) NoteSlowFollower(now time.Time, broker int32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.slowFollowers[broker]
	s.mark(r.second(now))
	r.slowFollowers[broker] = s
}

// Health returns the current state.
func (r *Recorder) Health(now time.Time) (h Health) {
	r.mu.Lock()
	defer r.mu.Unlock()
	second := r.second(now)
	h.Symptoms, h.MoreSymptoms = r.symptoms.notable(now, second)
	h.Established = r.established.hostsByPrincipal()
	h.PoorNetworks = r.networks.poor(second)
	var rows []*Row
	intervals, start := r.history.covering(now.Add(-time.Minute))
	for _, in := range intervals {
		rows = slices.AppendSeq(rows, maps.Values(in.rows))
	}
	h.Habits = habitsOf(rows, now.Sub(start))
	h.HasStranded = len(FindStranded(rows)) > 0
	h.LongestPauseMs = r.longestPause.length.Milliseconds()
	h.Flows = r.history.flows(now)
	h.FlowsMs = min(now.Sub(r.started), beforeWindow).Milliseconds()
	for _, p := range r.paused {
		age := second - p.second
		// A long pause is noticed at its end, and may have begun before the span.
		h.PausedMs += max(0, min(p.length.Milliseconds(), (HealthSeconds-age)*1000))
		h.RecentlyPausedMs += max(0, min(p.length.Milliseconds(), (HealthSeconds/3-age)*1000))
	}
	for broker, s := range r.slowFollowers {
		if h.SlowFollowers == nil {
			h.SlowFollowers = map[int32]int{}
		}
		h.SlowFollowers[broker] = s.before(second).count(HealthSeconds)
	}
	return h
}
