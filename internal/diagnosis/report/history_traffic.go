package report

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// trafficRows is about the number of intervals into which a period is divided.
const trafficRows = 24

// Traffic sums up the samples of all nodes in one interval. An interval without samples has no Traffic.
type Traffic struct {
	Start time.Time `json:"start"`
	// The rates are averages from the start of the interval's first sample to the end of its last.
	BytesInPerSecond  int64 `json:"bytesInPerSecond"`
	BytesOutPerSecond int64 `json:"bytesOutPerSecond"`
	Requests          int64 `json:"requests"`
	Failed            int64 `json:"failed"`
	// These are as in nodehistory.Sample, but without internal topics. A lag is the highest of the interval.
	Topics []nodehistory.Count `json:"topics,omitempty"`
	Errors []nodehistory.Count `json:"errors,omitempty"`
	Lags   []nodehistory.Count `json:"lags,omitempty"`
}

func sumTraffic(nodes []nodehistory.History, period nodehistory.Period) []Traffic {
	var step time.Duration
	for _, minutes := range []int{1, 2, 5, 10, 15, 30, 60, 120, 240, 480} {
		step = time.Duration(minutes) * time.Minute
		if period.Until.Sub(period.Since).Truncate(time.Minute) <= trafficRows*step {
			break
		}
	}
	intervals := map[time.Time][]nodehistory.Sample{}
	for _, node := range nodes {
		for _, s := range node.Samples {
			if period.Overlaps(s.Start, s.End) {
				start := s.Start.UTC().Truncate(step)
				intervals[start] = append(intervals[start], s)
			}
		}
	}
	rows := []Traffic{}
	for _, start := range slices.SortedFunc(maps.Keys(intervals), time.Time.Compare) {
		rows = append(rows, sumSamples(start, intervals[start]))
	}
	return rows
}

func sumSamples(start time.Time, samples []nodehistory.Sample) Traffic {
	row := Traffic{Start: start}
	topics, failures, lags := map[string]int64{}, map[string]int64{}, map[string]int64{}
	var bytesIn, bytesOut int64
	for _, s := range samples {
		bytesIn += s.BytesIn
		bytesOut += s.BytesOut
		row.Requests += s.Requests
		row.Failed += s.Failed
		for _, topic := range s.Topics {
			// In a quiet cluster, reading the history would itself make __stele_events the busiest topic.
			if isInternal := strings.HasPrefix(topic.Name, "__"); !isInternal {
				topics[topic.Name] += topic.Value
			}
		}
		for _, failure := range s.Errors {
			failures[failure.Name] += failure.Value
		}
		for _, group := range s.Lags {
			lags[group.Name] = max(lags[group.Name], group.Value)
		}
	}
	first := slices.MinFunc(samples, func(a, b nodehistory.Sample) int { return a.Start.Compare(b.Start) })
	last := slices.MaxFunc(samples, func(a, b nodehistory.Sample) int { return a.End.Compare(b.End) })
	seconds := max(1, int64(last.End.Sub(first.Start)/time.Second))
	row.BytesInPerSecond, row.BytesOutPerSecond = bytesIn/seconds, bytesOut/seconds
	row.Topics, row.Errors, row.Lags = nodehistory.Largest(topics), nodehistory.Largest(failures), nodehistory.Largest(lags)
	return row
}
