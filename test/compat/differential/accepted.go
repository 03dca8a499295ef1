package differential

import (
	"cmp"
	"encoding/binary"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Difference is a reviewed and accepted difference between Apache Kafka and Stele.
type Difference struct {
	ID     string
	What   string // Kafka's behaviour and Stele's
	Reason string
	// Rare is set if only some seeds trigger the difference. All others must occur in every full run.
	Rare bool
	// Matches reports whether this difference fully explains a finding.
	Matches func(f Finding) bool
}

// Accepted lists the accepted differences. The compatibility page in docs is generated from it.
var Accepted = []Difference{
	{"message-text", "The wording of error messages and config documentation differs", "These texts are for people; clients act on the error code", always,
		func(f Finding) bool {
			return f.ends("ErrorMessage", "AcknowledgeErrorMessage", "StatusDetail", "Documentation") && f.Kafka != null && f.Stele != null && (f.Kafka == `""`) == (f.Stele == `""`)
		}},
	{"message-missing", "One server returns an error message where the other returns a null or empty one", "The error codes are equal; Stele omits only messages that restate the code", always,
		func(f Finding) bool {
			code := "ErrorCode"
			if f.ends("AcknowledgeErrorMessage") {
				code = "AcknowledgeErrorCode"
			}
			return f.ends("ErrorMessage", "AcknowledgeErrorMessage") && (f.Kafka == null || f.Stele == null || f.Kafka == `""` || f.Stele == `""`) && f.kafkaInt(code) != 0 && f.steleInt(code) != 0
		}},
	{"order", "The order of topics, partitions, groups, configs or members in a response differs", "Kafka uses hash order or lists rejected entries separately; Stele keeps the request order or sorts by name", always,
		func(f Finding) bool { return strings.HasSuffix(f.bare(), " (order)") }},
	{"named-twice", "A request lists a topic, partition, resource, group, protocol or entity type twice", "Kafka picks one entry in hash order or returns an error; Stele applies both or rejects both", always,
		func(f Finding) bool {
			if req, ok := f.Request.(*kmsg.DeleteTopicsRequest); ok && f.Version >= 6 && nameAndID(req) {
				return true
			}
			if req, ok := f.Request.(*kmsg.AlterClientQuotasRequest); ok && slices.ContainsFunc(req.Entries, sameTypeTwice) {
				return true
			}
			return f.Request != nil && namesTwice(f.Request)
		}},
	{"nothing-named", "Metadata for a topic with neither name nor ID: Kafka fails the whole request with UNKNOWN_SERVER_ERROR", "Stele returns INVALID_REQUEST for that topic and serves the others", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.MetadataRequest)
			nothing := ok && slices.ContainsFunc(req.Topics, func(t kmsg.MetadataRequestTopic) bool { return t.Topic == nil && t.TopicID == [16]byte{} })
			if response, ok := f.KafkaResponse.(kmsg.MetadataResponse); ok && f.Version < 13 { // no top-level error code
				return nothing && len(response.Brokers) == 0 && len(response.Topics) > 0 && response.Topics[0].ErrorCode == -1
			}
			return nothing && f.at("ErrorCode") && f.kafkaInt("ErrorCode") == -1
		}},
	{"invalid-name-spoils", "DescribeTopicPartitions with an invalid topic name: Kafka returns UNKNOWN_SERVER_ERROR for every topic", "Stele returns INVALID_TOPIC_EXCEPTION for that topic and serves the others", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.DescribeTopicPartitionsRequest)
			return ok && strings.HasPrefix(f.bare(), "Topics[].") && f.kafkaInt("ErrorCode") == -1 &&
				slices.ContainsFunc(req.Topics, func(t kmsg.DescribeTopicPartitionsRequestTopic) bool {
					return !validTopic.MatchString(t.Topic) || t.Topic == "." || t.Topic == ".."
				})
		}},
	{"broken-utf8", "A name is not valid UTF-8 because it has the bytes of a UTF-16 surrogate", "Kafka replaces them with one U+FFFD, Stele with one for each byte", rare,
		func(f Finding) bool {
			return (f.Malformed && (f.Kafka == absent || f.Stele == absent || f.ends("ResourceName", "Topic", "Group")) && strings.Contains(f.Kafka+f.Stele, "\ufffd")) || (f.Malformed && strings.Contains(f.Stele, `\ufffd`))
		}},
	{"empty-topic", "A request lists a topic without partitions", "Kafka omits the topic from the response; Stele returns it with no partitions", always,
		func(f Finding) bool {
			return f.Request != nil && emptyTopic(f.Request) && (strings.HasPrefix(f.Path, "Topics[]"))
		}},
	{"no-answer", "Kafka never responds to Produce with null records or AlterConfigs with a duplicate resource", "Kafka's handler throws; Stele returns an error, or closes the connection if the request is malformed", always,
		func(f Finding) bool {
			return f.bare() == "(fate)" && f.Kafka == "silent" && (f.Key == produce || f.Key == 33) && !strings.HasPrefix(f.Stele, "silent")
		}},
	{"unchecked-records", "Kafka returns UNKNOWN_SERVER_ERROR for records that it cannot parse", "Stele returns INVALID_RECORD or CORRUPT_MESSAGE, which identify the batch as the cause", always,
		func(f Finding) bool {
			return f.Key == produce && f.kafkaInt("ErrorCode") == -1 && (f.steleInt("ErrorCode") == 87 || f.steleInt("ErrorCode") == 2)
		}},
	{"stricter-records", "Kafka accepts batches with a delete horizon, non-consecutive offset deltas or the LogAppendTime flag", "Readers rely on these fields, so Stele returns INVALID_RECORD", always,
		func(f Finding) bool {
			return f.Key == produce && f.kafkaInt("ErrorCode") == 0 && f.steleInt("ErrorCode") == 87
		}},
	{"marker-from-client", "A client produces a transaction marker without a transactional ID: Kafka returns TRANSACTIONAL_ID_AUTHORIZATION_FAILED", "Stele returns INVALID_RECORD, because no ACL allows a client to produce markers", always,
		func(f Finding) bool {
			return f.Key == produce && f.kafkaInt("ErrorCode") == 53 && f.steleInt("ErrorCode") == 87
		}},
	{"neighbours", "Kafka rejects a whole Produce request if one partition's records are not a valid batch", "Stele rejects only that partition", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.ProduceRequest)
			return ok && f.kafkaInt("ErrorCode") == 2 && f.steleInt("ErrorCode") != 2 && slices.ContainsFunc(req.Topics, func(t kmsg.ProduceRequestTopic) bool {
				return slices.ContainsFunc(t.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool { return !oneBatch(p.Records) })
			})
		}},
	{"impossible-producers", "A marker has a negative producer ID, epoch or transaction version: Kafka returns UNKNOWN_SERVER_ERROR for the marker or the whole request", "Stele returns INVALID_REQUEST for that marker and writes the others", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.WriteTxnMarkersRequest)
			return ok && slices.ContainsFunc(req.Markers, func(m kmsg.WriteTxnMarkersRequestMarker) bool {
				return m.ProducerID < 0 || m.ProducerEpoch < 0 || m.TransactionVersion < 0
			})
		}},
	{"limits-below-zero", "Fetch with a negative byte limit: Kafka returns UNKNOWN_SERVER_ERROR", "Stele treats the limit as 0 and returns the first batch", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.FetchRequest)
			return ok && negativeLimit(req) && strings.HasPrefix(f.Path, "Topics[].Partitions[]")
		}},
	{"isolation-level", "An unknown isolation level: Kafka returns UNKNOWN_SERVER_ERROR", "Stele treats it as read_uncommitted", always,
		func(f Finding) bool {
			switch req := f.Request.(type) {
			case *kmsg.FetchRequest:
				return req.IsolationLevel < 0 || req.IsolationLevel > 1
			case *kmsg.ListOffsetsRequest:
				return req.IsolationLevel < 0 || req.IsolationLevel > 1
			}
			return false
		}},
	{"extreme-session", "Closing a fetch session with the minimum or maximum int32 ID: Kafka returns UNKNOWN_SERVER_ERROR", "Stele treats these like any other unknown session ID", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.FetchRequest)
			return ok && (req.SessionID == math.MinInt32 || req.SessionID == math.MaxInt32) && f.at("ErrorCode") && f.kafkaInt("ErrorCode") == -1
		}},
	{"zero-topic-id", "Fetch of several partitions with an all-zero topic ID: Kafka fails the whole request with UNKNOWN_SERVER_ERROR", "Stele returns UNKNOWN_TOPIC_ID for that topic and serves the others", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.FetchRequest)
			return ok && f.Version >= 13 && f.at("ErrorCode") && f.kafkaInt("ErrorCode") == -1 &&
				slices.ContainsFunc(req.Topics, func(t kmsg.FetchRequestTopic) bool { return t.TopicID == [16]byte{} && len(t.Partitions) > 1 })
		}},
	{"aborted-null", "The list of aborted transactions is null on one server and empty on the other", "Both mean that there are none", always,
		func(f Finding) bool {
			return f.Key == fetch && f.ends("AbortedTransactions") && (f.Kafka == null || f.Stele == null)
		}},
	{"empty-session", "A full fetch has no partitions", "Kafka opens a session that ends with the next request; Stele opens none", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.FetchRequest)
			return ok && f.at("SessionID") && f.Stele == "0" && !slices.ContainsFunc(req.Topics, func(t kmsg.FetchRequestTopic) bool { return len(t.Partitions) > 0 })
		}},
	{"fetch-as-replica", "Stele includes the leader's address when a replica fetches from the wrong broker", "Kafka includes it only for consumers", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.FetchRequest)
			return ok && (req.ReplicaID >= 0 || req.ReplicaState.ID >= 0) && f.at("Brokers[]", "Brokers[] (count)")
		}},
	{"group-shells", "A classic group has no members or offsets, after a failed join or the removal of its last offset", "Kafka lists it as Empty until a cleanup, up to ten minutes later; in Stele it does not exist", always,
		func(f Finding) bool {
			switch f.Key {
			case 15:
				return f.kafkaText("State") == "Empty" && f.steleText("State") == "Dead"
			case 16:
				return f.at("Groups[] (count)") || (f.at("Groups[]") && f.Stele == absent && f.kafkaText("ProtocolType") == "")
			case 42:
				return f.ends("ErrorCode") && f.Kafka == "0" && f.Stele == "69"
			case 47:
				return f.steleTop(69)
			}
			return false
		}},
	{"protocol-names", "The selected group protocol differs if a member has no preference, or lists a duplicate or empty protocol name", "The choice is unspecified; Stele follows the leader's list", always,
		func(f Finding) bool { return f.Key == 11 && f.at("Protocol") && f.Stele != null }},
	{"unknown-operation", "An unknown IncrementalAlterConfigs operation: Kafka returns UNKNOWN_SERVER_ERROR", "Stele returns INVALID_REQUEST", always,
		func(f Finding) bool {
			return f.Key == 44 && f.kafkaInt("ErrorCode") == -1 && f.steleInt("ErrorCode") == 42
		}},
	{"own-addresses", "Configs that hold a server's address, directory, ID or telemetry plug-in differ", "The values are specific to each server", always,
		func(f Finding) bool {
			return f.Key == 32 && ((f.ends("Value") && slices.Contains(ownSettings, f.kafkaText("Name"))) || f.eitherText("Name") == "metric.reporters")
		}},
	{"own-settings", "Some broker configs exist on only one server", "Stele adds its own configs and omits those of features that it lacks", always,
		func(f Finding) bool {
			return f.Key == 32 && ((f.at("Resources[].Configs[]") && f.brokerResource() && (f.Kafka == absent || f.Stele == absent)) || (f.at("Resources[].Configs[] (count)") && f.brokerResource()))
		}},
	{"own-defaults", "Defaults differ for log.dirs, listeners, and the replication factor and minimum ISR of internal topics", "Stele's defaults let a single node run without configuration", always,
		func(f Finding) bool {
			return f.Key == 32 && f.brokerResource() && slices.Contains(ownDefaults, f.eitherText("Name"))
		}},
	{"read-only-settings", "listeners, listener.security.protocol.map, sasl.mechanism.inter.broker.protocol, config.providers and num.recovery.threads.per.data.dir are described as read-only", "Stele applies them only at startup, so it rejects a dynamic change", always,
		func(f Finding) bool {
			return f.Key == 32 && f.ends("ReadOnly") && slices.Contains([]string{"listeners", "listener.security.protocol.map", "sasl.mechanism.inter.broker.protocol", "config.providers", "num.recovery.threads.per.data.dir"}, f.kafkaText("Name"))
		}},
	{"dynamic-limits", "The limits on requests, sessions, offset metadata and the members of a group, and default.replication.factor, are not described as read-only", "Stele can change them without a restart", always,
		func(f Finding) bool {
			return f.Key == 32 && f.ends("ReadOnly") && slices.Contains([]string{"group.max.size", "group.consumer.max.size", "group.share.max.size", "group.streams.max.size", "group.share.max.share.sessions", "queued.max.request.bytes", "socket.request.max.bytes", "max.incremental.fetch.session.cache.slots", "offset.metadata.max.bytes", "default.replication.factor"}, f.kafkaText("Name"))
		}},
	{"negative-records", "A malformed flexible Produce request has a negative records length", "Kafka treats the records as null; Stele closes the connection, as for any invalid length", rare,
		func(f Finding) bool {
			return f.Key == produce && f.Version >= 9 && f.Path == "(fate) [a negative count]" && f.Stele == "connection closed"
		}},
	{"failed-handler", "Kafka returns UNKNOWN_SERVER_ERROR for other invalid values or corrupt requests", "Stele does not reproduce unhandled exceptions; it returns a specific error or uses the nearest valid value", rare,
		func(f Finding) bool {
			return (f.Odd || f.Malformed) && f.ends("ErrorCode") && f.kafkaInt("ErrorCode") == -1 && f.steleInt("ErrorCode") != noNumber
		}},
	{"voter-directory", "Kafka's DescribeQuorum omits the directory ID of a statically configured voter", "Stele knows the ID and reports it", always,
		func(f Finding) bool {
			return f.Key == 55 && f.ends("ReplicaDirectoryID") && strings.Trim(f.Kafka, "0") == ""
		}},
	{"member-of-unknown-group", "A running member sends a heartbeat for a consumer, share or streams group that does not exist: Kafka returns GROUP_ID_NOT_FOUND", "Stele returns UNKNOWN_MEMBER_ID, so that the member joins again after a failover or a restore instead of stopping", rare,
		func(f Finding) bool {
			isHeartbeat := f.Key == 68 || f.Key == 76 || f.Key == 88
			return isHeartbeat && f.at("ErrorCode") && f.Kafka == "69" && f.Stele == "25"
		}},
	{"heartbeat-sooner", "A member of a share or streams group waits for its first partitions or for internal topics: Stele returns a shorter heartbeat interval", "The member gets its assignment as soon as there is one", rare,
		func(f Finding) bool {
			return (f.Key == 76 || f.Key == 88) && f.at("HeartbeatIntervalMillis") && f.steleInt("HeartbeatIntervalMillis") > 0 && f.steleInt("HeartbeatIntervalMillis") <= 1000
		}},
	{"assignment-repeated", "A share group member sends its previous epoch: Stele returns the assignment again", "The member has missed a response, which may have had a new assignment", always,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.ShareGroupHeartbeatRequest)
			return ok && f.at("Assignment") && f.Kafka == null && req.MemberEpoch > 0 && int64(req.MemberEpoch) < f.steleInt("MemberEpoch")
		}},
	{"acknowledgements-overlap", "An acknowledgement batch starts at the last offset of the previous one: Kafka returns INVALID_RECORD_STATE", "Stele returns INVALID_REQUEST, as both do for any larger overlap", always,
		func(f Finding) bool {
			return (f.Key == 78 || f.Key == 79) && f.ends("ErrorCode", "AcknowledgeErrorCode") && f.Stele == "42" &&
				strings.Contains(f.steleText("ErrorMessage")+f.steleText("AcknowledgeErrorMessage"), "not overlap") && f.Kafka == "121"
		}},
	{"acknowledgement-order", "An invalid acknowledgement also names an unknown topic ID: Kafka returns UNKNOWN_TOPIC_ID", "Stele checks the form first, and returns INVALID_REQUEST", rare,
		func(f Finding) bool {
			return (f.Key == 78 || f.Key == 79) && f.ends("ErrorCode", "AcknowledgeErrorCode") && f.Kafka == "100" && f.Stele == "42"
		}},
	{"batch-size", "ShareFetch with a batch size below 1: Kafka returns an empty range, and then one for each batch", "Stele does not split the acquired records", rare,
		func(f Finding) bool {
			req, ok := f.Request.(*kmsg.ShareFetchRequest)
			return ok && req.BatchSize <= 0 && strings.Contains(f.Path, "AcquiredRecords")
		}},
	{"state-without-group", "A request to the share coordinator has an empty group ID: Kafka returns an empty response", "Stele returns INVALID_REQUEST for each partition", rare,
		func(f Finding) bool {
			return f.Key >= 83 && f.Key <= 87 && f.at("Topics[]") && f.Kafka == absent && textOf(reflect.ValueOf(f.Request).Elem().Interface(), "GroupID") == ""
		}},
	{"unknown-share-partition", "DescribeShareGroupOffsets of a partition that does not exist: Kafka does not respond within seconds", "Stele reports at once that the partition has no offset", rare,
		func(f Finding) bool { return f.Key == 90 && f.Odd && f.at("(fate)") && f.Kafka == "silent" }},
	{"unknown-complete-count", "After WriteShareGroupState v0, which has no count of completed records, Kafka's summary has a count of 0", "Stele reports -1 for unknown, so that no wrong lag is computed", always,
		func(f Finding) bool {
			return f.Key == 87 && f.ends("DeliveryCompleteCount") && f.Kafka == "0" && f.Stele == "-1"
		}},
	{"unread-share-partition", "DescribeShareGroupOffsets of a partition that no leader has read since its offset was set: Kafka returns leader epoch 0", "Stele returns -1, because the epoch is unknown", always,
		func(f Finding) bool { return f.Key == 90 && f.ends("LeaderEpoch") && f.Kafka == "0" && f.Stele == "-1" }},
	{"empty-share-group", "DescribeShareGroupOffsets with an empty group ID: Kafka returns no offsets or UNKNOWN_SERVER_ERROR", "Stele returns INVALID_GROUP_ID, as both do in the other share group APIs", always,
		func(f Finding) bool {
			return f.Key == 90 && f.at("Groups[].ErrorCode") && f.Stele == "24" && f.steleText("GroupID") == ""
		}},
	{"changelog-partitions", "StreamsGroupDescribe of a group that has just been created: Kafka reports 0 partitions for a changelog topic", "Stele reports the number of partitions that the topology needs", always,
		func(f Finding) bool {
			return f.Key == 89 && f.ends("StateChangelogTopics[].NumPartitions") && f.Kafka == "0"
		}},
	{"invalid-metrics", "PushTelemetry with metrics that cannot be decompressed or are not OTLP: Kafka passes them to its plug-in", "Stele adds the client's identity to the metrics, so it returns INVALID_RECORD", rare,
		func(f Finding) bool {
			return f.Key == 72 && (f.Odd || f.Malformed) && f.at("ErrorCode") && f.Kafka == "0" && f.Stele == "87"
		}},
}

// Values of Difference.Rare.
const (
	always = false
	rare   = true
)

const (
	produce = 0
	fetch   = 1

	null   = "null"
	absent = "(absent)"
)

// NodeKeys lists the API keys that are compared. It excludes the transaction coordinator, security and KIP-848 APIs.
var NodeKeys = slices.Concat(FirstKeys, LastKeys)

// LastKeys lists the APIs of client telemetry, share groups and streams groups.
var LastKeys = []int16{71, 72, 76, 77, 78, 79, 83, 84, 85, 86, 87, 88, 89, 90, 91, 92, 93}

// FirstKeys lists the other APIs that are compared.
var FirstKeys = []int16{0, 1, 2, 3, 8, 9, 10, 11, 12, 13, 14, 15, 16, 18, 19, 20, 21, 22, 23, 27, 32, 33, 35, 37, 42, 44, 47, 48, 49, 55, 57, 60, 61, 74, 75}

var ownSettings = []string{"listeners", "advertised.listeners", "log.dirs", "log.dir", "controller.quorum.voters", "controller.quorum.bootstrap.servers", "node.id", "broker.id"}

var ownDefaults = []string{"offsets.topic.replication.factor", "transaction.state.log.replication.factor", "transaction.state.log.min.isr", "share.coordinator.state.topic.replication.factor", "share.coordinator.state.topic.min.isr",
	"listeners", "log.dirs", "log.dir", "node.id", "broker.id", "process.roles", "controller.listener.names", "advertised.listeners", "controller.quorum.voters"}

var validTopic = regexp.MustCompile(`^[A-Za-z0-9._-]{1,249}$`)

var damaged = regexp.MustCompile(` \[[^\]]*\]$`)

// bare returns the path without the suffix that names the request's corruption.
func (f Finding) bare() string { return damaged.ReplaceAllString(f.Path, "") }

func (f Finding) at(paths ...string) bool { return slices.Contains(paths, f.bare()) }

func (f Finding) ends(names ...string) bool {
	path := f.bare()
	return slices.ContainsFunc(names, func(name string) bool { return path == name || strings.HasSuffix(path, "."+name) })
}

func field(element any, name string) reflect.Value {
	if element == nil {
		return reflect.Value{}
	}
	v := reflect.ValueOf(element).FieldByName(name)
	for v.IsValid() && v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	return v
}

const noNumber = -1 << 40

func number(element any, name string) int64 {
	if v := field(element, name); v.IsValid() && v.CanInt() {
		return v.Int()
	}
	return noNumber
}

func textOf(element any, name string) string {
	if v := field(element, name); v.IsValid() && v.Kind() == reflect.String {
		return v.String()
	}
	return ""
}

func (f Finding) kafkaInt(name string) int64   { return number(f.KafkaElement, name) }
func (f Finding) steleInt(name string) int64   { return number(f.SteleElement, name) }
func (f Finding) kafkaText(name string) string { return textOf(f.KafkaElement, name) }
func (f Finding) steleText(name string) string { return textOf(f.SteleElement, name) }

// eitherText returns a string field from whichever server's element has it.
func (f Finding) eitherText(name string) string { return cmp.Or(f.kafkaText(name), f.steleText(name)) }

// steleTop reports whether only Stele returned the given top-level error.
func (f Finding) steleTop(code int64) bool {
	return number(f.KafkaResponse, "ErrorCode") == 0 && number(f.SteleResponse, "ErrorCode") == code
}

// brokerResource reports whether the request describes a broker.
func (f Finding) brokerResource() bool {
	req, ok := f.Request.(*kmsg.DescribeConfigsRequest)
	return ok && len(req.Resources) > 0 && req.Resources[0].ResourceType == kmsg.ConfigResourceTypeBroker
}

// sameTypeTwice reports whether a quota entity repeats an entity type.
func sameTypeTwice(e kmsg.AlterClientQuotasRequestEntry) bool {
	seen := map[string]bool{}
	for _, part := range e.Entity {
		if seen[part.Type] {
			return true
		}
		seen[part.Type] = true
	}
	return false
}

// oneBatch reports whether b is one complete v2 batch, judging by its length and magic.
func oneBatch(b []byte) bool {
	return len(b) >= 61 && int64(binary.BigEndian.Uint32(b[8:]))+12 == int64(len(b)) && b[16] == 2
}

func negativeLimit(req *kmsg.FetchRequest) bool {
	if req.MaxBytes < 0 {
		return true
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			if p.PartitionMaxBytes < 0 {
				return true
			}
		}
	}
	return false
}

// namesTwice reports whether any collection in a request has a duplicate name.
func namesTwice(req kmsg.Request) bool {
	if slices.Contains(LastKeys, req.Key()) {
		return repeats(reflect.ValueOf(req).Elem())
	}
	byID := (req.Key() == produce || req.Key() == fetch) && req.GetVersion() >= 13 // these versions omit names
	return twice(reflect.ValueOf(req).Elem(), byID)
}

func twice(v reflect.Value, byID bool) bool {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() && v.Type().Field(i).Name != "UnknownTags" && twice(v.Field(i), byID) {
				return true
			}
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return false
		}
		seen := map[any]bool{}
		for i := range v.Len() {
			e := v.Index(i)
			var name any
			switch e.Kind() {
			case reflect.Struct:
				var key [4]any
				for k, field := range []string{"Topic", "Partition", "ResourceName", "Name"} {
					if byID && field == "Topic" {
						field = "TopicID"
					}
					if f := e.FieldByName(field); f.IsValid() {
						if f.Kind() == reflect.Pointer && !f.IsNil() {
							f = f.Elem()
						}
						if f.Kind() != reflect.Pointer {
							key[k] = f.Interface()
						} else if id := e.FieldByName("TopicID"); id.IsValid() {
							key[k] = id.Interface()
						}
					}
				}
				name = key
			case reflect.String, reflect.Int32, reflect.Int8:
				name = e.Interface()
			}
			if name != nil && seen[name] {
				return true
			}
			seen[name] = true
			if twice(e, byID) {
				return true
			}
		}
	}
	return false
}

// repeats reports whether a list in v has two entries with the same name. Acknowledgements are not names, and do not count.
func repeats(v reflect.Value) bool {
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.Name != "UnknownTags" && field.Name != "Metrics" && !strings.HasPrefix(field.Name, "Acknowledge") && repeats(value) {
				return true
			}
		}
	case reflect.Slice:
		for i, entry := range v.Seq2() {
			for k := range int(i.Int()) {
				if reflect.DeepEqual(identity(v.Index(k)), identity(entry)) {
					return true
				}
			}
			if repeats(entry) {
				return true
			}
		}
	}
	return false
}

// identity returns the name of a list entry, or the entry if it has none.
func identity(entry reflect.Value) any {
	for _, name := range []string{"Topic", "TopicID", "Partition", "GroupID", "SubtopologyID", "Key"} {
		if entry.Kind() == reflect.Struct && entry.FieldByName(name).IsValid() {
			return entry.FieldByName(name).Interface()
		}
	}
	return entry.Interface()
}

// nameAndID reports whether a request may refer to one topic by both name and ID.
func nameAndID(req *kmsg.DeleteTopicsRequest) bool {
	return slices.ContainsFunc(req.Topics, func(t kmsg.DeleteTopicsRequestTopic) bool { return t.TopicID != [16]byte{} }) &&
		slices.ContainsFunc(req.Topics, func(t kmsg.DeleteTopicsRequestTopic) bool { return t.Topic != nil })
}

// emptyTopic reports whether a request has a topic without partitions.
func emptyTopic(req kmsg.Request) bool {
	topics := field(reflect.ValueOf(req).Elem().Interface(), "Topics")
	if !topics.IsValid() || topics.Kind() != reflect.Slice || topics.Type().Elem().Kind() != reflect.Struct {
		return false
	}
	for i := range topics.Len() {
		if p := topics.Index(i).FieldByName("Partitions"); p.IsValid() && p.Kind() == reflect.Slice && p.Len() == 0 {
			return true
		}
	}
	return false
}
