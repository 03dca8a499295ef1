package api

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// ledgerPage is the maximum number of events in one response.
const ledgerPage = 1000

// readLedger serves call.Events. It requires READ on the events topic. Without DESCRIBE on the cluster, the client gets
// only the events of topics and groups that it may describe.
func (a *brokerAPI) readLedger(r *network.Request, after events.ID) (events.Page, error) {
	if !authorizeTopic(r, security.Read, events.Topic) {
		return events.Page{}, kerr.TopicAuthorizationFailed
	}
	if after == (events.ID{}) {
		a.createLedgerTopic() // created on first use, like other internal topics
	}
	page := a.Ledger.Read(a.Now(), after, ledgerPage)
	if !permitsCluster(r, security.Describe) {
		page.Events = slices.DeleteFunc(page.Events, func(e *events.Event) bool { return !permitsEvent(r, e) })
	}
	return page, nil
}

// permitsEvent reports whether a client without DESCRIBE on the cluster may see an event.
func permitsEvent(r *network.Request, e *events.Event) bool {
	op := security.Describe
	switch {
	case e.Topic == "" && e.Group == "", e.Kind == events.Denied: // these can name other resources, or ACLs
		return false
	case e.Reason == events.RemoteStoreFailed, e.Reason == events.RemoteObjectDamaged,
		e.Reason == events.RemoteLogRepaired: // see describeTier
		return false
	case e.Kind == events.Disk: // the cause can have a path, which DescribeLogDirs does not reveal to this client
		return false
	case e.Kind == events.ConfigChange:
		op = security.DescribeConfigs
	}
	return (e.Topic == "" || permitsTopic(r, op, e.Topic)) && (e.Group == "" || permitsGroup(r, op, e.Group))
}

// CreateLedgerTopic starts creating the events topic if it is missing, without waiting. The API must be open.
func (b *BrokerAPI) CreateLedgerTopic() { b.node.createLedgerTopic() }

func (a *brokerAPI) createLedgerTopic() {
	if _, ok := a.image().Topic(events.Topic); !ok {
		a.creating.internal(events.Topic)
	}
}

func eventActor(r *network.Request) string { return events.Client(r.ClientID, r.ClientAddr.String()) }

// recordOutOfRange records an event if err is an out-of-range error, which usually precedes a consumer's offset reset.
func (a *brokerAPI) recordOutOfRange(r *network.Request, err error) {
	var out *partitionstate.OffsetOutOfRangeError
	if !errors.As(err, &out) {
		return
	}
	reason, cause := events.UnknownEpoch, "has a leader epoch that is not in the log"
	if out.Requested < out.LogStart {
		reason, cause = events.BelowLogStart, "is below the log start"
	} else if out.Requested > out.LogEnd {
		reason, cause = events.BeyondLogEnd, "is beyond the log end"
	}
	fetch := events.OutOfRangeInfo{Offset: out.Requested, LogStart: out.LogStart, LogEnd: out.LogEnd}
	a.resets.begin(a.Now(), resetKey{r.ConnID, kafka.TopicPartition{Topic: out.Topic, Partition: out.Partition}}, fetch)
	a.Ledger.Record(a.Logger, events.Entry{
		Topic: out.Topic, Partition: &out.Partition, Reason: reason, Actor: eventActor(r),
		Cause: fmt.Sprintf("offset %d %s", out.Requested, cause), Warning: reason == events.BelowLogStart,
		Info: fetch,
	})
}

// recordReset records an event if a consumer's successful fetch at offset is its first after an out-of-range error.
func (a *brokerAPI) recordReset(r *network.Request, tp kafka.TopicPartition, offset int64) {
	failed, found := a.resets.end(a.Now(), resetKey{r.ConnID, tp})
	// A consumer that was ahead of a follower or of a new leader retries the same offset, and has not moved.
	if !found || offset == failed.Offset {
		return
	}
	a.Ledger.Record(a.Logger, events.Entry{
		Topic: tp.Topic, Partition: &tp.Partition, Reason: events.ResetAfterOutOfRange, Actor: eventActor(r),
		Info: events.OffsetResetInfo{From: failed.Offset, To: offset, LogEnd: failed.LogEnd},
	})
}

// recordEvent records an event with the request as its cause and the client as its actor.
func recordEvent(r *network.Request, entry events.Entry) {
	entry.Cause = fmt.Sprintf("%s request of %s:%s", operationName(r), r.Principal.Type, r.Principal.Name)
	entry.Actor = eventActor(r)
	r.RecordEvent(entry)
}

// operationName returns the name of the request's private call, or else the name of its API.
func operationName(r *network.Request) string {
	if spec, _ := call.In(r.Msg); spec != nil {
		return spec.Name
	}
	return kmsg.NameForKey(r.Key)
}

// recordForwardedChanges decodes the controller's response and records its changes and failures.
func recordForwardedChanges(r *network.Request, before *metadata.Image, offsetAfter int64, response []byte) {
	if resp, err := decodeForwarded(r.Msg, response); err == nil {
		noteFailures(r, resp, nil)
		recordChanges(r, before, offsetAfter, resp)
	}
}

// recordChanges records an event for each successful change in an administrative response. The node that the client
// connected to does this, because the metadata log does not identify the client.
//
// offsetAfter is an offset of the metadata log that includes the request's changes, or -1 if it is unknown.
func recordChanges(r *network.Request, before *metadata.Image, offsetAfter int64, resp kmsg.Response) {
	// Comparing values would not do: before can be stale, and a request that undoes a recent change would go unrecorded.
	mayHaveChanged := offsetAfter < 0 || offsetAfter != before.Offset()
	done := func(code int16, reason events.Reason, topic string, partition *int32, info events.AdminInfo) {
		if code == 0 {
			recordEvent(r, events.Entry{Topic: topic, Partition: partition, Reason: reason, Info: info})
		}
	}
	switch resp := resp.(type) {
	case *kmsg.DescribeClusterResponse:
		spec, _ := call.In(r.Msg)
		if audit := controllerCalls[spec].audit; audit != nil {
			audit(r, resp)
		}
	case *kmsg.CreateTopicsResponse:
		for _, t := range resp.Topics {
			routine := internalTopics[t.Topic] && permitsCluster(r, security.ClusterAction) // by a broker, on first use
			if !r.Msg.(*kmsg.CreateTopicsRequest).ValidateOnly && !routine {
				done(t.ErrorCode, events.TopicCreated, t.Topic, nil, events.AdminInfo{})
			}
		}
	case *kmsg.CreatePartitionsResponse:
		req, totals := r.Msg.(*kmsg.CreatePartitionsRequest), map[string]int32{}
		for _, t := range req.Topics {
			totals[t.Topic] = t.Count
		}
		for _, t := range resp.Topics {
			if !req.ValidateOnly {
				done(t.ErrorCode, events.PartitionsAdded, t.Topic, nil, events.AdminInfo{Partitions: totals[t.Topic]})
			}
		}
	case *kmsg.DeleteTopicsResponse:
		for _, t := range resp.Topics {
			if t.Topic != nil {
				done(t.ErrorCode, events.TopicDeleted, *t.Topic, nil, events.AdminInfo{})
			}
		}
	case *kmsg.ElectLeadersResponse:
		reason := events.ElectionRequested
		if r.Msg.(*kmsg.ElectLeadersRequest).ElectionType == 1 {
			reason = events.UncleanElectionRequested
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				done(p.ErrorCode, reason, t.Topic, &p.Partition, events.AdminInfo{})
			}
		}
	case *kmsg.AlterPartitionAssignmentsResponse:
		wanted := map[kafka.TopicPartition][]int32{}
		for _, t := range r.Msg.(*kmsg.AlterPartitionAssignmentsRequest).Topics {
			for _, p := range t.Partitions {
				wanted[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Replicas
			}
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if replicas := wanted[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}]; replicas != nil {
					done(p.ErrorCode, events.ReassignmentRequested, t.Topic, &p.Partition,
						events.AdminInfo{Replicas: replicas})
				} else {
					done(p.ErrorCode, events.ReassignmentCancelled, t.Topic, &p.Partition, events.AdminInfo{})
				}
			}
		}
	case *kmsg.IncrementalAlterConfigsResponse:
		// A controller's log level changes without a record in the metadata log.
		setsLogLevel := slices.ContainsFunc(resp.Resources, func(c kmsg.IncrementalAlterConfigsResponseResource) bool {
			return c.ResourceType == kmsg.ConfigResourceTypeBrokerLogger
		})
		if mayHaveChanged || setsLogLevel {
			recordAlterConfigs(r, before, resp)
		}
	case *kmsg.AlterConfigsResponse:
		if mayHaveChanged {
			recordAlterConfigs(r, before, resp)
		}
	default:
		recordAccessChanges(r, resp)
		recordClusterChanges(r, resp)
	}
}

func recordAlterConfigs(r *network.Request, before *metadata.Image, resp kmsg.Response) {
	resources, ops, validateOnly := configChanges(r.Msg)
	results, _ := alteredConfigs(resp)
	accepted := map[configResource]bool{}
	for _, result := range results {
		accepted[configResource{result.ResourceType, result.ResourceName}] = result.ErrorCode == 0 && !validateOnly
	}
	for i, resource := range resources {
		if !accepted[resource] {
			continue
		}
		old := before.Config(metadata.ConfigResource{Type: int8(resource.kind), Name: resource.name})
		for _, op := range ops[i] {
			recordConfigChange(r, resource, old, op)
			delete(old, op.name)
		}
		if resp.Key() == kmsg.AlterConfigs.Int16() { // AlterConfigs removes unlisted settings
			for _, name := range slices.Sorted(maps.Keys(old)) {
				recordConfigChange(r, resource, old, configOp{name: name, op: kmsg.IncrementalAlterConfigOpDelete})
			}
		}
	}
}

// recordConfigChange records the change of one setting, without the values of sensitive settings.
func recordConfigChange(r *network.Request, of configResource, old map[string]string, change configOp) {
	entry := events.Entry{Reason: events.SettingChanged}
	info := events.ConfigInfo{Name: change.name, Operation: strings.ToLower(change.op.String())}
	if change.value != nil {
		info.Value = new(config.RedactURLs(*change.value))
	}
	if value, ok := old[change.name]; ok {
		info.Was = new(config.RedactURLs(value))
	}
	switch of.kind {
	case kmsg.ConfigResourceTypeTopic:
		entry.Topic = of.name
	case kmsg.ConfigResourceTypeGroupConfig:
		entry.Group = of.name
	case kmsg.ConfigResourceTypeBroker:
		if def, known := config.LookupBroker(change.name); !known || def.Sensitive() {
			info.Was, info.Value = nil, nil
		}
		fallthrough
	default:
		info.Resource = strings.TrimSpace(strings.ToLower(of.kind.String()) + " " + of.name)
	}
	entry.Info = info
	recordEvent(r, entry)
}
