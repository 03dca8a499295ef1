package config

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// clientMetricsDefs are the settings of a client metrics subscription (KIP-714).
var clientMetricsDefs = []Def{
	{Name: "interval.ms", Type: Int, Default: new("300000"),
		Doc: "Interval between a client's metrics pushes, 100 to 3600000."},
	{Name: "match", Type: List, Default: new(""),
		Doc: "Clients to subscribe, as a list of selector=regex that must all match; empty matches every client."},
	{Name: "metrics", Type: List, Default: new(""),
		Doc: "Prefixes of the names of the metrics to push; * for all, empty for none."},
}

var clientMetricsTable = newTable("client metrics", clientMetricsDefs)

var httpURL = Check{"an http or https URL", func(v any) bool {
	text, _ := v.(string)
	u, err := url.Parse(text)
	return text == "" || (err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "")
}}

var headerName = regexp.MustCompile(`^[A-Za-z0-9_.-]+$`)

// ParseHeaders parses client.telemetry.otlp.headers, which has the syntax of OTEL_EXPORTER_OTLP_HEADERS.
func ParseHeaders(text string) (headers map[string]string, ok bool) {
	headers = map[string]string{}
	for _, header := range SplitList(text) {
		name, encoded, found := strings.Cut(header, "=")
		value, err := url.PathUnescape(strings.TrimSpace(encoded))
		if name = strings.TrimSpace(name); !found || err != nil || !headerName.MatchString(name) ||
			strings.ContainsFunc(value, unicode.IsControl) {
			return nil, false
		}
		headers[name] = value
	}
	return headers, true
}

// clientSelectors are the valid selectors in "match".
var clientSelectors = []string{"client_instance_id", "client_id", "client_software_name", "client_software_version", "client_source_address", "client_source_port"}

// RequestError reports a setting or value that Kafka rejects with INVALID_REQUEST rather than INVALID_CONFIG.
type RequestError struct{ Reason string }

func (e *RequestError) Error() string { return e.Reason }

// ValidateClientMetrics validates a subscription's settings. It returns *RequestError, *ValueError or *CrossError.
func ValidateClientMetrics(overrides map[string]string) error {
	names := make([]string, 0, len(overrides))
	for name := range overrides {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		d, known := clientMetricsTable.byName[name]
		if !known {
			return &RequestError{"Unknown client metrics configuration: " + name}
		}
		if err := d.Validate(overrides[name]); err != nil {
			return err
		}
	}
	if text, ok := overrides["interval.ms"]; ok {
		if n, _ := strconv.ParseInt(strings.TrimSpace(text), 10, 32); n < 100 || n > 3600000 {
			return &RequestError{fmt.Sprintf("Invalid value %s for interval.ms, interval must be between 100 and 3600000 (1 hour)", text)}
		}
	}
	for _, pattern := range SplitList(overrides["match"]) {
		selector, expression, ok := strings.Cut(pattern, "=")
		if _, err := regexp.Compile(strings.TrimSpace(expression)); !ok || err != nil || !slices.Contains(clientSelectors, strings.TrimSpace(selector)) {
			return &CrossError{"match", pattern, "must be selector=regex with one of the selectors " + strings.Join(clientSelectors, ", ")}
		}
	}
	return nil
}

// DescribeClientMetrics returns a subscription's settings, sorted by name. Unset ones have no synonyms.
func DescribeClientMetrics(overrides map[string]string) []Entry {
	var out []Entry
	for _, d := range clientMetricsTable.sorted {
		e := Entry{Name: d.Name, Source: Default, Value: d.Default, Type: d.Type, Doc: d.Doc}
		if v, ok := overrides[d.Name]; ok {
			e.Source, e.Value = DynamicClientMetrics, new(v)
			e.Synonyms = []Synonym{{Name: d.Name, Value: e.Value, Source: DynamicClientMetrics}}
		}
		out = append(out, e)
	}
	return out
}

// ClientMetricsDefs returns all settings of subscriptions by name. The slice and its elements must not be changed.
func ClientMetricsDefs() []*Def { return clientMetricsTable.sorted }
