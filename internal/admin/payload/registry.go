package payload

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
)

const (
	// maxSchemaBytes limits one response of the registry, and a schema together with its references.
	maxSchemaBytes = 256 << 10
	maxReferences  = 32
	// maxCachedSchemas and maxCachedBytes limit the cache; the bytes are those of the sources.
	maxCachedSchemas = 256
	maxCachedBytes   = 2 << 20
	// maxLookups limits the schemas that one Decoder requests, because any record can start with five such bytes.
	maxLookups      = 16
	lookupTimeout   = 2 * time.Second
	failureLifetime = 30 * time.Second
)

// Registry is a caching client of a schema registry. It is safe for concurrent use.
type Registry struct {
	client *sr.Client

	fetching sync.Mutex // held during a lookup, so that each schema is compiled once
	decoding sync.Mutex // held while a record is decoded, which bounds the memory; a leaf

	mu      sync.Mutex
	schemas map[int]*schema
	bytes   int
}

// schema is a compiled schema, or the reason why there is none.
type schema struct {
	format string
	toJSON func(data []byte) ([]byte, error)
	size   int
	err    error
	at     time.Time
}

// NewRegistry returns a client of the registry at the http or https URLs, or nil if there are none. userInfo is
// USER:PASSWORD or empty. It contacts no server.
func NewRegistry(
	urls []string, userInfo string, dial func(ctx context.Context, network, address string) (net.Conn, error),
) (*Registry, error) {
	if len(urls) == 0 {
		return nil, nil
	}
	for _, text := range urls {
		if u, err := url.Parse(text); err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
			return nil, errors.New("each URL must start with http:// or https://")
		} else if u.User != nil {
			return nil, errors.New("a URL must not contain credentials; set console.schema.registry.user.info")
		}
	}
	options := []sr.ClientOpt{sr.URLs(urls...), sr.UserAgent("stele-console"), sr.HTTPClient(&http.Client{
		Transport:     limitedTransport{&http.Transport{DialContext: dial, DisableKeepAlives: true}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	})}
	if userInfo != "" {
		user, password, _ := strings.Cut(userInfo, ":")
		options = append(options, sr.BasicAuth(user, password))
	}
	client, err := sr.NewClient(options...)
	return &Registry{client: client, schemas: map[int]*schema{}}, err
}

// limitedTransport truncates responses at maxSchemaBytes, which makes them invalid.
type limitedTransport struct{ http.RoundTripper }

func (t limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxSchemaBytes), resp.Body}
	}
	return resp, err
}

// Decoder decodes the records of one page. It is safe for concurrent use.
type Decoder struct {
	// Registry may be nil.
	Registry *Registry
	lookups  atomic.Int32
}

// HasSchemaHeader reports whether data starts like the registry's wire format: a zero byte and a positive schema ID.
// IDs above 2^24 are not accepted, and neither is 0, because small binary integers would match.
func HasSchemaHeader(data []byte) bool {
	return len(data) >= 5 && data[0] == 0 && data[1] == 0 && binary.BigEndian.Uint32(data[1:]) > 0
}

// Part is the key or the value of a record.
type Part string

// The parts of a record that can have a schema.
const (
	Key   Part = "key"
	Value Part = "value"
)

// ErrNoSchema means that no schema applies to the data, which is then plain text, JSON or bytes.
var ErrNoSchema = errors.New("the data has no schema")

// Decoded is a key or value that has been decoded with a schema.
type Decoded struct {
	JSON     []byte
	Format   string
	SchemaID int
}

// JSON decodes a key or value with its schema. The error is ErrNoSchema, or says why the schema did not decode the data.
func (d *Decoder) JSON(ctx context.Context, _ Part, data []byte) (Decoded, error) {
	if d == nil || d.Registry == nil || !HasSchemaHeader(data) {
		return Decoded{}, ErrNoSchema
	}
	id := int(binary.BigEndian.Uint32(data[1:]))
	s := d.schema(ctx, id)
	var text []byte
	err := s.err
	if err == nil && len(data) > MaxDecoded {
		err = fmt.Errorf("it has more than %d bytes", MaxDecoded)
	}
	if err == nil {
		d.Registry.decoding.Lock()
		err = recovering(func() (err error) { text, err = s.toJSON(data[5:]); return err })
		d.Registry.decoding.Unlock()
	}
	if err == nil && (len(text) > 4*MaxDecoded || !json.Valid(text)) {
		err = errors.New("the result is too large, or not valid JSON")
	}
	if err != nil {
		return Decoded{}, fmt.Errorf("not decoded with schema %d: %w", id, err)
	}
	return Decoded{JSON: text, Format: s.format, SchemaID: id}, nil
}

// Decode returns data as decoded by its schema, or else Plain(data) with the reason.
func (d *Decoder) Decode(ctx context.Context, data []byte) View {
	decoded, err := d.JSON(ctx, Value, data)
	if err != nil {
		v := Plain(data)
		if !errors.Is(err, ErrNoSchema) {
			v.Note = Printable(fmt.Sprintf("%.300s", err))
		}
		return v
	}
	v := jsonView(decoded.Format, decoded.JSON)
	v.SchemaID = decoded.SchemaID
	return v
}

// recovering turns a panic of a library into an error: it would otherwise stop the broker.
func recovering(f func() error) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("decoder failed: %v", cause)
		}
	}()
	return f()
}

func (d *Decoder) schema(ctx context.Context, id int) *schema {
	r := d.Registry
	if s := r.cached(id); s != nil {
		return s
	}
	r.fetching.Lock()
	defer r.fetching.Unlock()
	if s := r.cached(id); s != nil {
		return s
	}
	if d.lookups.Add(1) > maxLookups || ctx.Err() != nil {
		return &schema{err: errors.New("too many lookups for one page, or the registry is slow; open the record")}
	}
	limited, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	s := &schema{at: time.Now()}
	s.err = recovering(func() error { return r.load(limited, id, s) })
	if limited.Err() != nil {
		d.lookups.Store(maxLookups)
	}
	if ctx.Err() == nil {
		r.remember(id, s)
	}
	return s
}

func (r *Registry) cached(id int) *schema {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.schemas[id]; s != nil && (s.err == nil || time.Since(s.at) < failureLifetime) {
		return s
	}
	return nil
}

func (r *Registry) remember(id int, s *schema) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.bytes += s.size
	if len(r.schemas) >= maxCachedSchemas || r.bytes > maxCachedBytes {
		clear(r.schemas)
		r.bytes = s.size
	}
	r.schemas[id] = s
}

// source is the text of a schema, with the name under which others refer to it.
type source struct{ name, text string }

func (r *Registry) load(ctx context.Context, id int, s *schema) error {
	root, err := r.client.SchemaByID(ctx, id)
	if err != nil {
		return fmt.Errorf("schema registry: %w", err)
	}
	if root.Type == sr.TypeJSON {
		s.format, s.toJSON = "JSON", func(data []byte) ([]byte, error) { return data, nil }
		return nil
	}
	var sources []source // each after its references
	seen := map[string]bool{}
	var add func(name string, of sr.Schema) error
	add = func(name string, of sr.Schema) error {
		for _, ref := range of.References {
			if seen[ref.Name] {
				continue
			}
			if seen[ref.Name] = true; len(seen) > maxReferences {
				return fmt.Errorf("the schema has more than %d references", maxReferences)
			}
			referenced, err := r.client.SchemaByVersion(ctx, ref.Subject, ref.Version)
			if err != nil {
				return fmt.Errorf("schema registry: reference %s: %w", ref.Name, err)
			}
			if err := add(ref.Name, referenced.Schema); err != nil {
				return err
			}
		}
		s.size += len(of.Schema)
		if s.size > maxSchemaBytes {
			return fmt.Errorf("the schema and its references have more than %d bytes", maxSchemaBytes)
		}
		sources = append(sources, source{name, of.Schema})
		return nil
	}
	if err := add(fmt.Sprintf("schema-%d.proto", id), root); err != nil {
		return err
	}
	if root.Type == sr.TypeProtobuf {
		s.format = "Protobuf"
		s.toJSON, err = compileProtobuf(ctx, sources)
	} else {
		s.format = "Avro"
		s.toJSON, err = compileAvro(sources)
	}
	return err
}
