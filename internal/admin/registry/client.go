package registry

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/bufbuild/protocompile/parser/fastscan"
	"github.com/rogpeppe/go-internal/diff"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file and import.go have the side of Stele's commands and of the console.

// Transport sends the requests of an HTTP client to the built-in registry, over a Kafka connection and with its login. It returns the
// client to use for a request. The error of a request is payload.ErrNoRegistry if the cluster serves no registry.
type Transport func() (*kgo.Client, error)

// Over returns the Transport that uses an existing client.
func Over(client *kgo.Client) Transport {
	return func() (*kgo.Client, error) { return client, nil }
}

// RoundTrip implements http.RoundTripper.
func (t Transport) RoundTrip(r *http.Request) (_ *http.Response, err error) {
	request := extension.RegistryRequest{Method: r.Method, Target: r.URL.RequestURI()}
	if r.Body != nil {
		defer r.Body.Close()
		request.Body, err = io.ReadAll(r.Body)
		if err != nil {
			return nil, err
		}
	}
	client, err := t()
	if err != nil {
		return nil, err
	}
	resp, err := send(r.Context(), client, request)
	if err != nil {
		return nil, err
	}
	if resp.Status == 0 {
		return nil, payload.ErrNoRegistry
	}
	return &http.Response{StatusCode: resp.Status, Header: http.Header{}, Body: io.NopCloser(bytes.NewReader(resp.Body)), Request: r}, nil
}

// send returns the zero response for a broker that has no registry at all.
func send(ctx context.Context, client *kgo.Client, request extension.RegistryRequest) (extension.RegistryResponse, error) {
	resp, err := admin.RetryQuery(ctx, client, func() (extension.RegistryResponse, error) {
		resp, err := call.SchemaRegistry.Send(ctx, client, request)
		if resp.Status == http.StatusServiceUnavailable {
			return resp, admin.Unavailable("%s", resp.Body)
		}
		return resp, err
	})
	if resp.Status != 0 || errors.Is(err, call.ErrNeedsStele) || errors.Is(err, kerr.UnsupportedVersion) {
		return resp, nil
	}
	return resp, err
}

// URLs returns where applications reach the built-in registry, if they use the same listener as client. It is empty if the registry
// is off.
func URLs(ctx context.Context, client *kgo.Client) (urls []string, err error) {
	first, err := send(ctx, client, extension.RegistryRequest{})
	if err != nil || first.Port == 0 {
		return nil, err
	}
	cluster, err := admin.RequestCluster(ctx, client, admin.WithFenced)
	if err != nil {
		return nil, err
	}
	for _, broker := range admin.BrokersOf(cluster) {
		address := first.RegistryAddress // the best guess for a broker that is down
		if !broker.Fenced {
			limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
			if own, err := call.SchemaRegistry.Send(limited, client.Broker(int(broker.Broker)), extension.RegistryRequest{}); err == nil {
				address = own.RegistryAddress
			}
			cancel()
		}
		u := url.URL{Scheme: "http", Host: net.JoinHostPort(broker.Host, strconv.Itoa(address.Port))}
		if address.TLS {
			u.Scheme = "https"
		}
		if address.Port != 0 {
			urls = append(urls, u.String())
		}
	}
	slices.Sort(urls)
	return slices.Compact(urls), nil
}

// Client is a client of the built-in registry, or of another registry.
type Client struct{ api *sr.Client }

// NewClient returns a client of the built-in registry.
func NewClient(client *kgo.Client) Client {
	api, _ := sr.NewClient(sr.URLs(payload.BuiltInURL), sr.HTTPClient(&http.Client{Transport: Over(client)})) // the URL is valid
	return Client{api}
}

// ClientOf returns a client of the registry that r reads.
func ClientOf(r *payload.Registry) Client { return Client{r.Client()} }

// do sends a request, and decodes the response into result unless that is nil. The path has a %v for each of the arguments.
func (c Client) do(ctx context.Context, method string, body, result any, path string, arguments ...any) error {
	for i, argument := range arguments {
		arguments[i] = url.PathEscape(fmt.Sprint(argument))
		// The library would remove such a segment, and so address the whole registry instead of a subject.
		if argument == "." || argument == ".." {
			return fmt.Errorf("%s is no valid subject", argument)
		}
	}
	path, query, _ := strings.Cut(fmt.Sprintf(path, arguments...), "?")
	parameters, _ := url.ParseQuery(query) // written by the callers
	err := c.api.Do(sr.WithParams(ctx, sr.RawParams(parameters)), method, strings.TrimSuffix(path, "/"), body, result)
	if response, isRejected := errors.AsType[*sr.ResponseError](err); isRejected {
		return response
	}
	// The library's own wrapping names a URL that nobody has typed.
	if failure, hasURL := errors.AsType[*url.Error](err); hasURL && strings.HasPrefix(failure.URL, payload.BuiltInURL) {
		return failure.Err
	}
	return err
}

// IsNotFound reports whether a registry has responded that something does not exist.
func IsNotFound(err error) bool { return statusOf(err) == http.StatusNotFound }

// IsRejection reports whether a registry has rejected a request, and would do so again.
func IsRejection(err error) bool {
	return statusOf(err)/100 == 4 || errors.Is(err, payload.ErrNoRegistry)
}

func statusOf(err error) int {
	if response, isRejected := errors.AsType[*sr.ResponseError](err); isRejected {
		return response.StatusCode
	}
	return 0
}

// Version is a version of a subject.
type Version = sr.SubjectSchema

// Subjects returns the subjects that the client may read, sorted.
func (c Client) Subjects(ctx context.Context, withDeleted bool) (subjects []string, err error) {
	err = c.do(ctx, http.MethodGet, nil, &subjects, "/subjects?deleted=%v", withDeleted)
	return subjects, err
}

// Versions returns the numbers of a subject's versions in ascending order.
func (c Client) Versions(ctx context.Context, subject string, withDeleted bool) (numbers []int, err error) {
	err = c.do(ctx, http.MethodGet, nil, &numbers, "/subjects/%v/versions?deleted=%v", subject, withDeleted)
	return numbers, err
}

// Version returns a version, even if it is soft-deleted. payload.Latest selects the newest live version.
func (c Client) Version(ctx context.Context, subject string, number int) (v Version, err error) {
	err = c.do(ctx, http.MethodGet, nil, &v, "/subjects/%v/versions/%v?deleted=%v", subject, number, number != payload.Latest)
	return v, err
}

// ByID returns the first version with an ID that the client may read.
func (c Client) ByID(ctx context.Context, id int) (Version, error) {
	var uses []subjectVersion
	if err := c.do(ctx, http.MethodGet, nil, &uses, "/schemas/ids/%v/versions?deleted=true", id); err != nil {
		return Version{}, err
	}
	if len(uses) == 0 {
		return Version{}, fmt.Errorf("no subject has the schema %d", id)
	}
	return c.Version(ctx, uses[0].Subject, uses[0].Version)
}

// LookUp returns the live version of a subject that is the given schema.
func (c Client) LookUp(ctx context.Context, subject string, schema sr.Schema) (v Version, err error) {
	err = c.do(ctx, http.MethodPost, schema, &v, "/subjects/%v", subject)
	return v, err
}

// Register makes a schema a version of a subject, unless it is one already.
func (c Client) Register(ctx context.Context, subject string, schema sr.Schema) (Version, error) {
	if err := c.do(ctx, http.MethodPost, schema, nil, "/subjects/%v/versions", subject); err != nil {
		return Version{}, err
	}
	return c.LookUp(ctx, subject, schema) // other registries respond with only the ID
}

// Check returns why a schema could not become the next version of a subject.
func (c Client) Check(ctx context.Context, subject string, schema sr.Schema) (problems []string, err error) {
	var verdict sr.CheckCompatibilityResult
	err = c.do(ctx, http.MethodPost, schema, &verdict, "/compatibility/subjects/%v/versions?verbose=true", subject)
	if err != nil || verdict.Is {
		return nil, err
	}
	if len(verdict.Messages) == 0 {
		return []string{"the registry gives no reason"}, nil
	}
	return verdict.Messages, nil
}

// Level returns the compatibility level of a subject, or that of the registry for "". Without orInherited, it is "" for a subject
// that has no level of its own.
func (c Client) Level(ctx context.Context, subject string, orInherited bool) (string, error) {
	var config struct{ CompatibilityLevel string }
	err := c.do(ctx, http.MethodGet, nil, &config, "/config/%v?defaultToGlobal=%v", subject, orInherited)
	if IsNotFound(err) && !orInherited {
		return "", nil
	}
	return config.CompatibilityLevel, err
}

// SetLevel sets the compatibility level of a subject, or that of the registry for "".
func (c Client) SetLevel(ctx context.Context, subject, level string) error {
	return c.do(ctx, http.MethodPut, map[string]string{"compatibility": level}, nil, "/config/%v", subject)
}

// Delete soft-deletes a version, or all versions for the number 0. If isPermanent is set, it then erases them.
func (c Client) Delete(ctx context.Context, subject string, number int, isPermanent bool) error {
	path := "/subjects/%v"
	if number != 0 {
		path += fmt.Sprint("/versions/", number)
	}
	err := c.do(ctx, http.MethodDelete, nil, nil, path, subject)
	if isPermanent && (err == nil || IsNotFound(err)) {
		return c.do(ctx, http.MethodDelete, nil, nil, path+"?permanent=true", subject)
	}
	return err
}

// ParseVersion splits SUBJECT or SUBJECT@VERSION. The number is payload.Latest if there is none.
func ParseVersion(text string) (subject string, number int) {
	name, suffix, _ := strings.CutLast(text, "@")
	if number, err := strconv.Atoi(suffix); name != "" && err == nil && number > 0 {
		return name, number
	}
	return text, payload.Latest
}

// ReadFile reads a schema from a file whose name ends in .avsc, .proto or .json. references maps each name by which the file refers to
// another schema to a SUBJECT or SUBJECT@VERSION. A Protobuf import refers by default to the subject with the import's own name.
func ReadFile(path string, references map[string]string) (schema sr.Schema, err error) {
	types := map[string]sr.SchemaType{".avsc": sr.TypeAvro, ".proto": sr.TypeProtobuf, ".json": sr.TypeJSON}
	format, isKnown := types[filepath.Ext(path)]
	if !isKnown {
		return schema, fmt.Errorf("%s: the name must end in .avsc for Avro, .proto for Protobuf, or .json for JSON Schema", path)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return schema, err
	}
	schema = sr.Schema{Schema: string(text), Type: format}
	add := func(name, target string) {
		subject, number := ParseVersion(target)
		schema.References = append(schema.References, sr.SchemaReference{Name: name, Subject: subject, Version: number})
	}
	var scanned fastscan.Result
	if format == sr.TypeProtobuf {
		scanned, _ = fastscan.Scan(path, bytes.NewReader(text)) // the registry reports syntax errors
	}
	for _, imported := range scanned.Imports {
		_, isBuiltIn := payload.BuiltInImport(imported.Path)
		if name := imported.Path; !isBuiltIn && !strings.HasPrefix(name, "google/protobuf/") && references[name] == "" {
			add(name, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(references)) {
		add(name, references[name])
	}
	return schema, nil
}

// Readable returns the references and the text of a schema, in lines.
func Readable(schema sr.Schema) string {
	var text strings.Builder
	for _, ref := range schema.References {
		fmt.Fprintf(&text, "// %s is version %d of the subject %s\n", ref.Name, ref.Version, ref.Subject)
	}
	text.WriteString(strings.TrimSpace(payload.IndentJSON(schema.Schema)) + "\n")
	return payload.Printable(text.String())
}

// Differences returns what has changed from one version to another, as a unified diff without its heading.
func Differences(from, to Version) string {
	_, hunks, _ := strings.Cut(string(diff.Diff("a", []byte(Readable(from.Schema)), "b", []byte(Readable(to.Schema)))), "+++ b\n")
	return hunks
}
