package api

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// describeDeletedTopics serves call.DeletedTopics. It omits the topics on whose names the client lacks DESCRIBE.
func (a *brokerAPI) describeDeletedTopics(
	r *network.Request, query extension.DeletedTopicsQuery,
) ([]extension.DeletedTopic, error) {
	if query.Name != "" && !authorizeTopic(r, security.Describe, query.Name) {
		return nil, kerr.TopicAuthorizationFailed
	}
	image := a.image()
	grace := lifecycle.Grace(image, a.Config, a.ID)
	kept := a.Replicas.Restorables()
	topics := []extension.DeletedTopic{}
	for id, t := range image.DeletedTopics().All() {
		selected := query.Name == "" || query.Name == t.Name
		if !selected || t.Purged || !permitsTopic(r, security.Describe, t.Name) {
			continue
		}
		shown := extension.DeletedTopic{
			Name: t.Name, ID: id, Partitions: int32(len(t.Partitions)), Time: t.Deletion.Time, Until: grace.End(t.Deletion.Time),
		}
		for _, p := range t.Partitions {
			if note, ok := kept[kafka.TopicIDPartition{TopicID: id, Partition: p.PartitionID}]; ok {
				shown.Copies = append(shown.Copies, extension.KeptCopy{
					Partition: p.PartitionID, Complete: slices.Contains(p.Complete(), a.ID), Bytes: note.Bytes,
					HighWatermark: note.Restorable.HighWatermark, OpenTransactions: note.Restorable.OpenTransactions,
				})
			}
		}
		topics = append(topics, shown)
	}
	return topics, nil
}

// undeleteTopic serves call.UndeleteTopic.
func (a *ControllerAPI) undeleteTopic(r *network.Request, topic extension.Undelete) (call.Charged, error) {
	if !authorizeCreate(r, topic.Name) {
		return call.Charged{}, kerr.TopicAuthorizationFailed
	}
	if topic.As != "" {
		// Without READ, a client could move the records to a name that it may read.
		mayRename := authorizeCreate(r, topic.As) && authorizeTopic(r, security.Read, topic.Name)
		if !mayRename {
			return call.Charged{}, kerr.TopicAuthorizationFailed
		}
	}
	var denied bool
	mayUndeleteAll := permitsCluster(r, security.Alter)
	reply, throttle, err := doCharged[controller.CreateTopicsReply](a, r, 0,
		func(c *controller.Controller, at controller.At) controller.Result {
			// The check uses the controller's own image, which may have a deletion that is not yet committed.
			deleted, exists := c.Image().DeletedTopics().Get(topic.ID)
			denied = exists && deleted.Name == topic.Name && !mayUndeleteAll && !belongsTo(deleted, at)
			if denied {
				return controller.Result{Reply: controller.CreateTopicsReply{}}
			}
			return c.UndeleteTopic(at, topic)
		})
	if err != nil {
		return call.Charged{}, err
	}
	if denied {
		authorizeCluster(r, security.Alter) // for the audit
		return call.Charged{}, &call.Error{
			Code:    kerr.TopicAuthorizationFailed,
			Message: "someone else created and deleted the topic, so undeleting it needs ALTER on the cluster",
		}
	}
	if reply.Topics[0].Err != nil {
		err = reply.Topics[0].Err
	}
	return call.Charged{ThrottleMs: throttle}, err
}

func recordUndelete(r *network.Request, topic extension.Undelete, _ call.Charged) {
	if topic.ReserveOnly {
		return // the deletion and the undelete that follow are recorded
	}
	recordEvent(r, events.Entry{Topic: topic.Name, Reason: events.TopicUndeleted, Info: events.AdminInfo{}})
	if topic.As != "" {
		recordEvent(r, events.Entry{Topic: topic.As, Reason: events.TopicCreated, Info: events.AdminInfo{}})
	}
}

// forecastDeletion serves call.ForecastDeletion. It ignores the topics on which the client lacks DESCRIBE.
func (a *brokerAPI) forecastDeletion(r *network.Request, names []string) (map[string]string, error) {
	topics := map[string]bool{}
	for _, name := range names {
		topics[name] = permitsTopic(r, security.Describe, name)
	}
	reasons := a.Replicas.ForecastDeletion(topics)
	for topic, reason := range reasons {
		reasons[topic] = fmt.Sprintf("on broker %d, %s", a.ID, reason)
	}
	return reasons, nil
}

// belongsTo reports whether the client of a request has created or deleted a topic. ACLs name topics only by name, so
// whoever was given the name afterwards could otherwise read the records of its previous user.
func belongsTo(t *metadata.DeletedTopic, at controller.At) bool {
	return at.Owner != "" && (at.Owner == t.Owner || at.Owner == t.Deletion.By)
}

// purgeTopic serves call.PurgeTopic.
func (a *ControllerAPI) purgeTopic(r *network.Request, topic extension.NamedTopic) (call.None, error) {
	if !permitsCluster(r, security.Delete) && !authorizeTopic(r, security.Delete, topic.Name) {
		return call.None{}, kerr.TopicAuthorizationFailed
	}
	reply, err := do[controller.DeleteTopicsReply](a, r, func(c *controller.Controller, at controller.At) controller.Result {
		return c.PurgeTopic(at, topic.Name, topic.ID)
	})
	if err == nil && reply.Topics[0].Err != nil {
		err = reply.Topics[0].Err
	}
	return call.None{}, err
}

func recordTopicPurge(r *network.Request, topic extension.NamedTopic, _ call.None) {
	recordEvent(r, events.Entry{Topic: topic.Name, Reason: events.TopicPurged, Info: events.AdminInfo{}})
}
