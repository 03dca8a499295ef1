package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/ledger"
	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/wire"
)

// ledgerPage is how many events one answer holds at most.
const ledgerPage = 1000

// readLedger answers the field wire.TagLedger. The rings hold what the ledger's topic holds, so they take the same right.
func (a *brokerAPI) readLedger(r *Request, asked []byte) ([]byte, error) {
	if !r.mayTopic(security.Read, ledger.Topic) {
		return nil, kerr.TopicAuthorizationFailed
	}
	var after ledger.ID
	if json.Unmarshal(asked, &after) != nil {
		return nil, kerr.InvalidRequest
	}
	if after == (ledger.ID{}) {
		a.createLedgerTopic() // at first use, as the other internal topics
	}
	return json.Marshal(a.Ledger.Read(a.Now(), after, ledgerPage))
}

// CreateLedgerTopic asks for the ledger's topic if it is missing, and does not wait. The API must be open.
func (b *BrokerAPI) CreateLedgerTopic() { b.node.createLedgerTopic() }

func (a *brokerAPI) createLedgerTopic() {
	if _, ok := a.image().Topic(ledger.Topic); !ok {
		a.creating.internal(ledger.Topic)
	}
}

func (r *Request) actor() string { return ledger.Client(r.ClientID, r.ClientAddr.String()) }

// tellOutOfRange tells that a consumer's fetch failed, if that was for its offset: a reset is what follows.
func (a *brokerAPI) tellOutOfRange(r *Request, err error) {
	var out *replica.OffsetOutOfRangeError
	if !errors.As(err, &out) {
		return
	}
	cause, cost := "has a leader epoch that this log does not know", ledger.Cost{}
	if out.Requested < out.LogStart {
		cause, cost.Records = "is below the log start", out.LogStart-max(0, out.Requested)
	} else if out.Requested > out.LogEnd {
		cause = "is beyond the log end"
	}
	ledger.OutOfRange.Tell(a.Logger, slog.LevelInfo, "fetch out of range", "topic", out.Topic, "partition", out.Partition, "offset", out.Requested,
		"logStart", out.LogStart, "logEnd", out.LogEnd, "cause", fmt.Sprintf("offset %d %s", out.Requested, cause), "actor", r.actor(), "cost", cost)
}

// tellDone tells something that was done because the request asked for it.
func (r *Request) tellDone(kind ledger.Kind, message string, args ...any) {
	cause := fmt.Sprintf("%s request of %s:%s", kmsg.NameForKey(r.Key), r.Principal.Type, r.Principal.Name)
	kind.Tell(r.conn.srv.log, slog.LevelInfo, message, append(args, "cause", cause, "actor", r.actor())...)
}

// tellForwarded is tellChanges for the frame that the controller answered with.
func (r *Request) tellForwarded(before *metadata.Image, answer []byte) {
	resp := r.Msg.ResponseKind()
	if _, body, err := wire.DecodeResponseHeader(answer, r.Key, r.Msg.IsFlexible()); err == nil && resp.ReadFrom(body) == nil {
		r.tellChanges(before, resp)
	}
}

// tellChanges tells what an administrator's request has changed, by its answer. That is the task of the node that the
// client spoke to: the metadata log does not say who asked.
func (r *Request) tellChanges(before *metadata.Image, resp kmsg.Response) {
	done := func(code int16, message, topic string, args ...any) {
		if code == 0 {
			r.tellDone(ledger.Admin, message, append([]any{"topic", topic}, args...)...)
		}
	}
	switch resp := resp.(type) {
	case *kmsg.CreateTopicsResponse:
		for _, t := range resp.Topics {
			if !r.Msg.(*kmsg.CreateTopicsRequest).ValidateOnly {
				done(t.ErrorCode, "topic created", t.Topic)
			}
		}
	case *kmsg.CreatePartitionsResponse:
		for _, t := range resp.Topics {
			if !r.Msg.(*kmsg.CreatePartitionsRequest).ValidateOnly {
				done(t.ErrorCode, "partitions added", t.Topic)
			}
		}
	case *kmsg.DeleteTopicsResponse:
		for _, t := range resp.Topics {
			if t.Topic != nil {
				done(t.ErrorCode, ledger.TopicDeleted, *t.Topic)
			}
		}
	case *kmsg.DeleteRecordsResponse:
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				done(p.ErrorCode, "records deleted", t.Topic, "partition", p.Partition, "below", p.LowWatermark)
			}
		}
	case *kmsg.ElectLeadersResponse:
		message := "election asked for"
		if r.Msg.(*kmsg.ElectLeadersRequest).ElectionType == 1 {
			message = ledger.UncleanElectionAsked
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				done(p.ErrorCode, message, t.Topic, "partition", p.Partition)
			}
		}
	case *kmsg.AlterPartitionAssignmentsResponse:
		wanted := map[log.TopicPartition][]int32{}
		for _, t := range r.Msg.(*kmsg.AlterPartitionAssignmentsRequest).Topics {
			for _, p := range t.Partitions {
				wanted[log.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Replicas
			}
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if replicas := wanted[log.TopicPartition{Topic: t.Topic, Partition: p.Partition}]; replicas != nil {
					done(p.ErrorCode, "reassignment asked for", t.Topic, "partition", p.Partition, "replicas", replicas)
				} else {
					done(p.ErrorCode, "reassignment cancelled", t.Topic, "partition", p.Partition)
				}
			}
		}
	case *kmsg.IncrementalAlterConfigsResponse:
		r.tellAltered(before, resp)
	case *kmsg.AlterConfigsResponse:
		r.tellReplaced(before, resp)
	}
}

func (r *Request) tellAltered(before *metadata.Image, resp *kmsg.IncrementalAlterConfigsResponse) {
	req, accepted := r.Msg.(*kmsg.IncrementalAlterConfigsRequest), map[configResource]bool{}
	for _, answer := range resp.Resources {
		accepted[configResource{answer.ResourceType, answer.ResourceName}] = answer.ErrorCode == 0 && !req.ValidateOnly
	}
	for _, asked := range req.Resources {
		if of := (configResource{asked.ResourceType, asked.ResourceName}); accepted[of] {
			old := of.storedIn(before)
			for _, c := range asked.Configs {
				r.tellSetting(of, old, configOp{c.Name, c.Op, c.Value})
			}
		}
	}
}

func (r *Request) tellReplaced(before *metadata.Image, resp *kmsg.AlterConfigsResponse) {
	req, accepted := r.Msg.(*kmsg.AlterConfigsRequest), map[configResource]bool{}
	for _, answer := range resp.Resources {
		accepted[configResource{answer.ResourceType, answer.ResourceName}] = answer.ErrorCode == 0 && !req.ValidateOnly
	}
	for _, asked := range req.Resources {
		if of := (configResource{asked.ResourceType, asked.ResourceName}); accepted[of] {
			old := of.storedIn(before)
			for _, c := range asked.Configs {
				r.tellSetting(of, old, configOp{c.Name, kmsg.IncrementalAlterConfigOpSet, c.Value})
				delete(old, c.Name)
			}
			for _, name := range slices.Sorted(maps.Keys(old)) { // what AlterConfigs does not name, it removes
				r.tellSetting(of, old, configOp{name: name, op: kmsg.IncrementalAlterConfigOpDelete})
			}
		}
	}
}

func (c configResource) storedIn(image *metadata.Image) map[string]string {
	return image.Config(metadata.ConfigResource{Type: int8(c.kind), Name: c.name})
}

// tellSetting tells the change of one setting. Values that DescribeConfigs would hide are left out.
func (r *Request) tellSetting(of configResource, old map[string]string, change configOp) {
	args, secret := []any{"resource", strings.TrimSpace(strings.ToLower(of.kind.String()) + " " + of.name)}, false
	switch of.kind {
	case kmsg.ConfigResourceTypeTopic:
		args = []any{"topic", of.name}
	case kmsg.ConfigResourceTypeGroupConfig:
		args = []any{"group", of.name}
	case kmsg.ConfigResourceTypeBroker:
		def, known := config.BrokerDef(change.name)
		secret = !known || def.Sensitive()
	}
	args = append(args, "name", change.name, "operation", strings.ToLower(change.op.String()))
	if value, ok := old[change.name]; ok && !secret {
		args = append(args, "was", value)
	}
	if change.value != nil && !secret {
		args = append(args, "value", *change.value)
	}
	r.tellDone(ledger.ConfigChange, "setting changed", args...)
}
