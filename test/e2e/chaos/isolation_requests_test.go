//go:build chaos

package chaos

import (
	"bytes"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/record"
)

// fields sets the fields of a request by name, at any depth. An array gets one element, or is null for the value nil.
// The character # in a string is replaced by the number of the request.
type fields map[string]any

// hostileDefaults make a request valid, name the largest objects of the cluster, and wait as long as possible.
var hostileDefaults = fields{
	"Topic": "wide", "TopicNames": "missing", "SubscribedTopicNames": "wide", "Group": "offsets", "Groups": "offsets",
	"TransactionalID": "open", "TransactionalIDs": "open", "Generation": -1, "ReplicaID": -1, "BrokerID": 99,
	"TimeoutMillis": math.MaxInt32, "TransactionTimeoutMillis": 900_000, "ValidateOnly": true,
	"SessionTimeoutMillis": 1_800_000, "RebalanceTimeoutMillis": math.MaxInt32, "ProtocolType": "hostile",
	"ResourceType": 2, "ResourceName": "wide", "ResourcePatternType": 3, "Operation": 3, "PermissionType": 3,
}

var (
	longName     = "#" + strings.Repeat("n", 30_000)
	slowPattern  = strings.Repeat("(?:.*n){1000}", 15) + "x"
	largePattern = strings.Repeat("[a-z]{1000}", 2900) // short enough for a string of the protocol
	longPoll     = fields{
		"Version": 12, "MaxWaitMillis": math.MaxInt32, "MinBytes": math.MaxInt32, "PartitionMaxBytes": 1 << 20,
		"SessionEpoch": 0, "ForgottenTopics": nil,
	}
)

// hostileRequests has a row for every advertised API. Each request of a row is sent as it is, and with each of its
// arrays inflated.
var hostileRequests = map[kmsg.Key][]fields{
	kmsg.Produce: {
		{"Version": 9, "Acks": -1, "Records": batchOf(1, 100, 0)},
		{"Version": 9, "Acks": -1, "Records": batchOf(1000, 0, 24*time.Hour)}, // an error message for each record
	},
	kmsg.Fetch:                {{"Version": 12, "PartitionMaxBytes": 60_000, "SessionEpoch": 0}},
	kmsg.ListOffsets:          {{"Timestamp": 1}},
	kmsg.Metadata:             {{}, {"Topics": nil}},
	kmsg.OffsetForLeaderEpoch: {{}},
	kmsg.DeleteRecords:        {{}},
	kmsg.DescribeProducers:    {{}},
	kmsg.ApiVersions:          {{"ClientSoftwareName": longName, "ClientSoftwareVersion": "#"}},
	kmsg.SASLHandshake:        {{"Mechanism": longName}},
	kmsg.SASLAuthenticate:     {{"SASLAuthBytes": make([]byte, 800_000)}},
	kmsg.DescribeCluster:      {{}},
	kmsg.DescribeLogDirs:      {{}, {"Topics": nil}},
	kmsg.AlterReplicaLogDirs:  {{"Dir": "/missing"}},

	kmsg.FindCoordinator:        {{}},
	kmsg.OffsetCommit:           {{"Version": 8, "Group": "committer"}},
	kmsg.OffsetFetch:            {{"Version": 8}, {"Version": 8, "Topics": nil, "RequireStable": true}},
	kmsg.OffsetDelete:           {{"Partition": 1}},
	kmsg.JoinGroup:              {{"Group": "joining"}},
	kmsg.SyncGroup:              {{"Group": "classic"}},
	kmsg.Heartbeat:              {{"Group": "classic"}},
	kmsg.LeaveGroup:             {{"Group": "classic"}},
	kmsg.DescribeGroups:         {{"Groups": "classic"}},
	kmsg.ListGroups:             {{}, {"StatesFilter": nil, "TypesFilter": nil}},
	kmsg.DeleteGroups:           {{"Groups": "missing"}},
	kmsg.ConsumerGroupDescribe:  {{"Groups": "consumer"}},
	kmsg.ConsumerGroupHeartbeat: {joinConsumer("regex", fields{"SubscribedTopicRegex": slowPattern})},

	kmsg.ShareGroupHeartbeat: {{"GroupID": "share-#", "MemberID": "#"}, {"GroupID": "share", "MemberID": "#"}},
	kmsg.ShareGroupDescribe:  {{"GroupIDs": "share"}},
	kmsg.ShareFetch: {{
		"GroupID": "share", "MemberID": "#", "MaxWaitMillis": math.MaxInt32, "MaxRecords": math.MaxInt32,
		"AcknowledgementBatches": nil, "ForgottenTopicsData": nil,
	}},
	kmsg.ShareAcknowledge:           {{"GroupID": "share", "MemberID": "#", "ShareSessionEpoch": 1}},
	kmsg.InitializeShareGroupState:  {{"GroupID": "share-#"}},
	kmsg.ReadShareGroupState:        {{"GroupID": "share"}},
	kmsg.WriteShareGroupState:       {{"GroupID": "share"}},
	kmsg.DeleteShareGroupState:      {{"GroupID": "missing"}},
	kmsg.ReadShareGroupStateSummary: {{"GroupID": "share"}},
	kmsg.DescribeShareGroupOffsets:  {{"GroupID": "share"}, {"GroupID": "share", "Topics": nil}},
	kmsg.AlterShareGroupOffsets:     {{"GroupID": "reset-#"}},
	kmsg.DeleteShareGroupOffsets:    {{"GroupID": "reset-#"}},

	kmsg.StreamsGroupHeartbeat:                 {joinStreams("streams-#"), joinStreams("streams")},
	kmsg.StreamsGroupDescribe:                  {{"Groups": "streams"}},
	kmsg.StreamsGroupTopologyDescriptionUpdate: {{"Group": "streams"}},
	kmsg.GetTelemetrySubscriptions:             {{}},
	kmsg.PushTelemetry:                         {{}},

	kmsg.InitProducerID:       {{"TransactionalID": "init-#"}},
	kmsg.AddPartitionsToTxn:   {{"Version": 3}, {}},
	kmsg.AddOffsetsToTxn:      {{}},
	kmsg.EndTxn:               {{"ProducerEpoch": 9}},
	kmsg.TxnOffsetCommit:      {{"Version": 5}},
	kmsg.WriteTxnMarkers:      {{"ProducerID": 1 << 40, "Topic": "single"}},
	kmsg.DescribeTransactions: {{}},
	kmsg.ListTransactions: {
		{},
		{"StateFilters": nil, "ProducerIDFilters": nil, "TransactionalIDPattern": slowPattern},
		{"StateFilters": nil, "ProducerIDFilters": nil, "TransactionalIDPattern": largePattern},
	},

	kmsg.CreateTopics: {
		{"Topic": "new.topic", "NumPartitions": -1, "ReplicationFactor": -1, "Replicas": 1, "Configs": nil},
		newTopic(math.MaxInt32), newTopic(9_000),
	},
	kmsg.CreatePartitions: {
		{"Count": math.MaxInt32},
		{"Count": 10_000, "Assignment": nil, "ValidateOnly": false},
	},
	kmsg.DeleteTopics:               {{"Topic": "missing"}},
	kmsg.DescribeTopicPartitions:    {{"ResponsePartitionLimit": math.MaxInt32}},
	kmsg.ElectLeaders:               {{}},
	kmsg.AlterPartitionAssignments:  {{"Replicas": 99}},
	kmsg.ListPartitionReassignments: {{}},
	kmsg.DescribeConfigs:            {{"ConfigNames": nil, "IncludeSynonyms": true, "IncludeDocumentation": true}},
	kmsg.ListConfigResources:        {{"ResourceTypes": 2}},
	kmsg.AlterConfigs:               {{"Name": "retention.ms", "Value": "1"}},
	kmsg.IncrementalAlterConfigs:    {{"Name": "cleanup.policy", "Op": 2, "Value": numbers(100_000)}, {"Value": "1"}},
	kmsg.DescribeClientQuotas:       {{"EntityType": "user", "MatchType": 2}},
	kmsg.AlterClientQuotas:          {{"Type": "user", "Name": "u", "Key": "producer_byte_rate", "Value": 1}},

	kmsg.DescribeACLs:                 {{}},
	kmsg.CreateACLs:                   {{}},
	kmsg.DeleteACLs:                   {{}},
	kmsg.DescribeUserSCRAMCredentials: {{}, {"Users": nil}},
	kmsg.AlterUserSCRAMCredentials:    {{"Name": "u", "Mechanism": 1}},
	kmsg.CreateDelegationToken:        {{}},
	kmsg.RenewDelegationToken:         {{}},
	kmsg.ExpireDelegationToken:        {{}},
	kmsg.DescribeDelegationToken:      {{}},

	kmsg.DescribeQuorum:         {{"Topic": "__cluster_metadata"}},
	kmsg.UpdateFeatures:         {{"Feature": "missing", "UpgradeType": 1}},
	kmsg.UnregisterBroker:       {{}},
	kmsg.UnregisterController:   {{"ControllerID": 99}},
	kmsg.AddRaftVoter:           {{"VoterID": 99}},
	kmsg.RemoveRaftVoter:        {{"VoterID": 99}},
	kmsg.BrokerRegistration:     {{}},
	kmsg.BrokerHeartbeat:        {{}},
	kmsg.ControllerRegistration: {{"ControllerID": 99, "Listeners": nil, "Features": nil}},
	kmsg.AlterPartition:         {{}},
	kmsg.AllocateProducerIDs:    {{}},
	kmsg.AssignReplicasToDirs:   {{}},
	kmsg.FetchSnapshot:          {{"Topic": "__cluster_metadata"}},
	kmsg.Envelope:               {{"RequestData": make([]byte, 800_000)}},
}

// hostileCalls returns frames of up to about size bytes for every private call. No body is valid, so none changes the cluster.
func hostileCalls(size int) (frames [][]byte) {
	for _, spec := range call.All() {
		allowed := min(spec.MaxBytes, size)
		tooDeep := strings.Repeat("[", allowed)
		wrongTypes := "[" + strings.Repeat("0,", allowed/2-2) + "0]"
		bodies := []string{`{"topic":`, tooDeep, wrongTypes}
		if spec.MaxBytes < size {
			bodies = append(bodies, strings.Repeat(" ", spec.MaxBytes)+"null")
		}
		for _, body := range bodies {
			frames = append(frames, frameOf(spec.RawRequest(body)))
		}
	}
	return frames
}

func newTopic(partitions int) fields {
	return fields{
		"Topic": "new-#", "NumPartitions": partitions, "ReplicationFactor": 3, "ValidateOnly": false,
		"ReplicaAssignment": nil, "Configs": nil,
	}
}

func joinConsumer(group string, more fields) fields {
	more["Group"], more["MemberID"], more["Topics"] = group, "m", []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	return more
}

func joinStreams(group string) fields {
	none := []kmsg.TaskIDs{}
	subtopology := kmsg.StreamsGroupHeartbeatRequestTopologySubtopology{SourceTopics: []string{"wide"}}
	topology := &kmsg.StreamsGroupHeartbeatRequestTopology{}
	for i := range 10 {
		subtopology.SubtopologyID = strconv.Itoa(i)
		topology.Subtopologies = append(topology.Subtopologies, subtopology)
	}
	return fields{
		"Group": group, "MemberID": "#", "ProcessID": "#", "Topology": topology, "SubtopologyID": "0",
		"ActiveTasks": none, "StandbyTasks": none, "WarmupTasks": none,
	}
}

func numbers(n int) string {
	var list strings.Builder
	for i := range n {
		fmt.Fprint(&list, i, ",")
	}
	return list.String()
}

// batchOf returns a batch of count records of size bytes, dated ahead of now. Several records are compressed.
func batchOf(count, size int, ahead time.Duration) []byte {
	var options record.BuilderOptions
	if count > 1 {
		options.Codec = record.Zstd
	}
	b := record.NewBuilder(options)
	for range count {
		if err := b.Append(time.Now().Add(ahead).UnixMilli(), nil, make([]byte, size), nil); err != nil {
			panic(err)
		}
	}
	return bytes.Clone(b.Bytes())
}

// apply fills v, which is the field called name or one of its elements.
func (f fields) apply(v reflect.Value, name string, number int) {
	value, set := f[name]
	if !set {
		value, set = hostileDefaults[name]
	}
	if text, ok := value.(string); ok {
		value = strings.ReplaceAll(text, "#", strconv.Itoa(number))
	}
	switch kind := v.Kind(); {
	case set && value == nil, name == "UnknownTags":
	case set && reflect.TypeOf(value).ConvertibleTo(v.Type()):
		v.Set(reflect.ValueOf(value).Convert(v.Type()))
	case set && kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		f.apply(v.Elem(), name, number)
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		f.apply(v.Index(0), name, number)
	case kind == reflect.Struct:
		v.Addr().Interface().(interface{ Default() }).Default()
		for i := range v.NumField() {
			f.apply(v.Field(i), v.Type().Field(i).Name, number)
		}
	}
}

// inflations returns req's frame and, for each of its arrays, two frames of at most size bytes in which the array has
// up to count elements: copies of its first one, and distinct ones.
func inflations(req kmsg.Request, size, count int) [][]byte {
	plain := frameOf(req)
	frames := [][]byte{plain}
	var visit func(message reflect.Value)
	visit = func(message reflect.Value) {
		for i := 0; message.Kind() == reflect.Struct && i < message.NumField(); i++ {
			array := message.Field(i)
			if array.Kind() != reflect.Slice || array.Len() == 0 || array.Type().Elem().Kind() == reflect.Uint8 {
				continue
			}
			for _, distinct := range []bool{false, true} {
				repeat(array, 2, distinct)
				if each := len(frameOf(req)) - len(plain); each > 0 && size > len(plain)+each {
					repeat(array, min(count, 1+(size-len(plain))/each), distinct)
					frames = append(frames, frameOf(req))
				}
			}
			repeat(array, 1, false)
			visit(array.Index(0))
		}
	}
	visit(reflect.ValueOf(req).Elem())
	return frames
}

// repeat makes array n copies of its first element; with distinct, the others differ in their first name or number.
func repeat(array reflect.Value, n int, distinct bool) {
	copies := reflect.MakeSlice(array.Type(), n, n)
	for i := range n {
		copies.Index(i).Set(array.Index(0))
		if distinct && i > 0 {
			distinguish(copies.Index(i), i)
		}
	}
	array.Set(copies)
}

func distinguish(v reflect.Value, i int) bool {
	switch {
	case v.Kind() == reflect.String:
		v.SetString(fmt.Sprintf("%s%05d", v.String(), i))
	case v.Type() == reflect.TypeFor[*string]():
		v.Set(reflect.ValueOf(new(fmt.Sprintf("%05d", i))))
	case v.Kind() == reflect.Int32 || v.Kind() == reflect.Int64:
		v.SetInt(v.Int() + int64(i))
	default:
		for k := 0; v.Kind() == reflect.Struct && k < v.NumField(); k++ {
			if distinguish(v.Field(k), i) {
				return true
			}
		}
		return false
	}
	return true
}

// firstErrorCode returns the first error code other than 0 at any depth of a response.
func firstErrorCode(v reflect.Value) (code int16) {
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Struct:
		if field := v.FieldByName("ErrorCode"); field.IsValid() {
			code = int16(field.Int())
		}
		for i := 0; code == 0 && i < v.NumField(); i++ {
			code = firstErrorCode(v.Field(i))
		}
	case reflect.Slice:
		for i := 0; code == 0 && i < v.Len() && v.Index(0).Kind() == reflect.Struct; i++ {
			code = firstErrorCode(v.Index(i))
		}
	}
	return code
}
