package registry

import (
	"path"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/security"
)

// The registry has no ACLs of its own. A subject that is named after a topic has the ACLs of that topic. Any other subject is shared:
// serializers register each Protobuf import under its file name, so all applications must be able to use such subjects.

// topicOf returns the topic after which a subject is named, or "" for a shared subject. The serializers' strategies give the names
// orders-key, orders-value and orders-com.example.Order.
func topicOf(subject string) string {
	topic, suffix, hasDash := strings.CutLast(subject, "-")
	if !hasDash || strings.Contains(subject, "/") {
		return ""
	}
	isFileName := slices.Contains([]string{".proto", ".avsc", ".json"}, path.Ext(suffix))
	isRecordName := strings.Contains(suffix, ".") && !isFileName
	if kafka.ValidTopicName(topic) == "" && (suffix == "key" || suffix == "value" || isRecordName) {
		return topic
	}
	return ""
}

// permits checks an operation without auditing a denial.
func (q *request) permits(op security.Operation, resource security.Resource) bool {
	silent := q.client
	silent.Silent = true
	return q.registry.o.Authorizer.Authorize(silent, op, resource)
}

// mayAdminister reports whether the client may do everything.
func (q *request) mayAdminister() bool { return q.permits(security.AlterConfigs, security.TheCluster) }

// mayUse reports whether the client has READ or WRITE, as op says, on a subject's topic. For a shared subject, any topic suffices.
func (q *request) mayUse(op security.Operation, subject string) bool {
	if topic := topicOf(subject); topic != "" {
		return q.permits(op, security.Resource{Type: security.Topic, Name: topic})
	}
	return q.registry.o.Authorizer.AuthorizeAny(q.client, op, security.Topic)
}

func (q *request) mayRead(subject string) bool {
	return q.mayUse(security.Read, subject) || q.mayUse(security.Write, subject) || q.mayAdminister()
}

// mayReadVersion also allows a version to which a readable version refers, even indirectly. That one could not be parsed otherwise.
func (q *request) mayReadVersion(subject string, number int) bool {
	if q.mayRead(subject) {
		return true
	}
	var pending []reference
	for name, versions := range q.state.subjects {
		hasReferences := slices.ContainsFunc(versions, func(v *version) bool { return len(v.References) > 0 })
		if hasReferences && q.mayRead(name) {
			for _, v := range versions {
				pending = append(pending, v.References...)
			}
		}
	}
	visited := map[*version]bool{nil: true}
	for i := 0; i < len(pending); i++ {
		if v := q.state.version(pending[i].Subject, pending[i].Version); !visited[v] {
			visited[v] = true
			pending = append(pending, v.References...)
		}
	}
	target := q.state.version(subject, number)
	return target != nil && visited[target]
}

// require fails unless the client has op on the topic of a subject, or may administer the registry. A shared subject and the whole
// registry, which is the subject "", belong to no topic.
func (q *request) require(op security.Operation, subject string) error {
	topic := security.Resource{Type: security.Topic, Name: topicOf(subject)}
	if q.mayAdminister() || (topic.Name != "" && q.permits(op, topic)) {
		return nil
	}
	if topic.Name == "" {
		return q.deny(security.AlterConfigs, security.TheCluster)
	}
	return q.deny(op, topic)
}

// requireUse is like require for READ, which WRITE includes here, and for WRITE.
func (q *request) requireUse(op security.Operation, subject string) error {
	if q.mayUse(op, subject) || (op == security.Read && q.mayRead(subject)) || q.mayAdminister() {
		return nil
	}
	if topicOf(subject) == "" {
		return reject(codeDenied, "%s needs %s on at least one topic for the subject %s", q.client.Principal, op, subject)
	}
	return q.require(op, subject)
}

// deny audits a denial, and returns its error.
func (q *request) deny(op security.Operation, resource security.Resource) error {
	q.registry.o.Authorizer.Authorize(q.client, op, resource)
	target := "the cluster"
	if resource.Type == security.Topic {
		target = "the topic " + resource.Name
	}
	return reject(codeDenied, "%s needs %s on %s for this request to the schema registry", q.client.Principal, op, target)
}
