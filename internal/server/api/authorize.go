package api

import (
	"encoding/json"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The authorize functions audit a denial. The permits functions do not; see network.Request.Permits.

func authorizeTopic(r *network.Request, op security.Operation, topic string) bool {
	return r.Authorize(op, security.Resource{Type: security.Topic, Name: topic})
}

func authorizeGroup(r *network.Request, op security.Operation, group string) bool {
	return r.Authorize(op, security.Resource{Type: security.Group, Name: group})
}

func authorizeCluster(r *network.Request, op security.Operation) bool {
	return r.Authorize(op, security.TheCluster)
}

func permitsTopic(r *network.Request, op security.Operation, topic string) bool {
	return r.Permits(op, security.Resource{Type: security.Topic, Name: topic})
}

func permitsGroup(r *network.Request, op security.Operation, group string) bool {
	return r.Permits(op, security.Resource{Type: security.Group, Name: group})
}

func permitsCluster(r *network.Request, op security.Operation) bool {
	return r.Permits(op, security.TheCluster)
}

// authorizeCreate reports whether the client has CREATE on the cluster or on the topic.
func authorizeCreate(r *network.Request, topic string) bool {
	return permitsCluster(r, security.Create) || authorizeTopic(r, security.Create, topic)
}

// authorizeConsume reports whether a consumer may fetch from a topic. The events topic names all topics and groups, so
// it also requires DESCRIBE on the cluster, with which DescribeLogDirs and ListGroups reveal those names too.
func authorizeConsume(r *network.Request, topic string) bool {
	return authorizeTopic(r, security.Read, topic) && (topic != events.Topic || authorizeCluster(r, security.Describe))
}

// authorizeProduce reports whether the client may produce to a topic. Brokers write the events topic with
// CLUSTER_ACTION, so that the ACLs of a cluster that came from Kafka suffice, and no client can forge events.
func authorizeProduce(r *network.Request, topic string) bool {
	if topic == events.Topic {
		return authorizeCluster(r, security.ClusterAction)
	}
	return authorizeTopic(r, security.Write, topic)
}

// checkInternalProduce returns an error unless the client may append to an internal topic. Kafka requires only a client
// id, which anyone can send.
func checkInternalProduce(r *network.Request) error {
	switch {
	case r.ClientID != interbroker.AdminClientID:
		return kerr.InvalidTopicException
	case !authorizeCluster(r, security.ClusterAction):
		return kerr.TopicAuthorizationFailed
	}
	return nil
}

// auditForwardedDenials records the denials of an extension.ForwardOutcome, by repeating the checks.
func auditForwardedDenials(r *network.Request, field []byte) {
	var denials []network.Denial
	if json.Unmarshal(field, &denials) == nil {
		for _, d := range denials {
			r.Authorize(d.Operation, d.Resource)
		}
	}
}

// authorizeNode authorizes a request that only nodes send to each other. An authorized one is exempt from quotas.
func authorizeNode(r *network.Request) bool {
	ok := authorizeCluster(r, security.ClusterAction)
	if ok {
		r.ExemptFromQuotas()
	}
	return ok
}
