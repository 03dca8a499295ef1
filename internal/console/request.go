package console

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
)

// pollHeader marks a request that the page makes by itself. It does not count as activity of the user.
const pollHeader = "Stele-Poll"

// request is one HTTP request with its session. It is not safe for concurrent use.
type request struct {
	*http.Request
	w       http.ResponseWriter
	h       *Handler
	ctx     context.Context
	cluster Cluster
	session *session    // nil before authentication
	client  *kgo.Client // of the session, for this request alone

	status   int
	failure  string   // why the action was rejected
	problems []string // why the page is incomplete
	live     bool     // the page reloads its content periodically
}

// pageError is an error with its HTTP status and heading.
type pageError struct {
	status      int
	title, text string
}

func (e *pageError) Error() string { return e.text }

func notFound(format string, args ...any) error {
	return &pageError{http.StatusNotFound, "Not found", fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) error {
	return &pageError{http.StatusBadRequest, "Invalid request", fmt.Sprintf(format, args...)}
}

func isTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}

// classify gives an error of package admin a status and a heading.
func classify(err error) *pageError {
	if known, ok := errors.AsType[*pageError](err); ok {
		return known
	}
	switch {
	case admin.IsDenied(err):
		return &pageError{http.StatusForbidden, "Permission denied", err.Error()}
	case admin.IsUnknownTopic(err), errors.Is(err, admin.ErrNoSuchGroup):
		return &pageError{http.StatusNotFound, "Not found", err.Error()}
	case isTimeout(err):
		what, _, _ := strings.Cut(err.Error(), ": ")
		return &pageError{http.StatusGatewayTimeout, "The cluster did not respond in time",
			what + ": no response; a broker or the controller quorum may be down, and the overview says which"}
	}
	// Not 502: most such errors are rejections, and proxies replace the body of a 5xx response.
	return &pageError{http.StatusUnprocessableEntity, "The request failed", err.Error()}
}

// fail renders an error page.
func (r *request) fail(err error) {
	e := classify(err)
	r.status, r.failure, r.live = e.status, e.text, r.live && r.Method == http.MethodGet
	if err := r.render("error", e.title, e.title); err != nil {
		http.Error(r.w, err.Error(), http.StatusInternalServerError)
	}
}

// again shows a form again, with the reason why it was rejected.
func (r *request) again(page func(*request) error, err error) error {
	r.reject(err)
	return page(r)
}

// reject makes the page say why the request has failed.
func (r *request) reject(err error) {
	e := classify(err)
	r.status, r.failure = e.status, e.text
}

// incomplete notes why a part of the page is missing. It ignores nil errors.
func (r *request) incomplete(errs ...error) {
	const maxProblems = 8
	for _, err := range errs {
		if err == nil {
			continue
		}
		for line := range strings.SplitSeq(classify(err).text, "\n") {
			if !slices.Contains(r.problems, line) && len(r.problems) < maxProblems {
				r.problems = append(r.problems, line)
			}
		}
	}
}

// lease returns a client of the session, for the caller alone until release.
func (r *request) lease() (client *kgo.Client, release func(), err error) {
	pooled, ok := r.session.take(time.Now())
	if !ok {
		pooled.created = time.Now()
		pooled.Client, err = r.h.newClient(r.cluster, r.session)
		if err != nil {
			return nil, nil, err
		}
	}
	s := r.session // render clears the field if the session ends
	return pooled.Client, func() { s.put(pooled) }, nil
}

// limited returns a context for one part of a page.
func (r *request) limited() (context.Context, context.CancelFunc) {
	return context.WithTimeout(r.ctx, 2*admin.QueryTimeout)
}

func (r *request) readForm(limit int64) error {
	r.Body = http.MaxBytesReader(r.w, r.Body, limit)
	if err := r.ParseForm(); err != nil {
		return invalid("the form could not be read: %v", err)
	}
	return nil
}

// param returns a parameter of the URL.
func (r *request) param(name string) string { return r.URL.Query().Get(name) }

// field returns a posted field without surrounding spaces.
func (r *request) field(name string) string { return strings.TrimSpace(r.PostForm.Get(name)) }

// matches reports whether one of the texts contains the search of the page, ignoring case.
func matches(search string, texts ...string) bool {
	search = strings.ToLower(strings.TrimSpace(search))
	return search == "" ||
		slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(strings.ToLower(text), search) })
}

// with returns the request's URL with some parameters replaced. pairs alternates names and values.
func (r *request) with(pairs ...string) string {
	query := r.URL.Query()
	query.Del("done")
	for pair := range slices.Chunk(pairs, 2) {
		query.Set(pair[0], pair[1])
	}
	return localPath(r.URL.EscapedPath() + "?" + query.Encode())
}

func (r *request) fromScript() bool {
	return r.Header.Get("HX-Request") != "" || r.Header.Get(pollHeader) != ""
}

func (r *request) redirect(path string) error {
	if r.fromScript() {
		r.w.Header().Set("HX-Refresh", "true") // the page's own URL then leads to the login and back
		r.w.WriteHeader(http.StatusNoContent)
		return nil
	}
	r.w.Header().Set("Location", r.h.o.PathPrefix+path)
	r.w.WriteHeader(http.StatusSeeOther)
	return nil
}

// notices are the confirmations that the parameter done selects. They are fixed, so that a link cannot forge one.
var notices = map[string]string{
	"user-created": "The user was created.", "password-changed": "The password was changed.",
	"user-deleted": "The user was deleted.", "acls-added": "The ACLs were added.", "acl-removed": "The ACL was removed.",
	"created": "The topic was created.", "configured": "The configuration was changed.",
	"grown": "The partitions were added.", "topic-deleted": "The topic was deleted.",
	"produced": "The record was produced.", "trimmed": "The records were deleted.",
	"replicas":      "The replication factor was set. Partitions are listed here until their new replicas are in sync.",
	"group-deleted": "The group was deleted.",
}

// parentSections has the item of the navigation for the pages that have none of their own. "" is the overview.
var parentSections = map[string]string{
	"group": "groups", "create-topic": "topics", "deleted-topics": "topics", "client": "clients", "brokers": "",
	"applications": "", "schema": "schemas",
	"user": "users", "create-user": "users", "add-acls": "acls",
}

// render responds with a template inside the layout.
func (r *request) render(name, title string, view any) error {
	if r.session != nil && r.session.ended.Load() {
		r.session = nil
		return r.redirectToLogin()
	}
	var body bytes.Buffer
	if err := templates().ExecuteTemplate(&body, name, view); err != nil {
		return err
	}
	section, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	if parent, isSubpage := parentSections[section]; isSubpage {
		section = parent
	}
	layout := struct {
		Title, Section, User, Notice, Failure, Live string
		Node                                        int32
		Navigation, IsError, ReadOnly, HasRegistry  bool
		Problems                                    []string
		Body                                        template.HTML
	}{
		Title: title, Section: section, ReadOnly: r.h.o.ReadOnly, HasRegistry: r.cluster.HasRegistry,
		Failure: r.failure, Node: r.h.o.Node, Navigation: r.session != nil, IsError: name == "error",
		Problems: r.problems, Body: template.HTML(body.String()), // escaped by the template above
	}
	if r.session != nil {
		layout.User = r.session.user
	}
	if r.failure == "" {
		layout.Notice = notices[r.param("done")]
	}
	if r.live {
		layout.Live = r.with()
	}
	return r.fragment("layout", layout)
}

// fragment responds with a template alone.
func (r *request) fragment(name string, view any) error {
	var page strings.Builder
	if err := templates().ExecuteTemplate(&page, name, view); err != nil {
		return err
	}
	r.w.Header().Set("Content-Type", "text/html; charset=utf-8")
	r.w.WriteHeader(r.status)
	_, _ = r.h.prefixAdder.WriteString(r.w, page.String()) // fails only if the browser has left
	return nil
}

func (r *request) json(value any) error {
	r.w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(r.w).Encode(value) // fails only if the browser has left
	return nil
}

// confirmation is the question before a destructive action.
type confirmation struct {
	Title, Text, Button, Cancel string
	// Items are listed below the text.
	Items []string
	// Name must be typed to confirm, unless it is empty.
	Name string

	Action string
	Fields url.Values
}

// confirmed reports whether the user has confirmed the posted action. If not, it renders the question.
func (r *request) confirmed(c confirmation) (bool, error) {
	answer, answered := r.PostForm["confirm"]
	if answered && (c.Name == "" || answer[0] == c.Name) {
		return true, nil
	}
	if answered {
		r.status, r.failure = http.StatusBadRequest, "the name does not match; nothing was changed"
	}
	c.Action, c.Fields = r.with(), r.PostForm
	c.Fields.Del("confirm")
	return false, r.render("confirm", c.Title, c)
}

const pageSize = 50

// pager describes the visible part of a list. First and Last count from 1; the links are empty at the ends.
type pager struct {
	First, Last, Total int
	Previous, Next     string
}

// paginate returns the rows of the page that the parameter page selects.
func paginate[T any](r *request, rows []T) ([]T, pager) { return paginateBy(r, rows, pageSize) }

func paginateBy[T any](r *request, rows []T, size int) ([]T, pager) {
	page, _ := strconv.Atoi(r.param("page"))
	page = max(1, min(page, (len(rows)+size-1)/size))
	p := pager{First: (page-1)*size + 1, Last: min(page*size, len(rows)), Total: len(rows)}
	if page > 1 {
		p.Previous = r.with("page", strconv.Itoa(page-1))
	}
	if p.Last < p.Total {
		p.Next = r.with("page", strconv.Itoa(page+1))
	}
	return rows[p.First-1 : p.Last], p
}
