// Package registry is the schema registry that every broker can serve, with the HTTP API of Confluent's registry. Its state is the
// topic _schemas. docs/design/schema-registry.md describes the design.
//
// Every request works the same way. It brings the broker's copy of the state up to date, and a handler computes the response from that
// immutable state, together with the records of any change. The records are appended only if the log has not grown meanwhile.
// Otherwise the handler runs again. So a handler has no effects of its own. Start reading at Registry.Serve, and at routes.
//
// The package has no goroutines, and reads nothing before the first request. Registry.writing is taken before the other semaphores,
// and Registry.proposing before Registry.parsing.
package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Log is the topic _schemas; see package schemalog.
type Log interface {
	Read(ctx context.Context, from extension.SchemaLogPosition) (extension.SchemaLogPage, error)
	Append(ctx context.Context, request extension.SchemaLogAppend) (appended bool, err error)
	Losses() int64
}

// Options configures a Registry. Only Ledger may be nil.
type Options struct {
	Log        Log
	Authorizer security.Authorizer
	// Now is the wall clock, from which IDs are derived after a loss.
	Now    func() time.Time
	Logger *slog.Logger
	Ledger *events.Ledger
}

const (
	// patience is how long a request is retried. It outlasts the failover of a leader.
	patience = 12 * time.Second
	// readTimeout limits one attempt to bring the state up to date. The next attempt continues where that one has stopped.
	readTimeout = 3 * time.Second
	// trustPeriod is how long an ID is looked up without asking the leader. An ID never changes, but it can be deleted for good.
	trustPeriod = 5 * time.Second
	// reloadAfter is the age at which a state is read again from the start, because compaction removes tombstones after a day.
	reloadAfter = time.Hour
	// maxParsers limits how many schemas are parsed or compared at once, each of which can take tens of megabytes.
	maxParsers = 2
	// maxProposals limits the running handlers that keep a parsed schema of their request while they wait for a parser.
	maxProposals = 4
)

// Registry is one broker's schema registry. It is safe for concurrent use.
type Registry struct {
	o Options
	// state is nil until the log has been read to its end.
	state atomic.Pointer[state]
	// reads counts the attempts to bring the state up to date, and lastRead is when the latest one began.
	reads    atomic.Int64
	lastRead atomic.Pointer[time.Time]

	writing, proposing, parsing semaphore

	reading semaphore // guards the following fields
	readErr error     // of the latest attempt
	// draft has the pages of an attempt that has not reached the end of the log. It is nil otherwise.
	draft *state
	// confirmedAt is when the latest page arrived.
	confirmedAt time.Time
}

// New returns a registry that has read nothing yet.
func New(o Options) *Registry {
	return &Registry{
		o: o, writing: make(semaphore, 1), reading: make(semaphore, 1), proposing: make(semaphore, maxProposals),
		parsing: make(semaphore, maxParsers),
	}
}

// semaphore limits concurrent work to its capacity.
type semaphore chan struct{}

func (s semaphore) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("too many other requests are waiting: %w", ctx.Err())
	}
}

func (s semaphore) release() { <-s }

// recent returns the state if the leader was asked within trustPeriod, and otherwise nil.
func (r *Registry) recent() *state {
	if at := r.lastRead.Load(); at == nil || time.Since(*at) > trustPeriod {
		return nil
	}
	return r.state.Load()
}

// current returns a state with every change that was committed before the call. Concurrent callers share one read.
func (r *Registry) current(ctx context.Context) (*state, error) {
	readsBefore := r.reads.Load()
	if err := r.reading.acquire(ctx); err != nil {
		return nil, err
	}
	defer r.reading.release()
	if r.reads.Load() == readsBefore {
		r.reads.Add(1)
		r.lastRead.Store(new(time.Now()))
		r.readErr = r.readToEnd(ctx)
	}
	return r.state.Load(), r.readErr
}

func (r *Registry) readToEnd(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	if time.Since(r.confirmedAt) > reloadAfter || (r.draft == nil && r.state.Load() == nil) {
		r.draft = newState()
	}
	for {
		known := r.draft
		if known == nil {
			known = r.state.Load()
		}
		page, err := r.o.Log.Read(ctx, known.position)
		if err != nil {
			return err
		}
		r.confirmedAt = time.Now()
		switch {
		case page.Next.Leadership != known.position.Leadership:
			r.draft = newState()
		case r.draft == nil && page.Next == known.position:
			return nil
		case r.draft == nil:
			r.draft = known.clone()
		}
		r.draft.apply(page)
		// Whoever may write the topic could otherwise use up the memory of every broker.
		if r.draft.bytes.Used() > 4*maxBytes {
			r.draft = nil
			return &apiError{codeStore, fmt.Sprintf("the topic _schemas has more than %d bytes of schemas", 4*maxBytes)}
		}
		if !page.More {
			r.publishDraft()
			return nil
		}
	}
}

func (r *Registry) publishDraft() {
	previous := r.state.Swap(r.draft)
	if r.draft.skipped > 0 && (previous == nil || previous.skipped != r.draft.skipped) {
		r.o.Logger.Warn("the schema registry ignores records of _schemas that are invalid, or that belong to contexts or other "+
			"features that Stele lacks", "records", r.draft.skipped, "lastKey", r.draft.lastSkipped)
	}
	r.draft = nil
}

// Usage returns how much of the registry's limit is in use, as far as this broker has read.
func (r *Registry) Usage() extension.LimitUsage {
	s := cmp.Or(r.state.Load(), &state{})
	return extension.SharedMemory("schema-registry", &s.bytes, maxBytes)
}

// Serve responds to a request of the HTTP API. client has been authenticated.
func (r *Registry) Serve(ctx context.Context, client security.RequestContext, in extension.RegistryRequest) extension.RegistryResponse {
	result, err := r.serve(ctx, client, in)
	status := http.StatusOK
	if err != nil {
		failure, isDefinite := errors.AsType[*apiError](err)
		if !isDefinite {
			failure = &apiError{codeUnavailable, fmt.Sprintf("the schema registry is unavailable on this node: %v; try again or "+
				"use another node, and run `stele doctor` if that fails too", err)}
		}
		result, status = failure, failure.status()
	}
	if text, isText := result.(plainText); isText {
		return extension.RegistryResponse{Status: status, Body: []byte(text)}
	}
	body, _ := json.Marshal(result) // cannot fail for the types of the responses
	return extension.RegistryResponse{Status: status, Body: body}
}

// plainText is a response that is sent as it is.
type plainText string

// errOvertaken means that another broker has appended first.
var errOvertaken = errors.New("other nodes keep changing the registry at the same time")

func (r *Registry) serve(ctx context.Context, client security.RequestContext, in extension.RegistryRequest) (result any, err error) {
	q, err := r.newRequest(client, in)
	if err != nil {
		return nil, err
	}
	if known := r.recent(); known != nil && q.route.freshness == immutable {
		if result, err := q.run(ctx, known); err == nil {
			return result, nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*patience)
	defer cancel()
	defer func() {
		if q.isWriting {
			r.writing.release()
		}
	}()
	for range admin.Attempts(ctx, patience) {
		result, err = r.attempt(ctx, q)
		// The first append loses whenever the request has had to wait for its turn, and no pause would help with that.
		if errors.Is(err, errOvertaken) {
			result, err = r.attempt(ctx, q)
		}
		if rejection, ok := errors.AsType[*call.Error](err); ok && rejection.Code == kerr.PolicyViolation {
			return nil, &apiError{codeNotPermitted, rejection.Message}
		}
		if _, isDefinite := errors.AsType[*apiError](err); isDefinite || err == nil {
			break
		}
	}
	return result, err
}

// attempt runs a request on the current state, and appends its records.
func (r *Registry) attempt(ctx context.Context, q *request) (any, error) {
	s, err := r.current(ctx)
	if err != nil {
		// Applications can then start during an outage, if their schemas are registered.
		if s != nil && q.route.freshness != exact {
			if result, err := q.run(ctx, s); err == nil && len(q.records) == 0 {
				return result, nil
			}
		}
		return nil, err
	}
	result, err := q.run(ctx, s)
	// An append whose outcome was unknown has taken effect. For a deletion, the handler now finds nothing to delete.
	hasTakenEffect := q.unconfirmed != nil && (isNotFound(err) || (err == nil && len(q.records) == 0))
	if hasTakenEffect {
		r.recordChange(q)
		if err != nil {
			return q.unconfirmed, nil
		}
	}
	if err != nil || len(q.records) == 0 {
		return result, err
	}
	if err := q.checkRoom(); err != nil {
		return nil, err
	}
	if !q.isWriting {
		if err := r.writing.acquire(ctx); err != nil {
			return nil, err
		}
		q.isWriting = true
	}
	appended, err := r.o.Log.Append(ctx, extension.SchemaLogAppend{At: s.position, Records: q.records})
	if err != nil {
		q.unconfirmed = result
		return nil, err
	}
	if !appended {
		return nil, errOvertaken
	}
	r.recordChange(q)
	// Without this, the broker would go on serving an ID that it has just deleted. The change is committed in any case.
	_, _ = r.current(ctx)
	return result, nil
}

func (r *Registry) recordChange(q *request) {
	r.o.Ledger.Record(r.o.Logger, events.Entry{
		Reason: events.SchemasChanged, Info: events.AdminInfo{Subject: q.subject}, Topic: topicOf(q.subject),
		Cause: fmt.Sprintf("%s has %s", q.client.Principal, q.change), Actor: events.Client(q.client.ClientID, q.client.ClientAddr.String()),
		Owner: q.owner(),
	})
}
