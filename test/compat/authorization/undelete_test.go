package authorization

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// deleteAs deletes a topic as a user, and returns its ID.
func (c tenants) deleteAs(user, topic string) [16]byte {
	req := &kmsg.DeleteTopicsRequest{Version: 6, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}}
	return c.expect(user, "", req, nil).(*kmsg.DeleteTopicsResponse).Topics[0].TopicID
}

func undeleteRequest(topic string, id [16]byte) kmsg.Request {
	return call.UndeleteTopic.Request(extension.Undelete{Name: topic, ID: id})
}

// Whoever is given a topic's name later must not get the records of its previous user.
func TestUndeleteNeedsCreateAndOwnershipOrAlterOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onTopic(kmsg.ACLOperationDelete), "open")
	open, secret := c.deleteAs("alice", "open"), c.deleteAs("admin", "secret")
	c.expect("alice", "", undeleteRequest("open", open), kerr.TopicAuthorizationFailed)
	c.allow("alice", onTopic(kmsg.ACLOperationCreate), "*")
	c.expect("alice", "", undeleteRequest("secret", secret), kerr.TopicAuthorizationFailed)
	c.expect("alice", "", undeleteRequest("open", secret), kerr.UnknownTopicID)
	c.expect("alice", "", undeleteRequest("open", open), nil)
	c.allow("alice", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	c.expect("alice", "", undeleteRequest("secret", secret), nil)
	if recorded := c.events("admin"); strings.Count(recorded, `"topic-undeleted"`) != 2 {
		t.Errorf("want two events of undeleted topics, got %s", recorded)
	}
}

func TestDeletedTopicsAreListedWithDescribeAndPurgedWithDeleteAndAlterOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	open, secret := c.deleteAs("admin", "open"), c.deleteAs("admin", "secret")
	list := func(query string, want error) string {
		req := call.DeletedTopics.RawRequest(query)
		return string(extension.TagCall.Get(&c.expect("alice", "", req, want).(*kmsg.DescribeClusterResponse).UnknownTags))
	}
	purge := func(topic string, id [16]byte, want error) {
		req := call.PurgeTopic.Request(extension.NamedTopic{Name: topic, ID: id})
		c.expect("alice", "", req, want)
	}
	c.allow("alice", onTopic(kmsg.ACLOperationDescribe), "open")
	if got := list("{}", nil); !strings.Contains(got, "open") || strings.Contains(got, "secret") {
		t.Errorf("got %s, want only the topic open", got)
	}
	list(`{"name":"secret"}`, kerr.TopicAuthorizationFailed)
	list("[", kerr.InvalidRequest)
	c.allow("alice", onTopic(kmsg.ACLOperationDelete), "open")
	purge("open", open, kerr.ClusterAuthorizationFailed)
	c.allow("alice", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	purge("secret", secret, kerr.TopicAuthorizationFailed)
	purge("open", secret, kerr.UnknownTopicID)
	purge("open", open, nil)
	if got := list("{}", nil); got != "[]" {
		t.Errorf("got %s after the purge, want no topic", got)
	}
}

func TestUndeleteUnderAnotherNameNeedsReadOnTheOldName(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onTopic(kmsg.ACLOperationDelete), "secret")
	c.allow("alice", onTopic(kmsg.ACLOperationCreate), "*")
	id := c.deleteAs("alice", "secret")
	rename := func(name string, want error) {
		c.expect("alice", "", call.UndeleteTopic.Request(extension.Undelete{Name: "secret", ID: id, As: name}), want)
	}
	rename("mine", kerr.TopicAuthorizationFailed)
	c.allow("alice", onTopic(read), "secret")
	rename("__cluster_metadata", kerr.InvalidTopicException)
	rename("mine", nil)
}

func TestAProducerWithoutCreateWaitsForATopicThatCanBeUndeleted(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	id := c.deleteAs("admin", "open")
	c.deleteAs("admin", "secret")
	c.allow("alice", onTopic(kmsg.ACLOperationWrite), "open")
	lookUp := func(topic string, want error) {
		topics := []kmsg.MetadataRequestTopic{{Topic: &topic}}
		c.expect("alice", "", &kmsg.MetadataRequest{Version: 12, AllowAutoTopicCreation: true, Topics: topics}, want)
	}
	lookUp("open", kerr.UnknownTopicOrPartition)
	lookUp("secret", kerr.TopicAuthorizationFailed)
	c.expect("admin", "", call.PurgeTopic.Request(extension.NamedTopic{Name: "open", ID: id}), nil)
	lookUp("open", kerr.TopicAuthorizationFailed)
}

func TestTheOwnerOfATopicCannotRemoveItsSafetyNets(t *testing.T) {
	t.Parallel()
	c := newTenants(t, "remote.log.storage.system.enable=true", "remote.log.storage.url=file://"+t.TempDir(),
		"remote.log.backup.interval.ms=300000")
	c.allow("alice", onTopic(kmsg.ACLOperationAll), "open")
	set := func(user, name, value string, want error) {
		t.Helper()
		c.expect(user, "", &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "open",
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
		}}}, want)
	}
	for name, values := range map[string]struct{ safer, weaker string }{
		"deletion.protection.enable":     {"true", "false"},
		"remote.log.backup.enable":       {"true", "false"},
		"remote.log.backup.retention.ms": {"9999999999", "0"},
	} {
		set("alice", name, values.safer, nil)
		set("alice", name, values.weaker, kerr.ClusterAuthorizationFailed)
	}
	set("alice", "retention.ms", "-1", nil)
	set("alice", "retention.reader.wait.ms", "0", kerr.ClusterAuthorizationFailed)
	// This older API removes every setting that the request omits.
	c.expect("alice", "", &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "open",
	}}}, kerr.ClusterAuthorizationFailed)
	set("alice", "remote.storage.enable", "true", nil)
	set("alice", "remote.log.copy.disable", "true", kerr.ClusterAuthorizationFailed)
	withoutBackup := newTopic("open-2")
	withoutBackup.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "remote.log.backup.enable", Value: new("false")}}
	c.expect("alice", "", &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{withoutBackup}},
		kerr.ClusterAuthorizationFailed)
	if recorded := c.events("admin"); !strings.Contains(recorded, "ALTER_CONFIGS") {
		t.Errorf("got the events %s, want the denial of ALTER_CONFIGS", recorded)
	}

	c.allow("alice", grant{op: kmsg.ACLOperationAlterConfigs, kind: kmsg.ACLResourceTypeCluster}, "*")
	set("alice", "deletion.protection.enable", "false", nil)
}
