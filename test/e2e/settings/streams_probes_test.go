package settings

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type streamsSubtopology = kmsg.StreamsGroupHeartbeatRequestTopologySubtopology

const noDelay = "group.streams.initial.rebalance.delay.ms=0"

var streamsProbes = withCoordinators([]probe{
	{"group.coordinator.rebalance.protocols=classic,consumer", "", 1, fails(streamsJoin("a"))},
	{"group.streams.max.size=1", "", 1, func(c *cluster) bool {
		return c.do(streamsJoin("a")) == nil && errors.Is(c.do(streamsJoin("b")), kerr.GroupMaxSizeReached)
	}},
	{"streams.heartbeat.interval.ms=7000", noDelay, 1, func(c *cluster) bool {
		return c.joinStreams("a").HeartbeatIntervalMillis == 7000
	}},
	{"streams.session.timeout.ms=6000", "group.streams.min.session.timeout.ms=6000", 1, func(c *cluster) bool {
		c.joinStreams("a")
		advance(8)
		return len(c.describeStreams().Members) == 0
	}},
	{"streams.initial.rebalance.delay.ms=0", "", 1, func(c *cluster) bool {
		return len(c.joinStreams("a").ActiveTasks) > 0
	}},
	{"streams.assignment.interval.ms=10000", noDelay, 1, func(c *cluster) bool {
		c.joinStreams("a")
		advance(2)
		c.joinStreams("b")
		g := c.describeStreams()
		return g.AssignmentEpoch < g.Epoch
	}},
	{"streams.num.standby.replicas=1", noDelay, 1, func(c *cluster) bool {
		c.joinStreams("a")
		advance(2)
		return len(c.joinStreams("b").StandbyTasks) > 0
	}},
	{"streams.rack.aware.assignment.tags=zone", noDelay, 1, func(c *cluster) bool {
		return len(c.joinStreams("a").Status) > 0
	}},
	streamsBound("min.assignment.interval.ms=500", "assignment.interval.ms=0"),
	streamsBound("max.assignment.interval.ms=2000", "assignment.interval.ms=3000"),
	streamsBound("min.heartbeat.interval.ms=6000", "heartbeat.interval.ms=5500"),
	streamsBound("max.heartbeat.interval.ms=6000", "heartbeat.interval.ms=7000"),
	streamsBound("min.session.timeout.ms=50000", "session.timeout.ms=46000"),
	streamsBound("max.session.timeout.ms=50000", "session.timeout.ms=55000"),
	streamsBound("max.standby.replicas=1", "num.standby.replicas=2"),
})

// streamsBound returns the probe of a broker's limit that rejects a group setting.
func streamsBound(limit, rejected string) probe {
	return probe{
		"group.streams." + limit, "", 1, fails(alterRequest(kmsg.ConfigResourceTypeGroupConfig, "g",
			"streams."+rejected)),
	}
}

// streamsJoin has a stateful task. Its source topic doubles as the changelog, so that no topic is missing.
func streamsJoin(member string) *kmsg.StreamsGroupHeartbeatRequest {
	none := []kmsg.TaskIDs{}
	return &kmsg.StreamsGroupHeartbeatRequest{
		Version: 1, Group: "g", MemberID: member, ProcessID: &member, RebalanceTimeoutMillis: 60_000,
		ActiveTasks: none, StandbyTasks: none, WarmupTasks: none,
		Topology: &kmsg.StreamsGroupHeartbeatRequestTopology{Subtopologies: []streamsSubtopology{
			{SourceTopics: []string{"t"}, StateChangelogTopics: []kmsg.TopicInfo{{Topic: "t"}}},
		}},
	}
}

func (c *cluster) joinStreams(member string) *kmsg.StreamsGroupHeartbeatResponse {
	resp, err := call[*kmsg.StreamsGroupHeartbeatResponse](c, streamsJoin(member))
	c.Must(err)
	return resp
}

func (c *cluster) describeStreams() kmsg.StreamsGroupDescribeResponseGroup {
	resp, err := call[*kmsg.StreamsGroupDescribeResponse](c, &kmsg.StreamsGroupDescribeRequest{Groups: []string{"g"}})
	c.Must(err)
	return resp.Groups[0]
}

const withCollector = "client.telemetry.otlp.url=http://n9:80/v1/metrics"

var telemetryProbes = []probe{
	{withCollector, "", 1, func(c *cluster) bool {
		resp, err := call[*kmsg.ApiVersionsResponse](c, &kmsg.ApiVersionsRequest{})
		c.Must(err)
		return slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
			return k.ApiKey == int16(kmsg.PushTelemetry)
		}) && c.exportedPushes("") == 3
	}},
	{"client.telemetry.otlp.headers=Authorization=Bearer%20a", withCollector, 1, func(c *cluster) bool {
		return c.exportedPushes("Bearer a") == 3
	}},
	{"client.telemetry.max.bytes.per.second=2000", withCollector, 1, func(c *cluster) bool {
		return c.exportedPushes("") == 1
	}},
	{"telemetry.max.bytes=1", withCollector, 1, func(c *cluster) bool { return c.exportedPushes("") == 0 }},
}

// exportedPushes makes three pushes, and counts those that reach a collector with the given credentials in two seconds.
func (c *cluster) exportedPushes(authorization string) int32 {
	l, err := c.Network.Attach(9).Listen("tcp", "n9:80")
	c.Must(err)
	var n atomic.Int32
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); r.Header.Get("Authorization") == authorization &&
			bytes.Contains(body, []byte("User:ANONYMOUS")) {
			n.Add(1)
		}
	})}
	go server.Serve(l)
	defer server.Close()
	c.Must(c.alter(kmsg.ConfigResourceTypeClientMetrics, "all", "metrics=*"))
	for range 3 {
		s, err := call[*kmsg.GetTelemetrySubscriptionsResponse](c, &kmsg.GetTelemetrySubscriptionsRequest{})
		c.Must(err)
		_ = c.do(&kmsg.PushTelemetryRequest{
			ClientInstanceID: s.ClientInstanceID, SubscriptionID: s.SubscriptionID, Metrics: []byte{0x0a, 0},
		})
	}
	advance(2)
	return n.Load()
}
