package activity

import (
	"cmp"
	"slices"
	"time"
)

// Symptom is one kind of failure or delay of the clients of one principal on one host. Client ids do not separate
// symptoms, because some applications take a new one for each attempt.
type Symptom struct {
	Principal string `json:"principal"`
	Host      string `json:"host"`
	// ClientIDs has the latest few, newest last.
	ClientIDs []string `json:"clientIds,omitempty"`
	API       string   `json:"api"`
	// Failure has the detail and the denial of the latest occurrence. Its topic is Other if the clients have too many
	// symptoms to keep each.
	Failure
	// Phase is, for Slow, the name of the phase in which most of the time went.
	Phase string `json:"phase,omitempty"`

	Count int64 `json:"count"` // of requests or connections
	// SinceMs is the age of the first occurrence, and LatestMs that of the last.
	SinceMs  int64 `json:"sinceMs"`
	LatestMs int64 `json:"latestMs"`
	// SlowestMs is, for Slow, the longest time in that phase, also of a request that is still waiting.
	SlowestMs int64 `json:"slowestMs,omitempty"`
	// Ongoing is set if it has persisted for a while, and still occurs. Otherwise it is an error that clients do not retry,
	// and may be over.
	Ongoing bool `json:"ongoing"`
	// Unauthorized is set if the ACLs let the principal neither write nor read any topic, nor act as a node.
	Unauthorized bool `json:"unauthorized,omitempty"`
}

// Memory is how long an error that clients do not retry remains a symptom.
const Memory = 5 * time.Minute

// Bounds of the symptoms, which take at most 3 MB.
const (
	maxOrigins   = 250  // principals on hosts
	maxPerOrigin = 50   // beyond these, an origin's topics and groups are not told apart
	maxTracked   = 1000 // in all
	maxReported  = 500
	maxClientIDs = 3
)

// origin is a principal on a host.
type origin struct{ principal, host string }

// subject tells apart the symptoms of one origin.
type subject struct{ api, err, topic, group, transactionalID, phase string }

// tracked is the state behind a Symptom.
type tracked struct {
	Symptom
	class       class
	first, last time.Time
	occurred    seconds
	announced   time.Time // when fail last reported it as notable
	// served counts the requests of the same kind that had no error and were not slow, and lastServed is the time of the
	// last one without an error.
	served     int64
	lastServed time.Time
	// throttledUntil is the end of the latest throttle.
	throttledUntil time.Time
}

// symptoms has every failure and delay of the last Memory, whether or not it is worth reporting yet.
type symptoms map[origin]map[subject]*tracked

// FailNode records a failed request of another node. Nodes are no clients, so it adds no row to the history.
func (r *Recorder) FailNode(now time.Time, node Client, api string, f Failure) {
	node.Principal, node.ID = Clip(node.Principal), Clip(node.ID)
	r.fail(now, node, api, f)
}

// Fail records a failure of a connection that has sent no request, such as one that could not authenticate.
func (r *Recorder) Fail(now time.Time, client Client, f Failure) {
	client.Principal = Clip(client.Principal)
	counts := Counts{Requests: 1, Failed: 1, Errors: []ErrorCount{{f.Error, 1}}}
	r.add(now, Sender{Client: client}, []buffered{{api: Connection, counts: counts}})
	r.fail(now, client, Connection, f)
}

// announceInterval is the least time between two reports of one symptom by fail.
const announceInterval = time.Minute

// fail records one occurrence of a failure. It reports whether the failure is worth an event: it is a symptom, and was not
// reported recently.
func (r *Recorder) fail(now time.Time, client Client, api string, f Failure) (notable bool) {
	class := classify(api, &f)
	if class == answer {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.note(now, client, api, &f, "")
	t.class = class
	notable, _ = t.judge(now, r.second(now))
	if !notable || now.Sub(t.announced) < announceInterval {
		return false
	}
	t.announced = now
	return true
}

// noteSlow records a slow request that has completed.
func (r *Recorder) noteSlow(now time.Time, client Client, request *Request, phase Phase) {
	topic := ""
	if len(request.Topics) == 1 { // with several, it is not known which of them was slow
		topic = request.Topics[0].Topic
	}
	r.noteDelay(now, client, request.API, topic, phase, request.Time[phase])
}

// NoteWaiting records a request that has been in one phase for so long that it is slow. The owner of a connection calls it
// about once a second, because a request that is never answered would not be recorded otherwise.
func (r *Recorder) NoteWaiting(now time.Time, client Client, api string, phase Phase, waited time.Duration) {
	r.noteDelay(now, client, api, "", phase, waited)
}

func (r *Recorder) noteDelay(now time.Time, client Client, api, topic string, phase Phase, delay time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.note(now, client, api, &Failure{Error: Slow, Topic: topic}, phase.String())
	t.SlowestMs = max(t.SlowestMs, delay.Milliseconds())
}

// noteThrottled records that a request has made its client wait. The seconds of that wait are marked as they pass, whether or
// not the connection stays open: a client that times out connects again, and is then held back as before.
func (r *Recorder) noteThrottled(now time.Time, client Client, request *Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.symptoms.find(origin{client.Principal, client.Host}, subject{api: request.API, err: Throttled})
	failure := Failure{Detail: request.ThrottledBy}
	if request.ThrottledBy == ThrottledForSpace {
		failure.Cause = LowDiskSpace
	}
	t.describe(now, client, &failure)
	t.throttledUntil = now.Add(min(request.Time[Throttle], Memory)) // a client that has exited must not stay for long
}

// markThrottled marks the current second for each client that is being held back.
func (s symptoms) markThrottled(now time.Time, second int64) {
	for _, of := range s {
		for _, t := range of {
			if now.Before(t.throttledUntil) {
				t.occurred.mark(second)
			}
		}
	}
}

// WaitsForFollowers reports whether a write was slow in the phase Replication during the last two seconds. An administrator's
// request does not count, because it waits for the controller. Otherwise a busy follower would be blamed for being behind for moments.
func (r *Recorder) WaitsForFollowers(now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, of := range r.symptoms {
		for _, t := range of {
			isSlowWrite := t.Phase == Replication.String() && applicationAPIs[t.API]
			if isSlowWrite && now.Sub(t.last) < 2*time.Second {
				return true
			}
		}
	}
	return false
}

// note adds an occurrence to its symptom. The caller holds r.mu.
func (r *Recorder) note(now time.Time, client Client, api string, f *Failure, phase string) *tracked {
	key := subject{api, f.Error, Clip(f.Topic), Clip(f.Group), Clip(f.TransactionalID), phase}
	t := r.symptoms.find(origin{client.Principal, client.Host}, key)
	t.describe(now, client, f)
	t.occurred.mark(r.second(now))
	return t
}

// describe counts an occurrence, and keeps its details.
func (t *tracked) describe(now time.Time, client Client, f *Failure) {
	if t.Count == 0 {
		t.first = now
	}
	t.Count++
	t.last = now
	t.Detail, t.Cause = clipTo(f.Detail, maxDetail), f.Cause
	if f.Denial != nil {
		t.Denial = &Denial{f.Denial.Operation, f.Denial.ResourceType, Clip(f.Denial.Resource)}
	}
	if t.Topic != Other {
		for _, partition := range f.Partitions {
			t.AddPartition(partition)
		}
	}
	if client.ID != "" && !slices.Contains(t.ClientIDs, client.ID) {
		t.ClientIDs = append(t.ClientIDs, client.ID)
		t.ClientIDs = slices.Delete(t.ClientIDs, 0, max(0, len(t.ClientIDs)-maxClientIDs))
	}
}

// find returns the state of a symptom, which is new if its Count is 0.
func (s symptoms) find(from origin, key subject) *tracked {
	if t := s[from][key]; t != nil {
		return t
	}
	// A client that names a new topic or group in each request must not push out the symptoms of others.
	if len(s[from]) >= maxPerOrigin {
		key.topic, key.group, key.transactionalID = Other, "", ""
		if t := s[from][key]; t != nil {
			return t
		}
	}
	s.makeRoom()
	if s[from] == nil {
		s[from] = map[subject]*tracked{}
	}
	t := &tracked{Symptom: Symptom{
		Principal: from.principal, Host: from.host, API: key.api, Phase: key.phase,
		Failure: Failure{Error: key.err, Topic: key.topic, Group: key.group, TransactionalID: key.transactionalID},
	}}
	s[from][key] = t
	return t
}

// makeRoom forgets half of the symptoms if there are too many: those that occurred in the fewest seconds. What persists
// therefore survives a flood of single failures.
func (s symptoms) makeRoom() {
	count := 0
	for _, of := range s {
		count += len(of)
	}
	if count < maxTracked && len(s) < maxOrigins {
		return
	}
	var all []*tracked
	for _, of := range s {
		for _, t := range of {
			all = append(all, t)
		}
	}
	slices.SortFunc(all, func(a, b *tracked) int {
		return cmp.Or(cmp.Compare(a.occurred.marks.count(64), b.occurred.marks.count(64)), a.last.Compare(b.last))
	})
	forgotten := map[*tracked]bool{}
	for _, t := range all[:len(all)/2] {
		forgotten[t] = true
	}
	s.deleteFunc(func(t *tracked) bool { return forgotten[t] })
}

func (s symptoms) deleteFunc(drop func(*tracked) bool) {
	for from, of := range s {
		for key, t := range of {
			if drop(t) {
				delete(of, key)
			}
		}
		if len(of) == 0 {
			delete(s, from)
		}
	}
}

// expire forgets the symptoms that have ended, so that the next occurrence starts with a new count and age.
func (s symptoms) expire(second int64) {
	s.deleteFunc(func(t *tracked) bool {
		keep := time.Minute
		if t.class == final || t.class == notice {
			keep = Memory
		}
		return time.Duration(second-t.occurred.latest)*time.Second > keep
	})
}

// noteServed tells a client's symptoms of its requests that succeeded.
func (s symptoms) noteServed(client Client, b *buffered) {
	for _, t := range s[origin{client.Principal, client.Host}] {
		// Only Produce counts every topic that it serves. For other APIs the whole request is the best evidence.
		topic := ""
		if t.API == produce && t.Topic != Other {
			topic = t.Topic
		}
		isSameClient := slices.Contains(t.ClientIDs, client.ID) || len(t.ClientIDs) == 0
		// Whatever a meter has collected ends at lastServed. If that precedes the symptom, so does all of it.
		if t.API != b.api || topic != b.topic || !isSameClient || b.lastServed.Before(t.first) {
			continue
		}
		if b.counts.Time[Throttle] == 0 && b.lastServed.After(t.last) { // the quota was raised, or the client is within it
			t.throttledUntil = time.Time{}
		}
		t.served += b.served
		if b.lastServed.After(t.lastServed) {
			t.lastServed = b.lastServed
		}
	}
}

// judge reports whether an operator should know of the symptom, and whether it is ongoing.
func (t *tracked) judge(now time.Time, second int64) (notable, ongoing bool) {
	recent := t.occurred.before(second)
	// steady: it occurs all the time, even if some requests succeed. One bad partition among many looks like this.
	steady := recent.steady()
	// unbroken: the client tries only now and then, but it has failed every time.
	sinceServed := recent
	if !t.lastServed.IsZero() {
		// On a busy node, a success can be recorded between the reading of now and this call.
		elapsed := max(now.Sub(t.lastServed), 0)
		sinceServed = recent.within(min(int64(elapsed/time.Second), 64))
	}
	unbroken := sinceServed.count(64) >= 3 && sinceServed.span() >= 20 && sinceServed.count(30) > 0

	switch {
	case t.Error == Throttled:
		// A quota is meant to smooth out bursts. It is a symptom only if the client is held back most of the time.
		ongoing = recent.count(30) >= 20
	case t.Error == Slow:
		// Among thousands of requests a second, a few are slow on any machine.
		ongoing = steady && 10*t.Count >= t.served
	case t.class == expected:
		ongoing = unbroken
	default:
		ongoing = steady || unbroken
	}

	switch t.class {
	case repeated:
		// Requests in flight fail together, so seconds are counted and not requests.
		return ongoing || recent.count(60) >= 3, ongoing
	case notice:
		return true, ongoing
	case final:
		// A later success ends the symptom, unless records were rejected: those stay lost. It also says nothing about a
		// denial, because the client may be allowed other topics.
		isOver := t.lastServed.After(t.last) && t.API != produce && t.Denial == nil
		return ongoing || !isOver, ongoing
	}
	return ongoing, ongoing
}

// notable returns the symptoms that an operator should know of, and the number of those that did not fit.
func (s symptoms) notable(now time.Time, second int64) (all []Symptom, more int) {
	for _, of := range s {
		for _, t := range of {
			notable, ongoing := t.judge(now, second)
			if !notable {
				continue
			}
			shown := t.Symptom
			shown.ClientIDs, shown.Partitions = slices.Clone(t.ClientIDs), slices.Clone(t.Partitions)
			shown.SinceMs, shown.LatestMs = now.Sub(t.first).Milliseconds(), now.Sub(t.last).Milliseconds()
			shown.Ongoing = ongoing
			all = append(all, shown)
		}
	}
	slices.SortFunc(all, func(a, b Symptom) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Principal, b.Principal), cmp.Compare(a.Host, b.Host),
			cmp.Compare(a.API, b.API), cmp.Compare(a.Error, b.Error), cmp.Compare(a.Topic, b.Topic),
			cmp.Compare(a.Group, b.Group), cmp.Compare(a.TransactionalID, b.TransactionalID), cmp.Compare(a.Phase, b.Phase))
	})
	return all[:min(len(all), maxReported)], max(0, len(all)-maxReported)
}
