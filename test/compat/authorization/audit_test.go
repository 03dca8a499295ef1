package authorization

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func setConfigRequest(kind kmsg.ConfigResourceType, resource, name, value string) kmsg.Request {
	return &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kind, ResourceName: resource,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
	}}}
}

func TestATenantsChangesCannotHideThoseOfAnAdministrator(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onGroup(alterConfigs), "g")
	change := func(value string) {
		c.expect("admin", "", setConfigRequest(kmsg.ConfigResourceTypeTopic, "secret", "retention.ms", value), nil)
	}
	change("111111111")
	// Together these are more than a node keeps in memory.
	const requests, groups = 6, 2000
	var strategy string
	flood := &kmsg.IncrementalAlterConfigsRequest{}
	for i := range groups {
		flood.Resources = append(flood.Resources, kmsg.IncrementalAlterConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "g" + strconv.Itoa(i),
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: &strategy}},
		})
	}
	for i := range requests {
		strategy = []string{"latest", "earliest"}[i%2] // the same value again would be no change
		c.expect("alice", fmt.Sprint(strings.Repeat("c", 200), i), flood, nil)
	}
	change("222222222")

	recorded, log := c.recorded(events.ConfigChange), c.node.log.String()
	for _, value := range []string{"111111111", "222222222"} {
		isKept := slices.ContainsFunc(recorded, func(e *events.Event) bool { return e.Details["value"] == value })
		if isLogged := strings.Contains(log, "value="+value); !isKept || !isLogged {
			t.Errorf("the change to %s is in the events: %t, in the log: %t; want both", value, isKept, isLogged)
		}
	}
	if logged := strings.Count(log, "request of User:alice"); logged != requests*groups {
		t.Errorf("%d of the tenant's changes are logged, want all %d", logged, requests*groups)
	}
	if len(recorded) >= requests*groups {
		t.Errorf("all %d events are in memory, want the tenant's oldest ones evicted", len(recorded))
	}
}

func TestEveryACLOfALargeRequestIsAudited(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	const acls = 3000
	req := &kmsg.CreateACLsRequest{}
	for i := range acls {
		req.Creations = append(req.Creations, allowACL("User:bob", read, kmsg.ACLResourceTypeTopic, fmt.Sprint("t-", i, "-")))
	}
	c.expect("admin", "", req, nil)
	const reason = string(events.ACLCreated)
	for place, got := range map[string]int{
		"memory":    len(c.recorded(events.Access)),
		"the log":   strings.Count(c.node.log.String(), reason),
		"the topic": strings.Count(c.storedEvents(fmt.Sprint("t-", acls-1, "-")), reason),
	} {
		if got < acls { // the topic may have an event twice
			t.Errorf("%d ACLs are recorded in %s, want %d", got, place, acls)
		}
	}
}

func TestAChangeOfTheLogLevelIsAudited(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.expect("admin", "", setConfigRequest(kmsg.ConfigResourceTypeBrokerLogger, "1", "root", "FATAL"), nil)
	recorded := c.recorded(events.ConfigChange)
	if len(recorded) != 1 || recorded[0].Details["value"] != "FATAL" {
		t.Errorf("the events are %+v, want one with the new level", recorded)
	}
}

func TestAChangeIsAuditedBesideOneWithAnOverlongErrorMessage(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	req := &kmsg.IncrementalAlterConfigsRequest{}
	for topic, value := range map[string]string{"open": strings.Repeat("x", kafka.MaxStringBytes), "secret": "123456789"} {
		one := setConfigRequest(kmsg.ConfigResourceTypeTopic, topic, "retention.ms", value)
		req.Resources = append(req.Resources, one.(*kmsg.IncrementalAlterConfigsRequest).Resources...)
	}
	// In version 0 the length of such a message overflows, so the broker could not decode the controller's response.
	_, err := c.dial(t.Context(), wire.ScopeBroker, "admin", "").RequestVersion(t.Context(), req, 0)
	if recorded := c.recorded(events.ConfigChange); err != nil || len(recorded) != 1 {
		t.Errorf("%d events, error %.200v; want the valid change recorded", len(recorded), err)
	}
}

func TestDeletingCommittedOffsetsIsAudited(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	admin[kmsg.Response](c.server, &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"g"}})
	admin[kmsg.Response](c.server, commit(9, "g", "open", [16]byte{}))
	first := []kmsg.OffsetDeleteRequestTopicPartition{{Partition: 0}}
	c.expect("admin", "", &kmsg.OffsetDeleteRequest{Group: "g", Topics: []kmsg.OffsetDeleteRequestTopic{
		{Topic: "open", Partitions: first}, {Topic: "missing", Partitions: first},
	}}, kerr.UnknownTopicOrPartition)
	ofGroup := slices.DeleteFunc(c.recorded(events.Admin), func(e *events.Event) bool { return e.Group != "g" })
	if len(ofGroup) != 1 || ofGroup[0].Topic != "open" || !strings.Contains(ofGroup[0].Cause, "User:admin") {
		t.Errorf("the events are %+v, want one for the topic open that names the principal", ofGroup)
	}
}

func TestRequestsThatChangeNothingAreNotAudited(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	admin[kmsg.Response](c.server, &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"g"}})
	for _, topic := range []string{"open", "secret"} { // the second offset keeps the group in existence
		admin[kmsg.Response](c.server, commit(9, "g", topic, [16]byte{}))
	}
	const repeats = 40
	for range repeats {
		c.expect("admin", "", &kmsg.OffsetDeleteRequest{Group: "g", Topics: []kmsg.OffsetDeleteRequestTopic{
			{Topic: "open", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: 0}}},
		}}, nil)
		c.expect("admin", "", &kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{
			{Topic: "open", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 1}}},
		}}, nil)
		c.expect("admin", "", setConfigRequest(kmsg.ConfigResourceTypeTopic, "open", "retention.ms", "123456789"), nil)
	}
	counts := map[events.Reason]int{}
	for _, e := range c.recorded(events.Admin) {
		counts[e.Reason]++
	}
	if counts[events.GroupOffsetsDeleted] != 1 || counts[events.RecordsDeleted] != 1 {
		t.Errorf("the events are %v, want one deletion of offsets and one of records", counts)
	}
	// A repetition is recorded if the metadata log happens to grow meanwhile for another reason.
	if got := len(c.recorded(events.ConfigChange)); got == 0 || got > repeats/2 {
		t.Errorf("%d of %d equal settings are recorded, want the first and hardly any other", got, repeats)
	}
}
