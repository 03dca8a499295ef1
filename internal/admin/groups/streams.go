package groups

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
)

// StreamsProtocol is the protocol of streams groups (KIP-1071).
const StreamsProtocol = "streams"

// NotReady is the state of a streams group whose topics are missing or have wrong partition counts.
const NotReady = "NotReady"

// StreamsTasks lists the tasks of a streams group member by their ids in Kafka Streams, such as 0_3.
type StreamsTasks struct {
	Process  string   `json:"processId"`
	Endpoint string   `json:"endpoint,omitempty"`
	Active   []string `json:"active"`
	Standby  []string `json:"standby"`
}

// describeStreams fills in the state and members if the group is a streams group. m.Coordinator must be set. A
// member's partitions are the inputs of its active tasks.
func (m *Membership) describeStreams(ctx context.Context, client *kgo.Client) error {
	req := &kmsg.StreamsGroupDescribeRequest{Groups: []string{m.Group}}
	resp, err := req.RequestWith(ctx, client.Broker(int(m.Coordinator)))
	if err != nil || len(resp.Groups) != 1 {
		return withoutVerdict(ctx, err)
	}
	g := &resp.Groups[0]
	if g.ErrorCode == kerr.TopicAuthorizationFailed.Code {
		return kerr.TopicAuthorizationFailed
	} else if g.ErrorCode != 0 || g.Topology == nil {
		return withoutVerdict(ctx, kerr.ErrorForCode(g.ErrorCode))
	}
	m.State, m.Protocol = g.State, StreamsProtocol
	var sources, internal []string
	inputs := map[string][]string{}
	for _, s := range g.Topology.Subtopologies {
		sources, inputs[s.SubtopologyID] = append(sources, s.SourceTopics...), slices.Clone(s.SourceTopics)
		for i, t := range slices.Concat(s.RepartitionSourceTopics, s.StateChangelogTopics) {
			if internal = append(internal, t.Topic); i < len(s.RepartitionSourceTopics) {
				inputs[s.SubtopologyID] = append(inputs[s.SubtopologyID], t.Topic)
			}
		}
	}
	topics, err := kadm.NewClient(client).ListTopics(ctx, slices.Concat(sources, internal)...)
	if err != nil {
		return err
	}
	for i := range g.Members {
		m.Members = append(m.Members, streamsMember(&g.Members[i], inputs, topics))
	}
	if g.State == NotReady {
		m.WhyNotReady = whyNotReady(sources, internal, topics)
	}
	return nil
}

func streamsMember(
	m *kmsg.StreamsGroupDescribeResponseGroupMember, inputs map[string][]string, topics kadm.TopicDetails,
) GroupMember {
	ids := func(tasks []kmsg.TaskIDs) []string {
		list := []string{}
		for _, t := range tasks {
			for _, p := range t.Partitions {
				list = append(list, fmt.Sprintf("%s_%d", t.SubtopologyID, p))
			}
		}
		return list
	}
	member := GroupMember{
		MemberID: m.MemberID, ClientID: m.ClientID, Host: m.ClientHost, Assigned: map[string][]int32{},
		Tasks: &StreamsTasks{
			Process: m.ProcessID, Active: ids(m.Assignment.ActiveTasks), Standby: ids(m.Assignment.StandbyTasks),
		},
	}
	member.InstanceID = admin.StringOrEmpty(m.InstanceID)
	if e := m.UserEndpoint; e != nil {
		member.Tasks.Endpoint = fmt.Sprintf("%s:%d", e.Host, e.Port)
	}
	for _, t := range m.Assignment.ActiveTasks {
		for _, topic := range inputs[t.SubtopologyID] {
			for _, p := range t.Partitions {
				if _, exists := topics[topic].Partitions[p]; exists {
					member.Assigned[topic] = append(member.Assigned[topic], p)
				}
			}
		}
	}
	return member
}

// whyNotReady names the topics that keep a streams group from getting tasks.
func whyNotReady(sources, internal []string, topics kadm.TopicDetails) string {
	missing := func(names []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(names), topics.Has), ", ")
	}
	if names := missing(sources); names != "" {
		return "its source topics are missing; create " + names
	}
	var counts []string
	for _, t := range topics.Sorted() {
		if t.Err == nil {
			counts = append(counts, fmt.Sprintf("%s has %d", t.Topic, len(t.Partitions)))
		}
	}
	mismatch := "the partition counts of its topics do not fit together (" + strings.Join(counts, ", ") + ")"
	if names := missing(internal); names != "" {
		return "its internal topics " + names + " are missing: the application may lack CREATE on them, " +
			"their settings may be invalid, or " + mismatch + "; the application's log says which"
	}
	return mismatch + "; repartition and changelog topics must match their sources"
}
