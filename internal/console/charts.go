package console

import (
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// chartData is what console.js draws. A point has the form [Unix seconds, value of each series].
type chartData struct {
	Points [][]float64 `json:"points,omitempty"`
	// Current is a point that the browser adds to those of its earlier requests.
	Current []float64 `json:"current,omitempty"`
	// Note says in a sentence what the chart lacks.
	Note string `json:"note,omitempty"`
}

const partitionsUncounted = "Some partitions are unavailable and not counted."

// window returns the time range of a chart.
func (r *request) window() (time.Duration, error) {
	window, err := time.ParseDuration(r.param("window"))
	if err != nil || window < time.Minute || window > 24*time.Hour {
		return 0, invalid("window must be a duration from 1m to 24h")
	}
	return window, nil
}

// rates is the work of one or all brokers in one step of a chart, per second.
type rates struct {
	start                                         time.Time
	requests, failed, bytesIn, bytesOut, produces float64
	produceMillis                                 [activity.NumPhases]float64
}

// add adds a point's counts, multiplied by factor.
func (s *rates) add(p *activity.Point, factor float64) {
	s.requests += factor * float64(p.Requests)
	s.failed += factor * float64(p.Failed)
	s.bytesIn += factor * float64(p.BytesIn)
	s.bytesOut += factor * float64(p.BytesOut)
	s.produces += factor * float64(p.Produces)
	for phase, spent := range p.ProduceTime {
		s.produceMillis[phase] += factor * spent.Seconds() * 1000
	}
}

// activityCharts has the values of each chart's series, in the order of the names in its template.
var activityCharts = map[string]func(*rates) []float64{
	"bytes":    func(s *rates) []float64 { return []float64{s.bytesIn, s.bytesOut} },
	"requests": func(s *rates) []float64 { return []float64{s.requests, s.failed} },
	"produce": func(s *rates) (means []float64) {
		phases := []activity.Phase{activity.Disk, activity.Replication, activity.Queue, activity.Throttle, activity.Send}
		means = make([]float64, len(phases))
		for i, phase := range phases {
			if s.produces > 0 {
				means[i] = s.produceMillis[phase] / s.produces
			}
		}
		return means
	},
}

// activityChart responds with the data of one of activityCharts, for one broker, one topic or the cluster.
func activityChart(r *request) error {
	values := activityCharts[r.PathValue("chart")]
	if values == nil {
		return notFound("there is no such chart")
	}
	window, err := r.window()
	if err != nil {
		return err
	}
	query := activity.Query{WindowMs: window.Milliseconds(), Series: true, Topic: r.param("topic")}
	var recorded clients.Activity
	if r.param("broker") == "" {
		recorded, err = clients.DescribeActivity(r.ctx, r.client, query)
	} else if id, notNumber := parseBrokerID(r.param("broker")); notNumber != nil {
		return notNumber
	} else {
		recorded, err = clients.DescribeBrokerActivity(r.ctx, r.client, id, query)
	}

	const shortestStep, maxSteps = 10 * time.Second, 180
	var data chartData
	for _, step := range sumSeries(recorded.Brokers, max(shortestStep, window/maxSteps)) {
		data.Points = append(data.Points, append([]float64{float64(step.start.Unix())}, values(step)...))
	}
	switch {
	case err != nil:
		data.Note = "No data: " + classify(err).text + "."
	case recorded.OwnOnly():
		data.Note = "This chart needs DESCRIBE on the cluster."
	case len(recorded.Missing) > 0:
		data.Note = "Not all brokers are counted: " + classify(recorded.Missing[0]).text + "."
	case len(data.Points) == 0:
		data.Note = "A broker has its first point ten seconds after its start."
	}
	return r.json(data)
}

func parseBrokerID(text string) (int32, error) {
	id, err := strconv.ParseInt(text, 10, 32)
	if err != nil || id < 0 {
		return 0, notFound("there is no broker %s", text)
	}
	return int32(id), nil
}

// sumSeries adds up the brokers' series in steps of equal length, oldest first. The points of different brokers start at
// different times, so each is shared among the steps that it overlaps.
func sumSeries(reports map[int32]activity.Report, step time.Duration) []*rates {
	steps := map[int64]*rates{} // by their start in Unix ms
	length := step.Milliseconds()
	completeUntil := int64(math.MaxInt64)
	for _, report := range reports {
		if len(report.Series) == 0 {
			continue
		}
		last := report.Series[len(report.Series)-1]
		from, to := report.Series[0].Time.UnixMilli(), last.Time.UnixMilli()+last.Millis
		completeUntil = min(completeUntil, to)
		for i := range report.Series {
			p := &report.Series[i]
			start, end := p.Time.UnixMilli(), p.Time.UnixMilli()+p.Millis
			for at := start - start%length; at < end; at += length {
				overlap := min(end, at+length) - max(start, at)
				// The series covers only a part of its first and last step.
				covered := min(to, at+length) - max(from, at)
				// A point is outside of its own series if the broker's clock was set back.
				if overlap <= 0 || covered <= 0 {
					continue
				}
				if steps[at] == nil {
					steps[at] = &rates{start: time.UnixMilli(at)}
				}
				share := float64(overlap) / float64(p.Millis)
				steps[at].add(p, share*1000/float64(covered))
			}
		}
	}
	// A step that only some brokers have reached would look like a drop in traffic.
	maps.DeleteFunc(steps, func(at int64, _ *rates) bool { return at >= completeUntil })
	return slices.SortedFunc(maps.Values(steps), func(a, b *rates) int { return a.start.Compare(b.start) })
}

// groupLag responds with the history of a group's lag, and its lag now: records, and the age in seconds of the oldest.
func groupLag(r *request) error {
	window, err := r.window()
	if err != nil {
		return err
	}
	lags, uncounted, err := groups.Lags(r.ctx, r.client, admin.QueryTimeout, r.param("id"))
	if err != nil {
		return err
	}
	var data chartData
	now := time.Now()
	for _, g := range lags {
		age := time.Duration(*longer(g.LagTime, new(groups.Seconds)))
		data.Current = []float64{float64(now.Unix()), float64(g.Lag), age.Seconds()}
	}
	history, missing := groups.DescribeLagHistory(r.ctx, r.client, r.param("id"))
	wasUncounted := false
	for _, p := range history.Points {
		if now.Sub(time.UnixMilli(p.Time)) <= window {
			data.Points = append(data.Points, []float64{float64(p.Time / 1000), float64(p.Records), float64(p.Seconds)})
			wasUncounted = wasUncounted || p.Incomplete
		}
	}
	switch {
	case uncounted != nil:
		data.Note = partitionsUncounted
	case history.Denied:
		data.Note = "The history is hidden: it needs DESCRIBE on all topics of the group."
	case missing != nil:
		data.Note = "The history may be incomplete: " + classify(missing).text + "."
	case len(data.Points) == 0:
		data.Note = "The brokers have no history of this group, so the chart starts now. They keep that of the consumer " +
			"groups with the most lag, in memory."
	case wasUncounted:
		data.Note = "At some times, partitions were unavailable and not counted."
	}
	return r.json(data)
}
