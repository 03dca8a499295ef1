package config

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// groupDefs are the settings a group may have (config resource type GROUP).
var groupDefs = []Def{
	{Name: "consumer.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Alternates: synonym("group.consumer.heartbeat.interval.ms"),
		Doc: "Heartbeat interval of consumer group members."},
	{Name: "consumer.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Alternates: synonym("group.consumer.session.timeout.ms"),
		Doc: "Time without a heartbeat after which a consumer group member is removed."},
	{Name: "share.auto.offset.reset", Type: String, Default: new("latest"), Check: resetStrategy,
		Doc: "Where a share group starts on a partition it has not read: latest, earliest, or by_duration with an ISO 8601 duration."},
	{Name: "share.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Alternates: synonym("group.share.heartbeat.interval.ms"),
		Doc: "Heartbeat interval of share group members."},
	{Name: "share.isolation.level", Type: String, Default: new("read_uncommitted"), Check: oneOf("read_committed", "read_uncommitted"),
		Doc: "Whether a share group reads records of open transactions."},
	{Name: "share.record.lock.duration.ms", Type: Int, Default: new("30000"), Check: atLeast(1000), Alternates: synonym("group.share.record.lock.duration.ms"),
		Doc: "How long a record delivered to a member of a share group stays locked."},
	{Name: "share.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Alternates: synonym("group.share.session.timeout.ms"),
		Doc: "Time without a heartbeat after which a share group member is removed."},
	{Name: "streams.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Alternates: synonym("group.streams.heartbeat.interval.ms"),
		Doc: "Heartbeat interval of streams group members."},
	{Name: "streams.num.standby.replicas", Type: Int, Default: new("0"), Check: atLeast(0), Alternates: synonym("group.streams.num.standby.replicas"),
		Doc: "Standby replicas per stateful task of a streams group."},
	{Name: "streams.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Alternates: synonym("group.streams.session.timeout.ms"),
		Doc: "Time without a heartbeat after which a streams group member is removed."},
	{Name: "consumer.assignment.interval.ms", Type: Int, Default: new("1000"), Check: atLeast(0), Alternates: synonym("group.consumer.assignment.interval.ms"), Doc: "Minimum interval between assignments of a consumer group."},
	{Name: "errors.deadletterqueue.copy.record.enable", Type: Boolean, Default: new("false"), Doc: "Whether an undeliverable record's content is copied to the dead letter topic."},
	{Name: "errors.deadletterqueue.topic.name", Type: String, Default: new(""), Doc: "Dead letter topic of a share group; empty for none."},
	{Name: "share.assignment.interval.ms", Type: Int, Default: new("1000"), Check: atLeast(0), Alternates: synonym("group.share.assignment.interval.ms"), Doc: "Minimum interval between assignments of a share group."},
	{Name: "share.delivery.count.limit", Type: Int, Default: new("5"), Check: atLeast(2), Alternates: synonym("group.share.delivery.count.limit"), Doc: "Maximum delivery attempts per record in a share group."},
	{Name: "share.partition.max.record.locks", Type: Int, Default: new("2000"), Check: atLeast(100), Alternates: synonym("group.share.partition.max.record.locks"), Doc: "Maximum locked records per share partition."},
	{Name: "share.renew.acknowledge.enable", Type: Boolean, Default: new("true"), Doc: "Whether members of a share group may renew their locks."},
	{Name: "streams.assignment.interval.ms", Type: Int, Default: new("1000"), Check: atLeast(0), Alternates: synonym("group.streams.assignment.interval.ms"), Doc: "Minimum interval between assignments of a streams group."},
	{Name: "streams.assignor.name", Type: String, Default: new("sticky"), Alternates: synonym("group.streams.assignors"), Support: javaPlugin, Doc: "Assignor of a streams group."},
	{Name: "streams.initial.rebalance.delay.ms", Type: Int, Default: new("3000"), Check: atLeast(0), Alternates: synonym("group.streams.initial.rebalance.delay.ms"), Doc: "Time a new streams group waits for more members."},
	{Name: "streams.rack.aware.assignment.tags", Type: List, Default: new(""), Check: noEmptyEntry, Alternates: synonym("group.streams.rack.aware.assignment.tags"), Doc: "Client tags used to spread standby replicas."},
}

// resetStrategy permits latest, earliest, and by_duration:PnDTnHnMn.nS.
var resetStrategy = Check{"latest, earliest or by_duration:<PnDTnHnMn.nS>", func(v any) bool {
	text, _ := v.(string)
	return text == "latest" || text == "earliest" || (durationReset.MatchString(text) && strings.ContainsAny(text[len("by_duration:"):], "0123456789") && !strings.HasSuffix(text, "T"))
}}

var durationReset = regexp.MustCompile(`(?i)^by_duration:P(\+?\d+D)?(T(\+?\d+H)?(\+?\d+M)?(\+?\d+(\.\d{0,9})?S)?)?$`)

// ShareOffsetReset converts a valid value of share.auto.offset.reset. It returns -1 for latest and -2 for earliest, like
// the timestamps of ListOffsets, and otherwise the duration in ms.
func ShareOffsetReset(text string) int64 {
	parts := durationReset.FindStringSubmatch(text)
	switch {
	case text == "earliest":
		return -2
	case parts == nil:
		return -1
	}
	ms := 0.0
	for _, unit := range []struct {
		part int
		ms   float64
	}{{1, 86400e3}, {3, 3600e3}, {4, 60e3}, {5, 1e3}} {
		if part := parts[unit.part]; part != "" {
			n, _ := strconv.ParseFloat(part[:len(part)-1], 64) // out of range: infinity
			ms += n * unit.ms
		}
	}
	return int64(min(ms, 1<<62))
}

// MemberKeys are the settings that each type of group has for its members.
type MemberKeys struct {
	SessionTimeout, HeartbeatInterval, AssignmentInterval NumberKey[OfGroup]
}

// The MemberKeys of consumer groups (KIP-848), share groups (KIP-932) and streams groups (KIP-1071).
var (
	ConsumerMembers = MemberKeys{
		PerGroupConsumerSessionTimeoutMs, PerGroupConsumerHeartbeatIntervalMs, PerGroupConsumerAssignmentIntervalMs,
	}
	ShareMembers = MemberKeys{
		PerGroupShareSessionTimeoutMs, PerGroupShareHeartbeatIntervalMs, PerGroupShareAssignmentIntervalMs,
	}
	StreamsMembers = MemberKeys{
		PerGroupStreamsSessionTimeoutMs, PerGroupStreamsHeartbeatIntervalMs, PerGroupStreamsAssignmentIntervalMs,
	}
)

// groupBounds maps group settings to the broker settings that limit them.
var groupBounds = []struct {
	setting NumberKey[OfGroup]
	min     *BrokerNumber // nil if there is no lower limit
	max     BrokerNumber
}{
	{PerGroupConsumerAssignmentIntervalMs, &GroupConsumerMinAssignmentIntervalMs, GroupConsumerMaxAssignmentIntervalMs},
	{PerGroupConsumerHeartbeatIntervalMs, &GroupConsumerMinHeartbeatIntervalMs, GroupConsumerMaxHeartbeatIntervalMs},
	{PerGroupConsumerSessionTimeoutMs, &GroupConsumerMinSessionTimeoutMs, GroupConsumerMaxSessionTimeoutMs},
	{PerGroupShareAssignmentIntervalMs, &GroupShareMinAssignmentIntervalMs, GroupShareMaxAssignmentIntervalMs},
	{PerGroupShareDeliveryCountLimit, &GroupShareMinDeliveryCountLimit, GroupShareMaxDeliveryCountLimit},
	{PerGroupShareHeartbeatIntervalMs, &GroupShareMinHeartbeatIntervalMs, GroupShareMaxHeartbeatIntervalMs},
	{PerGroupSharePartitionMaxRecordLocks, &GroupShareMinPartitionMaxRecordLocks, GroupShareMaxPartitionMaxRecordLocks},
	{PerGroupShareRecordLockDurationMs, &GroupShareMinRecordLockDurationMs, GroupShareMaxRecordLockDurationMs},
	{PerGroupShareSessionTimeoutMs, &GroupShareMinSessionTimeoutMs, GroupShareMaxSessionTimeoutMs},
	{PerGroupStreamsAssignmentIntervalMs, &GroupStreamsMinAssignmentIntervalMs, GroupStreamsMaxAssignmentIntervalMs},
	{PerGroupStreamsHeartbeatIntervalMs, &GroupStreamsMinHeartbeatIntervalMs, GroupStreamsMaxHeartbeatIntervalMs},
	{PerGroupStreamsNumStandbyReplicas, nil, GroupStreamsMaxStandbyReplicas},
	{PerGroupStreamsSessionTimeoutMs, &GroupStreamsMinSessionTimeoutMs, GroupStreamsMaxSessionTimeoutMs},
}

// BoundError reports a group setting outside the broker's limits. Min is -1 if there is no lower limit.
type BoundError struct {
	Name     string
	Min, Max int
}

func (e *BoundError) Error() string {
	if e.Min < 0 {
		return fmt.Sprintf("%s must be less than or equal to %d", e.Name, e.Max)
	}
	return fmt.Sprintf("%s must be in the range %d to %d inclusive.", e.Name, e.Min, e.Max)
}

// ValidateGroup checks a group's overrides: names, types, ranges, broker limits and cross-setting rules.
func (l Layers) ValidateGroup(overrides map[string]string) error {
	if err := groupTable.validate(overrides); err != nil {
		return err
	}
	values, broker := l.Group(overrides), l.EffectiveBroker()
	for _, b := range groupBounds {
		if _, set := overrides[b.setting.Name()]; !set {
			continue
		}
		bad := BoundError{Name: b.setting.Name(), Min: -1, Max: broker.Int(b.max)}
		if b.min != nil {
			bad.Min = broker.Int(*b.min)
		}
		if n := values.Int(b.setting); n < bad.Min || n > bad.Max {
			return &bad
		}
	}
	if topic := overrides["errors.deadletterqueue.topic.name"]; strings.HasPrefix(topic, "__") {
		return &CrossError{"errors.deadletterqueue.topic.name", topic, "DLQ topic name must not start with '__'"}
	}
	for _, keys := range []MemberKeys{ConsumerMembers, ShareMembers, StreamsMembers} {
		session, interval := keys.SessionTimeout.Name(), keys.HeartbeatInterval.Name()
		s, hasSession := overrides[session]
		h, hasInterval := overrides[interval]
		if (!hasSession && !hasInterval) || values.Int(keys.SessionTimeout) > values.Int(keys.HeartbeatInterval) {
			continue
		}
		if hasSession {
			return &CrossError{session, s, "must be above " + interval}
		}
		return &CrossError{interval, h, "must be below " + session}
	}
	return nil
}
