package metrics

// Kind is a Prometheus metric type.
type Kind string

// Metric types.
const (
	Counter   Kind = "counter" // monotonic; starts at 0
	Gauge     Kind = "gauge"
	Histogram Kind = "histogram"
)

// Metric describes a metric family. Its name includes the unit, as in stele_request_seconds_total.
type Metric struct {
	Name string
	Help string
	Kind Kind
	// Kafka names the equivalent Apache Kafka MBean, or is empty.
	Kafka string
}

// Catalog lists one package's metrics, for the reference documentation. The zero value is ready. It must be filled
// during package initialization.
type Catalog struct{ metrics []Metric }

// Metrics returns the metrics in the order they were added.
func (c *Catalog) Metrics() []Metric { return c.metrics }

// Counter adds a counter.
func (c *Catalog) Counter(name, help, kafka string) Metric { return c.add(Counter, name, help, kafka) }

// Gauge adds a gauge.
func (c *Catalog) Gauge(name, help, kafka string) Metric { return c.add(Gauge, name, help, kafka) }

// Histogram adds a histogram.
func (c *Catalog) Histogram(name, help, kafka string) Metric {
	return c.add(Histogram, name, help, kafka)
}

func (c *Catalog) add(kind Kind, name, help, kafka string) Metric {
	m := Metric{Name: name, Help: help, Kind: kind, Kafka: kafka}
	c.metrics = append(c.metrics, m)
	return m
}
