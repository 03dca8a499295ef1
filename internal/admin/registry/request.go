package registry

import (
	"context"
	"encoding/json"
	"net/url"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

// freshness says from which state a request may be answered. A request that fails there, or changes something, needs the current one.
type freshness int

const (
	exact     freshness = iota // only the current state
	available                  // also an old state, while the current one cannot be read
	immutable                  // also a recent state, because the response never changes
)

type route struct {
	// pattern is the method and the path. The segment SUBJECT stands for a subject, and * for any other argument.
	pattern   string
	freshness freshness
	handle    func(*request) (any, error)
}

var routes = []route{
	{"GET schemas/ids/*", immutable, getByID},
	{"GET schemas/guids/*", immutable, getByGUID},
	{"GET schemas/ids/*/schema", immutable, getTextByID},
	{"GET schemas/ids/*/subjects", exact, listSubjectsOfID},
	{"GET schemas/ids/*/versions", exact, listVersionsOfID},
	{"GET schemas/types", immutable, constant([]string{"JSON", "PROTOBUF", "AVRO"})},
	{"GET schemas", exact, listSchemas},

	{"GET subjects", exact, listSubjects},
	{"POST subjects/SUBJECT", available, lookUp},
	{"DELETE subjects/SUBJECT", exact, deleteSubject},
	{"GET subjects/SUBJECT/versions", exact, listVersions},
	{"POST subjects/SUBJECT/versions", available, register},
	{"GET subjects/SUBJECT/versions/*", available, getVersion},
	{"DELETE subjects/SUBJECT/versions/*", exact, deleteVersion},
	{"GET subjects/SUBJECT/versions/*/schema", available, getTextOfVersion},
	{"GET subjects/SUBJECT/versions/*/referencedby", exact, listReferrers},

	{"POST compatibility/subjects/SUBJECT/versions", exact, testCompatibility},
	{"POST compatibility/subjects/SUBJECT/versions/*", exact, testCompatibility},

	{"GET config", available, level.get}, {"GET config/SUBJECT", available, level.get},
	{"PUT config", exact, putLevel}, {"PUT config/SUBJECT", exact, putLevel},
	{"DELETE config", exact, level.remove}, {"DELETE config/SUBJECT", exact, level.remove},
	{"GET mode", exact, mode.get}, {"GET mode/SUBJECT", exact, mode.get},
	{"PUT mode", exact, putMode}, {"PUT mode/SUBJECT", exact, putMode},
	{"DELETE mode", exact, mode.remove}, {"DELETE mode/SUBJECT", exact, mode.remove},

	// Confluent's serializers first ask whether a topic has a subject of another name. They also accept the status 404, but the one for
	// Node then tries all other URLs, and fails if the last broker is down.
	{"GET associations/resources/*/*", immutable, constant([]string{})},
	{"GET contexts", immutable, constant([]string{"."})},
	{"GET ", immutable, constant(struct{}{})},
}

func constant(response any) func(*request) (any, error) {
	return func(*request) (any, error) { return response, nil }
}

// request is one request of the API. The handlers read the first group of fields, and set the second.
type request struct {
	registry *Registry
	client   security.RequestContext
	route    *route
	subject  string // empty if the path has none
	argument string // the segment at *
	query    url.Values
	body     []byte
	ctx      context.Context
	state    *state

	records []extension.SchemaRecord
	// change continues the sentence "User:ann has".
	change string

	isWriting bool // holds Registry.writing
	// unconfirmed is the response that belongs to an append whose outcome is unknown, or nil.
	unconfirmed any
}

func (r *Registry) newRequest(client security.RequestContext, in extension.RegistryRequest) (*request, error) {
	path, query, _ := strings.Cut(in.Target, "?")
	q := &request{registry: r, client: client, body: in.Body}
	q.query, _ = url.ParseQuery(query) // a malformed parameter counts as absent
	hasOtherMethod := false
	for i := range routes {
		method, pattern, _ := strings.Cut(routes[i].pattern, " ")
		if !q.match(pattern, strings.Trim(path, "/")) {
			continue
		}
		if method != in.Method {
			hasOtherMethod = true
			continue
		}
		q.route = &routes[i]
		if strings.Contains(pattern, "SUBJECT") {
			return q, checkSubject(q.subject)
		}
		return q, nil
	}
	if hasOtherMethod {
		return nil, reject(codeWrongMethod, "HTTP 405 Method Not Allowed")
	}
	return nil, reject(codeNoRoute, "HTTP 404 Not Found")
}

// match reports whether an escaped path fits a pattern, and then sets the subject and the argument.
func (q *request) match(pattern, path string) bool {
	var subject, argument string
	for pattern != "" || path != "" {
		var wanted, segment string
		wanted, pattern, _ = strings.Cut(pattern, "/")
		segment, path, _ = strings.Cut(path, "/")
		switch {
		case wanted == "SUBJECT" && segment != "":
			subject = segment
		case wanted == "*" && segment != "":
			argument = segment
		case wanted != segment || wanted == "":
			return false
		}
	}
	q.subject, _ = url.PathUnescape(subject) // checkSubject rejects the empty result of a failure
	q.subject, q.argument = strings.TrimPrefix(q.subject, contextPrefix+":"), argument
	return true
}

func checkSubject(subject string) error {
	const maxSubject = 512
	switch {
	case subject == "" || len(subject) > maxSubject || !utf8.ValidString(subject) || strings.ContainsFunc(subject, unicode.IsControl):
		return reject(codeInvalidSubject, "a subject must have 1 to %d bytes, and no control characters", maxSubject)
	case strings.HasPrefix(subject, contextPrefix):
		return reject(codeInvalidSubject, "the subject %s names a context, and Stele's registry has none", subject)
	}
	return nil
}

// run calls the handler with a state. It may be called repeatedly.
func (q *request) run(ctx context.Context, s *state) (any, error) {
	q.ctx, q.state, q.records = ctx, s, nil
	if len(q.body) > 0 {
		if err := q.registry.proposing.acquire(ctx); err != nil {
			return nil, err
		}
		defer q.registry.proposing.release()
	}
	return q.route.handle(q)
}

// flag returns a boolean parameter. Python's client sends True and False.
func (q *request) flag(name string) bool { return strings.EqualFold(q.query.Get(name), "true") }

func (q *request) decodeBody(into any) error {
	if err := json.Unmarshal(q.body, into); err != nil {
		return reject(codeMalformed, "the request's body is not the expected JSON object: %.200s", err.Error())
	}
	return nil
}

// paged returns the part of a list that the parameters offset and limit select. The result is never nil.
func paged[T any](q *request, items []T) []T {
	if offset, _ := strconv.Atoi(q.query.Get("offset")); offset > 0 {
		items = items[min(offset, len(items)):]
	}
	if limit, err := strconv.Atoi(q.query.Get("limit")); err == nil && limit >= 0 {
		items = items[:min(limit, len(items))]
	}
	if items == nil {
		return []T{}
	}
	return items
}

// owner returns who is charged for what the request stores.
func (q *request) owner() fair.Owner {
	if q.client.Principal == security.Anonymous {
		return fair.Owner(q.client.ClientAddr.String())
	}
	return fair.Owner(q.client.Principal.String())
}

// checkRoom fails if the request's records are too large for one batch, or for the client's share of the registry. A deletion
// always has room.
func (q *request) checkRoom() error {
	size := 0
	for _, r := range q.records {
		size += len(r.Key) + len(r.Value) + 20 // with the record's own header
	}
	if size > maxAppendBytes {
		return reject(codeNotPermitted, "the change needs more than %d bytes in _schemas; use a smaller schema, or delete versions "+
			"one by one", maxAppendBytes)
	}
	isDeletion := strings.HasPrefix(q.route.pattern, "DELETE")
	if used := &q.state.bytes; !isDeletion && !used.Allows(q.owner(), int64(bytesPerEntry+size), maxBytes) {
		return reject(codeNotPermitted, "the registry has no more room for %s, which holds %s of the %s in use; delete unused subjects "+
			"with `stele schema delete --permanent`", q.owner(), humanize.Bytes(used.Held(q.owner())), humanize.Bytes(used.Used()))
	}
	return nil
}
