package applications

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// State says in one word how an application is doing.
type State string

// The states, from the best to the worst. They appear in JSON output.
const (
	Fine    State = "ok"
	Unknown State = "unknown" // an expectation could not be checked
	Warned  State = "warning" // doctor has another finding about the application
	Silent  State = "silent"  // it has exceeded its maxSilence
	Delayed State = "delayed" // it has exceeded its maxDelay
	Failing State = "failing" // doctor has another finding about the application, which is critical
)

// Status is an application with what was measured of it.
type Status struct {
	extension.Application
	State State `json:"state"`
	// Problems has the summaries of doctor's findings about the application.
	Problems []string `json:"problems"`
	// Lag is the sum of the lags in Readers, and Delay their longest delay. Delay is nil if the application has no readers, or
	// if the delay is unknown.
	Lag     int64           `json:"lag"`
	Delay   *groups.Seconds `json:"delaySeconds"`
	Readers []Reader        `json:"readers"` // the longest delay first
	// Silence is for how long the application has not written, at least. It is nil if that is unknown, or if the application
	// has no topic that it can write to. HasWritten is set if a write has ended the time before.
	Silence    *groups.Seconds `json:"silenceSeconds"`
	HasWritten bool            `json:"hasWritten"`
}

// Reader is the progress of one of an application's groups in one topic.
type Reader struct {
	// Group is "" if the application is declared to read the topic, but none of its groups does.
	Group string `json:"group"`
	State string `json:"groupState,omitempty"`
	Topic string `json:"topic"`
	// Lag is the sum over the partitions, and Delay that of the partition Slowest. Delay is nil if it is unknown for all.
	Lag     int64               `json:"lag"`
	Delay   *groups.Seconds     `json:"delaySeconds"`
	Slowest groups.PartitionLag `json:"slowestPartition"`

	isIncomplete bool // the delay of a partition is unknown
}

// Surroundings is the part of a cluster's state that Statuses needs.
type Surroundings struct {
	Now    time.Time
	Groups []groups.GroupLag
	// Writable has each topic, with false for the read-only copies of a standby. Applications run at the other site.
	Writable map[string]bool
	// SilentSince is extension.LatestCheck.SilentSince, or nil if the cluster does not check itself.
	SilentSince map[string]int64
}

// Statuses measures each application against its expectations. The result is sorted by name, and has no Problems.
func (d *Declared) Statuses(around Surroundings) []Status {
	readers := map[string][]Reader{}
	for i := range around.Groups {
		g := &around.Groups[i]
		a := d.Applications.OfGroup(g.Group)
		if a == nil || (a.TemporaryGroups && g.State == "Empty") {
			continue
		}
		readers[a.Name] = append(readers[a.Name], readersOf(a, g.Group, g, around)...)
	}
	for i := range d.Unread {
		if a := d.Applications.Named(d.Unread[i].Group); a != nil {
			readers[a.Name] = append(readers[a.Name], readersOf(a, "", &d.Unread[i], around)...)
		}
	}
	statuses := []Status{}
	for _, a := range d.Applications {
		s := Status{Application: a, State: Fine, Problems: []string{}, Readers: append([]Reader{}, readers[a.Name]...)}
		s.sumReaders()
		if d.LacksGroups && a.MaxDelayMs > 0 {
			s.Worsen(Unknown)
		}
		s.measureSilence(d, around)
		if s.IsSilent() {
			s.Worsen(Silent)
		}
		if s.IsDelayed() {
			s.Worsen(Delayed)
		}
		statuses = append(statuses, s)
	}
	return statuses
}

// readersOf returns a Reader for each topic that a group of an application should read.
func readersOf(a *extension.Application, group string, lag *groups.GroupLag, around Surroundings) (readers []Reader) {
	for _, p := range lag.All() {
		// The coordinator of a share group does not mark the topics that are no longer declared.
		isLeft := p.Ignored || (lag.Share && !a.MayRead(p.Topic))
		if isLeft || !around.Writable[p.Topic] {
			continue
		}
		if len(readers) == 0 || readers[len(readers)-1].Topic != p.Topic {
			readers = append(readers, Reader{Group: group, State: lag.State, Topic: p.Topic, Slowest: p})
		}
		r := &readers[len(readers)-1]
		r.Lag += max(0, p.Lag)
		r.isIncomplete = r.isIncomplete || p.LagTime == nil
		if isSlowest := r.Delay == nil || p.Delay() > r.Delay.OrZero(); isSlowest && p.LagTime != nil {
			r.Delay, r.Slowest = p.LagTime, p
		}
	}
	return readers
}

func (s *Status) sumReaders() {
	slices.SortStableFunc(s.Readers, func(a, b Reader) int { return cmp.Compare(b.Delay.OrZero(), a.Delay.OrZero()) })
	for _, r := range s.Readers {
		s.Lag += r.Lag
		s.Delay = cmp.Or(s.Delay, r.Delay)
		if r.isIncomplete && s.MaxDelayMs > 0 {
			s.Worsen(Unknown)
		}
	}
}

func (s *Status) measureSilence(d *Declared, around Surroundings) {
	canWrite := slices.ContainsFunc(slices.Collect(maps.Keys(around.Writable)), func(topic string) bool {
		return around.Writable[topic] && s.MayWrite(topic)
	})
	if !canWrite {
		return
	}
	if d.LastWrites == nil {
		if s.MaxSilenceMs > 0 {
			s.Worsen(Unknown)
		}
		return
	}
	// A broker forgets the writes when it restarts. The checks remember them, unless this application is new to the checks.
	knownSince := d.WatchedSince
	if ms, isRemembered := around.SilentSince[s.Name]; isRemembered {
		knownSince = time.UnixMilli(ms)
	}
	lastWrite, hasWritten := d.LastWrites[s.Name]
	since := latest(lastWrite, knownSince, time.UnixMilli(s.SinceMs))
	s.Silence = new(groups.Seconds(max(0, around.Now.Sub(since))))
	// Each check derives the time of the same write anew, with a slightly different result.
	s.HasWritten = hasWritten && since.Sub(lastWrite) < time.Second
}

// IsDelayed reports whether a record has waited for longer than maxDelay.
func (s *Status) IsDelayed() bool { return s.MaxDelayMs > 0 && s.Delay.OrZero() > s.MaxDelay() }

// IsSilent reports whether the application has not written for longer than maxSilence.
func (s *Status) IsSilent() bool { return s.MaxSilenceMs > 0 && s.Silence.OrZero() > s.MaxSilence() }

// Worsen sets the state, unless the application is in a worse state already.
func (s *Status) Worsen(state State) {
	order := []State{Fine, Unknown, Warned, Silent, Delayed, Failing}
	if slices.Index(order, state) > slices.Index(order, s.State) {
		s.State = state
	}
}

// SilentSince returns the next value of extension.LatestCheck.SilentSince. around must be that of the statuses.
func (d *Declared) SilentSince(statuses []Status, around Surroundings) map[string]int64 {
	if d.LastWrites == nil {
		return around.SilentSince
	}
	since := map[string]int64{}
	for _, s := range statuses {
		// On a standby the silence is nil, so that it counts from the promotion.
		since[s.Name] = around.Now.Add(-s.Silence.OrZero()).UnixMilli()
	}
	return since
}
