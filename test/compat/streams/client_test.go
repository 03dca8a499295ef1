package streams

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
)

// settings configures both servers.
var settings = []string{
	"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1", "group.initial.rebalance.delay.ms=0",
	"group.streams.assignment.interval.ms=0", "group.streams.initial.rebalance.delay.ms=0",
}

type (
	heartbeat   = *kmsg.StreamsGroupHeartbeatRequest
	subtopology = kmsg.StreamsGroupHeartbeatRequestTopologySubtopology
	copartition = kmsg.StreamsGroupHeartbeatRequestTopologySubtopologyCopartitionGroup
)

// An app is a streams group, and a source topic with the same name and two partitions.
type app struct {
	t        *testing.T
	name     string
	conn     *rpc.Conn
	topology []subtopology
	lines    []string
	markers  int
}

func newApp(t *testing.T, addr, name string, groupSettings ...string) *app {
	a := &app{t: t, name: name, topology: []subtopology{{SubtopologyID: "0", SourceTopics: []string{name}}}}
	a.connect(addr)
	resource := kmsg.IncrementalAlterConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: name,
	}
	for _, setting := range groupSettings {
		key, value, _ := strings.Cut(setting, "=")
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: key, Value: &value,
		})
	}
	a.until(&kmsg.IncrementalAlterConfigsRequest{
		Resources: []kmsg.IncrementalAlterConfigsRequestResource{resource},
	}, "")
	a.createTopic(name, 2)
	a.until(&kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{name}}, "")
	a.until(&kmsg.ListGroupsRequest{}, "")
	a.until(a.fetch(nil, -1), "")
	return a
}

func (a *app) connect(addr string) { a.conn = harness.Connect(a.t.Context(), a.t, addr, "streams") }

func (a *app) createTopic(name string, partitions int32) {
	a.until(&kmsg.CreateTopicsRequest{TimeoutMillis: 30_000, Topics: []kmsg.CreateTopicsRequestTopic{
		{Topic: name, NumPartitions: partitions, ReplicationFactor: 1},
	}}, "")
	a.awaitMetadata()
}

// awaitMetadata waits until the group coordinator knows all earlier metadata changes. The broker applies changes one
// after another, so it has passed them on once it shows a later one.
func (a *app) awaitMetadata() {
	a.markers++
	name := fmt.Sprint("marker-", a.name, a.markers)
	a.until(&kmsg.CreateTopicsRequest{TimeoutMillis: 30_000, Topics: []kmsg.CreateTopicsRequestTopic{
		{Topic: name, NumPartitions: 1, ReplicationFactor: 1},
	}}, "")
	a.awaitTopic(name)
}

func (a *app) awaitTopic(name string) *kmsg.MetadataResponse {
	req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
	return a.until(req, "").(*kmsg.MetadataResponse)
}

func (a *app) send(req kmsg.Request) kmsg.Response {
	a.t.Helper()
	ctx, cancel := context.WithTimeout(a.t.Context(), time.Minute)
	defer cancel()
	resp, err := a.conn.RequestVersion(ctx, req, cmp.Or(req.GetVersion(), -1))
	if err != nil {
		a.t.Fatalf("%s: %T: %v", a.name, req, err)
	}
	return resp
}

// until repeats a request until its response has no error and a summary that contains text.
func (a *app) until(req kmsg.Request, text string) (resp kmsg.Response) {
	a.t.Helper()
	harness.Eventually(a.t, 30*time.Second, 20*time.Millisecond, func() error {
		resp = a.send(req)
		if s := summary(resp); strings.Contains(s, "ErrorCode") || !strings.Contains(s, text) {
			return fmt.Errorf("%T: %s, after\n%s", req, s, strings.Join(a.lines, "\n"))
		}
		return nil
	})
	return resp
}

// step sends a request and adds its response to the transcript.
func (a *app) step(step string, req kmsg.Request) kmsg.Response {
	resp := a.send(req)
	a.note(step, summary(resp))
	return resp
}

func (a *app) note(step string, result any) {
	a.lines = append(a.lines, fmt.Sprintf("%s: %s: %v", a.name, step, result))
}

// compared lists the fields in a summary, besides error codes. Of partitions, only the number is compared, because
// assignors may choose differently.
var compared = strings.Fields(`MemberEpoch StatusCode State Epoch AssignmentEpoch TopologyEpoch SubtopologyID
	NumPartitions ProcessID AssignorName TopologyDescriptionStatus GroupState GroupType ProtocolType Offset Key Value
	TaskOffsetIntervalMillis AcceptableRecoveryLag SourceTopics RepartitionSinkTopics`)

func summary(resp kmsg.Response) string { return cmp.Or(fields(reflect.ValueOf(resp).Elem()), "ok") }

func fields(v reflect.Value) string {
	var parts []string
	for field, value := range v.Fields() {
		switch value = reflect.Indirect(value); {
		case !value.IsValid() || field.Name == "UnknownTags" || (value.IsZero() && field.Name != "StatusCode"):
		case field.Name == "ErrorCode":
			parts = append(parts, "ErrorCode="+kerr.TypedErrorForCode(int16(value.Int())).Message)
		case value.Kind() == reflect.Struct:
			parts = append(parts, field.Name+"{"+fields(value)+"}")
		case value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Struct:
			var entries []string
			for _, entry := range value.Seq2() {
				if text := fields(entry); text != "" {
					entries = append(entries, "{"+text+"}")
				}
			}
			if slices.Sort(entries); len(entries) > 0 || field.Name == "ActiveTasks" {
				parts = append(parts, field.Name+"["+strings.Join(entries, " ")+"]")
			}
		case field.Name == "Partitions":
			parts = append(parts, fmt.Sprint("Partitions#", value.Len()))
		case slices.Contains(compared, field.Name):
			parts = append(parts, fmt.Sprint(field.Name, "=", value))
		}
	}
	return strings.Join(parts, " ")
}

func with[R any](req R, change func(R)) R {
	change(req)
	return req
}

// A member follows its assignments like a client.
type member struct {
	*app
	id              string
	epoch, endpoint int32
	active, standby []kmsg.TaskIDs
}

func (a *app) member(id string) *member { return &member{app: a, id: id} }

// request returns a join at epoch 0, and otherwise a heartbeat that reports the member's tasks.
func (m *member) request() heartbeat {
	req := &kmsg.StreamsGroupHeartbeatRequest{
		Group: m.name, MemberID: m.id, MemberEpoch: m.epoch, RebalanceTimeoutMillis: -1,
		EndpointInformationEpoch: m.endpoint, WarmupTasks: []kmsg.TaskIDs{},
		ActiveTasks: append([]kmsg.TaskIDs{}, m.active...), StandbyTasks: append([]kmsg.TaskIDs{}, m.standby...),
	}
	if m.epoch == 0 {
		req.RebalanceTimeoutMillis, req.ProcessID = 60_000, new("process-"+m.id)
		req.Topology = &kmsg.StreamsGroupHeartbeatRequestTopology{Subtopologies: m.topology}
	}
	return req
}

func (m *member) beat(step string, changes ...func(heartbeat)) {
	req := m.request()
	for _, change := range changes {
		change(req)
	}
	if resp := m.step(m.id+" "+step, req).(*kmsg.StreamsGroupHeartbeatResponse); resp.ErrorCode == 0 {
		m.epoch, m.endpoint = resp.MemberEpoch, resp.EndpointInformationEpoch
		if resp.ActiveTasks != nil {
			m.active, m.standby = resp.ActiveTasks, resp.StandbyTasks
		}
	}
}

func epoch(n int32) func(heartbeat) { return func(r heartbeat) { r.MemberEpoch = n } }

func unchanged(r heartbeat) { r.ActiveTasks, r.StandbyTasks, r.WarmupTasks = nil, nil, nil }

func (a *app) describe() *kmsg.StreamsGroupDescribeRequest {
	return &kmsg.StreamsGroupDescribeRequest{Groups: []string{a.name}}
}

func (a *app) commit(member string, epoch, partition int32) *kmsg.OffsetCommitRequest {
	return &kmsg.OffsetCommitRequest{
		Version: 9, Group: a.name, MemberID: member, Generation: epoch, Topics: []kmsg.OffsetCommitRequestTopic{{
			Topic: a.name, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, Offset: 7}},
		}},
	}
}

func (a *app) fetch(member *string, epoch int32) *kmsg.OffsetFetchRequest {
	return &kmsg.OffsetFetchRequest{
		Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{{Group: a.name, MemberID: member, MemberEpoch: epoch}},
	}
}

func (a *app) list(step string) {
	groups := a.send(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse)
	groups.Groups = slices.DeleteFunc(groups.Groups, func(g kmsg.ListGroupsResponseGroup) bool {
		return g.Group != a.name
	})
	a.note(step, summary(groups))
}
