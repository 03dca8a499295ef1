package metrics

import (
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Sink receives the samples of one scrape. Labels are passed as alternating names and values.
type Sink struct{ out chan<- prometheus.Metric }

// Value emits a counter or gauge sample.
func (s Sink) Value(m Metric, value float64, labels ...string) {
	kind := prometheus.GaugeValue
	if m.Kind == Counter {
		kind = prometheus.CounterValue
	}
	desc, values := describe(m, labels)
	s.put(prometheus.NewConstMetric(desc, kind, value, values...))
}

// Durations emits a histogram.
func (s Sink) Durations(m Metric, d *Durations, labels ...string) {
	buckets, all := d.cumulative()
	desc, values := describe(m, labels)
	s.put(prometheus.NewConstHistogram(desc, all, d.Sum().Seconds(), buckets, values...))
}

func (s Sink) put(m prometheus.Metric, err error) {
	if err != nil {
		m = prometheus.NewInvalidMetric(prometheus.NewInvalidDesc(err), err)
	}
	s.out <- m
}

func describe(m Metric, labels []string) (desc *prometheus.Desc, values []string) {
	var names []string
	for i := 0; i+1 < len(labels); i += 2 {
		names = append(names, labels[i])
		values = append(values, strings.ToValidUTF8(labels[i+1], "\uFFFD"))
	}
	return prometheus.NewDesc(m.Name, m.Help, names, nil), values
}

// Registry calls registered collectors at each scrape, so that other packages need not use the Prometheus API. It is
// safe for concurrent use.
type Registry struct {
	prometheus *prometheus.Registry

	mu      sync.Mutex
	collect []func(Sink)
}

// NewRegistry returns a registry with the Go runtime and process collectors.
func NewRegistry() *Registry {
	r := &Registry{prometheus: prometheus.NewRegistry()}
	r.prometheus.MustRegister(
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), gathered{r},
	)
	return r
}

// NewSubset returns a registry without the default collectors.
func NewSubset() *Registry {
	r := &Registry{prometheus: prometheus.NewRegistry()}
	r.prometheus.MustRegister(gathered{r})
	return r
}

// Register adds a collector. The collector may be called concurrently and must not block.
func (r *Registry) Register(collect func(Sink)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.collect = append(r.collect, collect)
}

// Handler serves the samples in the text format of Prometheus.
func (r *Registry) Handler() http.Handler {
	return promhttp.HandlerFor(r.prometheus, promhttp.HandlerOpts{})
}

// gathered adapts the registered functions to prometheus.Collector.
type gathered struct{ r *Registry }

// Describe sends nothing, which makes this an unchecked collector.
func (g gathered) Describe(chan<- *prometheus.Desc) {}

// Collect calls every registered function.
func (g gathered) Collect(out chan<- prometheus.Metric) {
	g.r.mu.Lock()
	collect := slices.Clone(g.r.collect)
	g.r.mu.Unlock()
	for _, c := range collect {
		c(Sink{out})
	}
}
