package payload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
)

// failureLifetime is how long a failed lookup is not repeated.
const failureLifetime = 30 * time.Second

// Binary data, such as one in 512 random keys, starts like a schema ID. After missesBeforeListing lookups of IDs that the built-in
// registry lacks, one list of all IDs replaces such lookups. The nextIDs IDs above the highest are still looked up, because the
// registry issues them next.
const missesBeforeListing, nextIDs = 100, 1000

// Latest stands for the newest version of a subject.
const Latest = -1

// BuiltInURL stands for the cluster's own registry in the requests of a RegistryOptions.BuiltIn.
const BuiltInURL = "http://built-in"

// ErrNoRegistry is the error of a RegistryOptions.BuiltIn whose cluster serves no registry.
var ErrNoRegistry = errors.New("the cluster's schema registry is off; set schema.registry.listen on its brokers, " +
	"for example to :8081, and restart them")

var errNotRegistered = errors.New("it is not in the schema registry")

// RegistryOptions say how to reach a schema registry.
type RegistryOptions struct {
	// URLs start with http:// or https://, and are tried in order.
	URLs []string
	// BuiltIn, unless it is nil, reaches the cluster's own registry. It is used if there are no URLs.
	BuiltIn http.RoundTripper
	// UserInfo is USER:PASSWORD, and Token is a bearer token. Both may be empty.
	UserInfo, Token string
	// Dial and DialTLS open the connections, as in http.Transport. Both may be nil.
	Dial, DialTLS func(ctx context.Context, network, address string) (net.Conn, error)
	// InBroker selects the small limits of the console, under which one record is converted at a time.
	InBroker bool
}

// Registry is a caching client of a schema registry, which it only reads. It is safe for concurrent use.
type Registry struct {
	client      *sr.Client
	limits      *limits
	isBuiltIn   bool
	credentials string // the settings to check if the registry denies access

	fetching sync.Mutex // held during a lookup, so that each schema is compiled once; guards the following fields
	outage   lookup     // the last lookup that got no response
	misses   int        // lookups of IDs that are not registered
	listed   []int      // all IDs in ascending order, after a 0; nil if they could not be listed
	listedAt time.Time

	mu      sync.RWMutex
	lookups map[SchemaName]lookup
	bytes   int
}

// lookup is a compiled schema, or the reason why there is none.
type lookup struct {
	schema *Schema
	err    error
	size   int
	at     time.Time
}

func (l lookup) valid() bool { return l.schema != nil || time.Since(l.at) < failureLifetime }

// NewRegistry returns a client of a registry, or nil if o names none. It contacts no server.
func NewRegistry(o RegistryOptions) (*Registry, error) {
	if len(o.URLs) == 0 && o.BuiltIn == nil {
		return nil, nil
	}
	r := &Registry{
		limits: commandLimits(), lookups: map[SchemaName]lookup{}, isBuiltIn: len(o.URLs) == 0,
		credentials: "basic.auth.user.info or bearer.auth.token in the profile",
	}
	if o.InBroker {
		r.limits, r.credentials = brokerLimits(), "console.schema.registry.user.info"
	}
	for _, text := range o.URLs {
		u, err := url.Parse(text)
		if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
			return nil, errors.New("each URL must start with http:// or https://")
		}
		// DescribeConfigs shows a broker's URL to its clients.
		if u.User != nil && o.InBroker {
			return nil, errors.New("a URL must not contain credentials; set " + r.credentials)
		}
	}
	var transport http.RoundTripper = &http.Transport{DialContext: o.Dial, DialTLSContext: o.DialTLS, DisableKeepAlives: true}
	if r.isBuiltIn {
		transport, o.URLs = o.BuiltIn, []string{BuiltInURL}
	}
	if len(o.URLs) > 1 {
		transport = failoverTransport{transport}
	}
	options := []sr.ClientOpt{sr.URLs(o.URLs...), sr.UserAgent("stele"), sr.HTTPClient(&http.Client{
		Transport:     limitedTransport{transport, int64(r.limits.schemaBytes)},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	})}
	if o.Token != "" {
		options = append(options, sr.BearerToken(o.Token))
	} else if o.UserInfo != "" {
		user, password, _ := strings.Cut(o.UserInfo, ":")
		options = append(options, sr.BasicAuth(user, password))
	}
	var err error
	r.client, err = sr.NewClient(options...)
	return r, err
}

// Client returns the client of the registry's API.
func (r *Registry) Client() *sr.Client { return r.client }

// failoverTransport turns status 503 into an error, because package sr tries the next URL only after an error.
type failoverTransport struct{ http.RoundTripper }

func (t failoverTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(r)
	if err == nil && resp.StatusCode == http.StatusServiceUnavailable {
		resp.Body.Close()
		return nil, errors.New("the registry is unavailable (status 503)")
	}
	return resp, err
}

// limitedTransport fails the reading of a response that has more than limit bytes.
type limitedTransport struct {
	http.RoundTripper
	limit int64
}

func (t limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, t.limit)
	}
	return resp, err
}

// Subject returns the subject under which Confluent's serializers register the schema of a topic's keys or values.
func Subject(topic string, part Part) string { return topic + "-" + string(part) }

// BySubject returns a version of a subject, or its Latest version. message is as for ByID.
func (r *Registry) BySubject(ctx context.Context, subject string, version int, message string) (*Schema, error) {
	limited, cancel := context.WithTimeout(ctx, r.limits.timeout)
	defer cancel()
	found, err := r.client.SchemaByVersion(limited, subject, version)
	if err != nil {
		return nil, fmt.Errorf("subject %s: %w", subject, r.explain(err))
	}
	return r.ByID(ctx, found.ID, message)
}

// ByID returns a schema for encoding. message names a Protobuf message type, and may be empty if there is only one.
func (r *Registry) ByID(ctx context.Context, id int, message string) (*Schema, error) {
	s, err := r.schema(ctx, SchemaName{ID: id}, new(atomic.Int32))
	if err != nil {
		return nil, fmt.Errorf("schema %d: %w", id, err)
	}
	return s.forMessage(message)
}

// explain rewords an error of the registry's client.
func (r *Registry) explain(err error) error {
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return fmt.Errorf("the schema registry's response has more than %d bytes", r.limits.schemaBytes)
	}
	if errors.Is(err, ErrNoRegistry) {
		return ErrNoRegistry
	}
	response, responded := errors.AsType[*sr.ResponseError](err)
	if !responded {
		return fmt.Errorf("schema registry: %w", err)
	}
	switch response.StatusCode {
	case http.StatusUnauthorized, http.StatusForbidden:
		if r.isBuiltIn {
			return response // names the missing ACL
		}
		return fmt.Errorf("the schema registry denied access (HTTP %d); check %s", response.StatusCode, r.credentials)
	case http.StatusNotFound:
		return errNotRegistered
	}
	return fmt.Errorf("the schema registry responded with HTTP %d: %.200s", response.StatusCode, response.Message)
}

// schema returns a schema from the cache or the registry. requested counts the caller's requests to the registry.
func (r *Registry) schema(ctx context.Context, name SchemaName, requested *atomic.Int32) (*Schema, error) {
	if l := r.cached(name); l.valid() {
		return l.schema, l.err
	}
	r.fetching.Lock()
	defer r.fetching.Unlock()
	if l := r.cached(name); l.valid() {
		return l.schema, l.err
	}
	// Without this, each further ID would wait for the timeout again.
	if r.outage.valid() {
		return nil, r.outage.err
	}
	if r.isUnlisted(ctx, name.ID) {
		return nil, errNotRegistered
	}
	if r.limits.lookups > 0 && requested.Add(1) > r.limits.lookups {
		return nil, errors.New("too many lookups for one page, or the registry is slow; open the record")
	}
	limited, cancel := context.WithTimeout(ctx, r.limits.timeout)
	defer cancel()
	loader := schemaLoader{registry: r, seen: map[string]bool{}}
	s, err := recovering(func() (*Schema, error) { return loader.load(limited, name) })
	if ctx.Err() != nil {
		return s, err // a failure is the caller's own, and must not be cached for others
	}
	l := lookup{schema: s, err: err, size: loader.size, at: time.Now()}
	r.remember(name, l)
	if errors.Is(err, errNotRegistered) {
		r.misses++
	}
	if errors.Is(err, ErrNoRegistry) {
		r.outage = l
	}
	if limited.Err() != nil {
		requested.Store(r.limits.lookups)
		if _, unanswered := errors.AsType[*url.Error](err); unanswered {
			r.outage = l
		}
	}
	return s, err
}

// isUnlisted reports whether the list of all IDs makes a lookup needless. The caller holds r.fetching.
func (r *Registry) isUnlisted(ctx context.Context, id int) bool {
	// Confluent's registry cuts a long list short without saying so.
	if !r.isBuiltIn || r.misses < missesBeforeListing {
		return false
	}
	if time.Since(r.listedAt) >= failureLifetime {
		r.listed, r.listedAt = r.listIDs(ctx), time.Now()
	}
	at, isListed := slices.BinarySearch(r.listed, id)
	if isListed || r.listed == nil {
		return false
	}
	mayBeNew := at == len(r.listed) && id-r.listed[at-1] <= nextIDs
	return !mayBeNew
}

// listIDs returns the value for r.listed. Its 0 is the ID of a SchemaName with a GUID, which is thus always looked up.
func (r *Registry) listIDs(ctx context.Context) []int {
	limited, cancel := context.WithTimeout(ctx, r.limits.timeout)
	defer cancel()
	versions, err := r.client.AllSchemas(sr.WithParams(limited, sr.ShowDeleted))
	if err != nil {
		return nil
	}
	ids := []int{0}
	for _, v := range versions {
		ids = append(ids, v.ID)
	}
	slices.Sort(ids)
	return ids
}

func (r *Registry) cached(name SchemaName) lookup {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.lookups[name]
}

func (r *Registry) remember(name SchemaName, l lookup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.bytes += l.size
	if len(r.lookups) >= r.limits.cachedSchemas || r.bytes > r.limits.cachedBytes {
		clear(r.lookups)
		r.bytes = l.size
	}
	r.lookups[name] = l
}

// schemaLoader fetches one schema with its references, and compiles it.
type schemaLoader struct {
	registry *Registry
	sources  []source // each after its references
	seen     map[string]bool
	size     int
}

func (l *schemaLoader) load(ctx context.Context, name SchemaName) (_ *Schema, err error) {
	registered := sr.SubjectSchema{ID: name.ID}
	if name.ID != 0 {
		registered.Schema, err = l.registry.client.SchemaByID(ctx, name.ID)
	} else {
		registered, err = l.registry.client.SchemaByGUID(ctx, name.String())
	}
	if err != nil {
		return nil, l.registry.explain(err)
	}
	root := source{"schema-" + name.String(), registered.Schema.Schema}
	if err := l.add(ctx, root, registered.References); err != nil {
		return nil, err
	}
	s := &Schema{name: "schema " + name.String(), id: registered.ID, limits: l.registry.limits}
	switch registered.Type {
	case sr.TypeJSON:
		s.format = formatJSON
		s.codec = newJSONCodec(root, l.open, s.limits)
	case sr.TypeProtobuf:
		s.format = formatProtobuf
		s.codec, err = compileProtobuf(ctx, root, l.open, s.limits)
	default:
		s.format = formatAvro
		s.codec, err = compileAvro(l.sources, s.limits)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (l *schemaLoader) add(ctx context.Context, s source, references []sr.SchemaReference) error {
	limits := l.registry.limits
	l.size += len(s.text)
	if l.size > limits.schemaBytes {
		return fmt.Errorf("the schema and its references have more than %d bytes", limits.schemaBytes)
	}
	for _, ref := range references {
		if l.seen[ref.Name] {
			continue
		}
		l.seen[ref.Name] = true
		if len(l.seen) > limits.references {
			return fmt.Errorf("the schema has more than %d references", limits.references)
		}
		referenced, err := l.registry.client.SchemaByVersion(sr.WithParams(ctx, sr.ShowDeleted), ref.Subject, ref.Version)
		if err != nil {
			// Not wrapped, because the schema itself is registered.
			return fmt.Errorf("reference %s: %v", ref.Name, l.registry.explain(err))
		}
		if err := l.add(ctx, source{ref.Name, referenced.Schema.Schema}, referenced.References); err != nil {
			return err
		}
	}
	l.sources = append(l.sources, s)
	return nil
}

// open finds only registered references: a schema must not make a broker read a file or another URL.
func (l *schemaLoader) open(name string) (string, error) {
	for _, s := range l.sources {
		if s.name == name {
			return s.text, nil
		}
	}
	return "", fmt.Errorf("the schema was registered without a reference named %s", name)
}
