package api

import (
	"net"
	"reflect"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// describeActivity serves call.Activity. Without DESCRIBE on the cluster, the client sees only the clients of its own
// principal. It never sees the name of a topic that it may not describe.
func (a *brokerAPI) describeActivity(r *network.Request, q activity.Query) (activity.Report, error) {
	if q.Topic != "" && !authorizeTopic(r, security.Describe, q.Topic) {
		return activity.Report{}, kerr.TopicAuthorizationFailed
	}
	ownOnly := !permitsCluster(r, security.Describe)
	if ownOnly {
		own := activity.Clip(r.Principal.String())
		if q.Principal != "" && q.Principal != own {
			authorizeCluster(r, security.Describe) // audits the denial
			return activity.Report{}, kerr.ClusterAuthorizationFailed
		}
		q.Principal = own
	}
	report := a.Activity(q)
	if ownOnly {
		report.OwnOnly, report.Series = true, nil // the totals would reveal the traffic of the others
	}
	report.Rows = slices.DeleteFunc(report.Rows, func(row activity.Row) bool { return hidesTopic(r, row.Topic) })
	return report, nil
}

func hidesTopic(r *network.Request, topic string) bool {
	return topic != "" && topic != activity.Other && !permitsTopic(r, security.Describe, topic)
}

// clientHealth returns what the broker's clients suffer from, as far as the caller may know. The caller has DESCRIBE on
// the cluster.
func (a *brokerAPI) clientHealth(r *network.Request) *activity.Health {
	health := a.Health()
	// The ACL may have been added since. Its client need not have tried again, and may even have exited.
	health.Symptoms = slices.DeleteFunc(health.Symptoms, func(s activity.Symptom) bool { return isGranted(r, &s) })
	for i := range health.Symptoms {
		s := &health.Symptoms[i]
		s.Unauthorized = !r.OtherHasAccess(security.ParsePrincipal(s.Principal), net.ParseIP(s.Host))
		hidesID := s.TransactionalID != "" &&
			!r.Permits(security.Describe, security.Resource{Type: security.TransactionalID, Name: s.TransactionalID})
		hidesDenied := s.Denial != nil && s.Denial.ResourceType != security.Cluster.String() &&
			!r.Permits(security.Describe, deniedResource(s.Denial))
		// The symptom itself stays: hiding it would make a cluster with failing clients look healthy.
		if hidesID || hidesDenied || hidesTopic(r, s.Topic) || (s.Group != "" && !permitsGroup(r, security.Describe, s.Group)) {
			s.Failure = activity.Failure{Error: s.Error}
		}
	}
	health.Flows = slices.DeleteFunc(health.Flows, func(f activity.Flow) bool { return hidesTopic(r, f.Topic) })
	return &health
}

func deniedResource(d *activity.Denial) security.Resource {
	return security.Resource{Type: security.ParseResourceType(d.ResourceType), Name: d.Resource}
}

// isGranted reports whether a symptom is a denial that the current ACLs would not repeat.
func isGranted(r *network.Request, s *activity.Symptom) bool {
	return s.Denial != nil && r.PermitsOther(security.ParsePrincipal(s.Principal), net.ParseIP(s.Host),
		security.ParseOperation(s.Denial.Operation), deniedResource(s.Denial))
}

// withFailuresNoted calls noteFailures for the result of a handler, and returns it. The handlers of Produce and Fetch, and
// others that return no plain message, note their failures themselves.
func withFailuresNoted(r *network.Request, resp network.Response, image func() *metadata.Image) network.Response {
	if msg := resp.Message(); msg != nil {
		noteFailures(r, msg, image)
	}
	return resp
}

// noteFailures passes the error codes of a response to the request's record. image, unless nil, resolves topic IDs.
//
// It finds the codes by the names of the fields, which are the same in all of Kafka's messages. A new API is therefore
// covered without any change here.
func noteFailures(r *network.Request, resp kmsg.Response, image func() *metadata.Image) {
	// A listing of all topics describes the cluster. Nobody is waiting for the partitions that have an error in it.
	if req, ok := r.Msg.(*kmsg.MetadataRequest); ok && req.Topics == nil {
		return
	}
	w := failureWalk{r: r, image: image, path: make([]reflect.Value, 0, 4)}
	w.visit(reflect.ValueOf(resp).Elem())
}

// failureWalk visits the elements of a response.
type failureWalk struct {
	r     *network.Request
	image func() *metadata.Image
	path  []reflect.Value // the current element and those that contain it, outermost first
}

func (w *failureWalk) visit(element reflect.Value) {
	layout := layoutOf(element.Type())
	w.path = append(w.path, element)
	for _, field := range layout.codes {
		if code := int16(element.Field(field).Int()); code != 0 {
			w.r.AddFailure(w.describe(code))
		}
	}
	for _, field := range layout.lists {
		list := element.Field(field)
		for i := range list.Len() {
			w.visit(list.Index(i))
		}
	}
	w.path = w.path[:len(w.path)-1]
}

// describe returns a failure with the names in the current element, in those around it, and in the request.
func (w *failureWalk) describe(code int16) network.Failed {
	f := network.Failed{Code: code, Partition: -1}
	if w.r.Msg != nil {
		w.addNames(&f, reflect.ValueOf(w.r.Msg).Elem())
	}
	for _, element := range w.path {
		w.addNames(&f, element)
	}
	f.Detail = textField(w.path[len(w.path)-1], "ErrorMessage")
	if commit, isCommit := w.r.Msg.(*kmsg.OffsetCommitRequest); isCommit && commit.MemberID == "" && code == kerr.UnknownMemberID.Code {
		f.Cause, f.Detail = activity.CommitWithoutMember, "it commits without being a member of the group"
	}
	return f
}

func (w *failureWalk) addNames(f *network.Failed, element reflect.Value) {
	set := func(name *string, fields ...string) {
		for _, field := range fields {
			if text := textField(element, field); text != "" {
				*name = text
			}
		}
	}
	set(&f.Topic, "Topic")
	set(&f.Group, "Group", "GroupID")
	set(&f.TransactionalID, "TransactionalID")
	// FindCoordinator has one field for both kinds of name.
	if req, ok := w.r.Msg.(*kmsg.FindCoordinatorRequest); ok && req.CoordinatorType == 0 {
		set(&f.Group, "CoordinatorKey", "Key")
	} else if ok && req.CoordinatorType == 1 {
		set(&f.TransactionalID, "CoordinatorKey", "Key")
	}
	if partition := element.FieldByName("Partition"); partition.Kind() == reflect.Int32 {
		f.Partition = int32(partition.Int())
	}
	if id := element.FieldByName("TopicID"); f.Topic == "" && id.IsValid() && w.image != nil {
		if topic, ok := w.image().TopicByID(id.Convert(reflect.TypeFor[kafka.UUID]()).Interface().(kafka.UUID)); ok {
			f.Topic = topic.Name
		}
	}
}

// textField returns a field that is a string or a nullable string, or "" if there is none.
func textField(element reflect.Value, name string) string {
	if field := reflect.Indirect(element.FieldByName(name)); field.Kind() == reflect.String {
		return field.String()
	}
	return ""
}

// layout has the indexes of a struct's error codes, and of its lists that contain error codes.
type layout struct{ codes, lists []int }

var layouts sync.Map // of reflect.Type to *layout

func layoutOf(t reflect.Type) *layout {
	if known, ok := layouts.Load(t); ok {
		return known.(*layout)
	}
	l := &layout{}
	findLayout(t, l, map[reflect.Type]bool{})
	layouts.Store(t, l)
	return l
}

// findLayout fills l, and reports whether t has any error code. entered has the types that contain t,
// which ends the recursion for a message that contains itself.
func findLayout(t reflect.Type, l *layout, entered map[reflect.Type]bool) bool {
	entered[t] = true
	defer delete(entered, t)
	for i := range t.NumField() {
		field := t.Field(i)
		isList := field.Type.Kind() == reflect.Slice && field.Type.Elem().Kind() == reflect.Struct
		switch {
		case field.Name == "ErrorCode" || field.Name == "AcknowledgeErrorCode":
			l.codes = append(l.codes, i)
		case isList && !entered[field.Type.Elem()] && findLayout(field.Type.Elem(), &layout{}, entered):
			l.lists = append(l.lists, i)
		}
	}
	return len(l.codes)+len(l.lists) > 0
}

// phaseOf returns the phase in which the handler of an API spends its time.
func phaseOf(row api) activity.Phase {
	switch row.key {
	case kmsg.Produce, kmsg.Fetch, kmsg.ShareFetch, kmsg.ListOffsets, kmsg.DescribeLogDirs:
		return activity.Disk
	case kmsg.JoinGroup, kmsg.SyncGroup:
		return activity.Wait
	case kmsg.DeleteRecords:
		// It also waits for replicas that are out of sync, which delay no write. Kafka Streams sends it twice a minute, so as a
		// delay it would raise a critical finding whenever a broker catches up.
		return activity.Wait
	case kmsg.OffsetCommit, kmsg.TxnOffsetCommit, kmsg.OffsetDelete, kmsg.DeleteGroups, kmsg.LeaveGroup,
		kmsg.ConsumerGroupHeartbeat, kmsg.StreamsGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.ShareAcknowledge,
		kmsg.InitProducerID, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.EndTxn, kmsg.WriteTxnMarkers,
		kmsg.Envelope:
		return activity.Replication
	}
	if row.flags&forwardable != 0 {
		return activity.Replication
	}
	return activity.Processing
}
