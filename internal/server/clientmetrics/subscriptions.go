// Package clientmetrics implements client telemetry (KIP-714). A [Receiver] tells each client which metrics to push and
// how often, according to the CLIENT_METRICS config resources. It adds the client's identity to pushed metrics and
// hands them to an [Exporter], which sends them to an OTLP/HTTP endpoint in the background.
//
// Nothing is persistent. A subscription id follows from the subscription and the client instance id, so a broker that
// has never seen or has forgotten a client accepts its next push.
package clientmetrics

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// defaultInterval is the default of interval.ms. As in Kafka, it is also the longest interval that a client is given.
const defaultInterval = 5 * time.Minute

// A Client identifies the sender of a request.
type Client struct {
	Instance                      kafka.UUID
	ID, Principal                 string
	SoftwareName, SoftwareVersion string
	Address, Port                 string
}

// An attribute is an OTLP resource attribute with a string value.
type attribute struct{ key, value string }

// attributes returns the labels that KIP-714 specifies. Those that start with client_ are the selectors of "match".
func (c Client) attributes() []attribute {
	return []attribute{
		{"client_instance_id", c.Instance.String()}, {"client_id", c.ID},
		{"client_software_name", cmp.Or(c.SoftwareName, "unknown")},
		{"client_software_version", cmp.Or(c.SoftwareVersion, "unknown")},
		{"client_source_address", c.Address}, {"client_source_port", c.Port}, {"principal", c.Principal},
	}
}

// A rule is one CLIENT_METRICS resource.
type rule struct {
	metrics  []string
	interval time.Duration
	match    map[string]*regexp.Regexp // by selector
}

// rules holds the parsed subscriptions of a cluster.
type rules struct {
	configs []map[string]string
	list    []rule
}

// rulesOf returns the rules in image. It returns old if they have not changed.
func rulesOf(image *metadata.Image, old *rules) *rules {
	r := &rules{}
	for resource := range image.ConfigResources().All() {
		if resource.Type == metadata.ResourceClientMetrics {
			r.configs = append(r.configs, image.Config(resource))
		}
	}
	if old != nil && slices.EqualFunc(r.configs, old.configs, maps.Equal) {
		return old
	}
	for _, settings := range r.configs {
		if parsed, ok := parseRule(settings); ok {
			r.list = append(r.list, parsed)
		}
	}
	return r
}

// parseRule returns false for a pattern that only Java can compile, which a cluster taken over from Kafka may have.
func parseRule(settings map[string]string) (rule, bool) {
	r := rule{config.SplitList(settings["metrics"]), defaultInterval, map[string]*regexp.Regexp{}}
	if ms, err := strconv.Atoi(strings.TrimSpace(settings["interval.ms"])); err == nil {
		r.interval = time.Duration(ms) * time.Millisecond
	}
	for _, pattern := range config.SplitList(settings["match"]) {
		selector, text, _ := strings.Cut(pattern, "=")
		compiled, err := regexp.Compile("^(?:" + strings.TrimSpace(text) + ")$")
		if err != nil {
			return rule{}, false
		}
		r.match[strings.TrimSpace(selector)] = compiled
	}
	return r, true
}

func (r rule) matches(c Client) bool {
	return !slices.ContainsFunc(c.attributes(), func(a attribute) bool {
		return r.match[a.key] != nil && !r.match[a.key].MatchString(a.value)
	})
}

// A Subscription is the union of the rules that match a client.
type Subscription struct {
	ID       int32
	Metrics  []string // sorted name prefixes, or only "*" for all; must not be modified
	Interval time.Duration
}

func (r *rules) subscription(c Client) Subscription {
	s := Subscription{Metrics: []string{}, Interval: defaultInterval}
	for _, rule := range r.list {
		if rule.matches(c) {
			s.Metrics, s.Interval = append(s.Metrics, rule.metrics...), min(s.Interval, rule.interval)
		}
	}
	slices.Sort(s.Metrics)
	s.Metrics = slices.Compact(s.Metrics)
	if slices.Contains(s.Metrics, "*") {
		s.Metrics = []string{"*"}
	}
	s.ID = int32(crc32.ChecksumIEEE(fmt.Appendf(c.Instance[:], "%q %d", s.Metrics, s.Interval)))
	return s
}
