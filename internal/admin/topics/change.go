package topics

// A request that changes a topic is repeated if its response is lost, by the client or by the broker that forwards it. The
// controller then rejects the repetition: the topic exists, is unknown, or has that many partitions already. So each
// operation here reads the state first, and takes such a rejection for a success if the state was different then.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
)

// Definition is what a new topic is to have. A number of -1 selects the broker's default.
type Definition struct {
	Partitions        int32
	ReplicationFactor int16
	Settings          map[string]*string
}

// Create creates topics, and waits briefly until every broker knows their leaders. It returns a result for each topic,
// which may have an error of its own. It fails as a whole only if the cluster does not respond.
func Create(
	ctx context.Context, client *kgo.Client, definition Definition, names ...string,
) (kadm.CreateTopicResponses, error) {
	// A request that named the new topics would show in `stele clients` as an error of this command.
	before, err := lookUp(ctx, client, nil)
	if err != nil {
		return nil, admin.WrapError("create topics", err)
	}
	results := kadm.CreateTopicResponses{}
	send := func(pending []string) error {
		responses, err := withTimeout(ctx, client).CreateTopics(ctx, definition.Partitions, definition.ReplicationFactor,
			definition.Settings, pending...)
		maps.Copy(results, responses)
		return err
	}
	if err := admin.RetryEach(ctx, client, names, send, func(name string) error { return results[name].Err }); err != nil {
		return nil, admin.WrapError("create topics", err)
	}
	wanted := map[string]int{}
	var repeated []string
	for name, result := range results {
		_, existed := before[name]
		if result.Err == nil {
			wanted[name] = int(result.NumPartitions)
		} else if admin.IsTopicExists(result.Err) && !existed {
			wanted[name] = 1
			repeated = append(repeated, name)
		}
	}
	AwaitPartitions(ctx, client, wanted)
	for _, name := range repeated {
		// Someone else may have created the topic at the same moment, with other settings.
		if created, matches := definition.compare(ctx, client, name); matches {
			results[name] = created
		}
	}
	return results, nil
}

// controllerTimeoutMillis returns how long a broker may wait for the controller. That ends well before ctx, because the
// broker's response says that no controller is active, and the end of ctx does not.
func controllerTimeoutMillis(ctx context.Context) int32 {
	timeout := admin.RequestTimeout
	if deadline, isLimited := ctx.Deadline(); isLimited {
		timeout = min(timeout, max(time.Until(deadline)/2, time.Second))
	}
	return int32(timeout.Milliseconds())
}

func withTimeout(ctx context.Context, client *kgo.Client) *kadm.Client {
	adm := kadm.NewClient(client)
	adm.SetTimeoutMillis(controllerTimeoutMillis(ctx))
	return adm
}

// compare describes a topic, and reports whether it is what the definition asks for.
func (d Definition) compare(ctx context.Context, client *kgo.Client, name string) (_ kadm.CreateTopicResponse, matches bool) {
	state, stateErr := admin.DescribeTopicState(ctx, client, name)
	settings, settingsErr := DescribeConfigs(ctx, client, ConfigTarget{Topic: name})
	if stateErr != nil || settingsErr != nil {
		return kadm.CreateTopicResponse{}, false
	}
	actual := kadm.CreateTopicResponse{
		Topic: name, ID: state.ID, NumPartitions: int32(len(state.Partitions)),
		ReplicationFactor: int16(len(state.Partitions[0].Replicas)),
	}
	var changes []kadm.AlterConfig
	for key, value := range d.Settings {
		changes = append(changes, kadm.AlterConfig{Op: kadm.SetConfig, Name: key, Value: value})
	}
	hasPartitions := d.Partitions < 0 || d.Partitions == actual.NumPartitions
	hasReplicas := d.ReplicationFactor < 0 || d.ReplicationFactor == actual.ReplicationFactor
	isUnwanted := func(setting kadm.Config) bool {
		return setting.Source == kmsg.ConfigSourceDynamicTopicConfig && d.Settings[setting.Key] == nil
	}
	hasSettings := showsChanges(settings, changes) && !slices.ContainsFunc(settings, isUnwanted)
	return actual, hasPartitions && hasReplicas && hasSettings
}

// AddPartitions grows topics to a total number of partitions each, and waits briefly until every broker knows their
// leaders. It returns the error of the first topic that has failed; the others have grown nevertheless.
func AddPartitions(ctx context.Context, client *kgo.Client, total int, names ...string) error {
	before, err := lookUp(ctx, client, names)
	if err != nil {
		return admin.WrapError("add partitions", err)
	}
	results := kadm.CreatePartitionsResponses{}
	send := func(pending []string) error {
		responses, err := withTimeout(ctx, client).UpdatePartitions(ctx, total, pending...)
		maps.Copy(results, responses)
		return err
	}
	if err := admin.RetryEach(ctx, client, names, send, func(name string) error { return results[name].Err }); err != nil {
		return admin.WrapError("add partitions", err)
	}
	var first error
	for _, result := range results.Sorted() {
		hadFewer := before[result.Topic].ErrorCode == 0 && len(before[result.Topic].Partitions) < total
		mayBeRepeated := errors.Is(result.Err, kerr.InvalidPartitions) && hadFewer
		if result.Err == nil || mayBeRepeated {
			AwaitPartitions(ctx, client, map[string]int{result.Topic: total})
		}
		if mayBeRepeated {
			after, _ := admin.DescribeTopicState(ctx, client, result.Topic) // after a failure, the rejection stands
			if len(after.Partitions) == total {
				continue
			}
		}
		first = cmp.Or(first, admin.WrapError("alter topic "+result.Topic, result.Err, result.ErrMessage))
	}
	return first
}

// A Deletion is the result of Delete for one topic.
type Deletion struct {
	Topic string
	// Err is nil if the topic has been deleted. It matches admin.IsUnknownTopic if there was no such topic.
	Err error
	// Confirmed is set if a broker that has applied the deletion has said whether it can be undone. Apache Kafka never does.
	Confirmed bool
	// RestorableUntil is the end of the grace period in Unix ms. It is 0 if the topic cannot be undeleted, or unless Confirmed.
	RestorableUntil int64

	id kafka.UUID
}

// Delete deletes topics, and waits briefly until no broker lists them, so that they can be created again safely. It
// returns a result for each name, in their order. It fails as a whole only if the cluster does not respond.
func Delete(ctx context.Context, client *kgo.Client, names ...string) ([]Deletion, error) {
	before, err := lookUp(ctx, client, names)
	if err != nil {
		return nil, admin.WrapError("delete topics", err)
	}
	results := kadm.DeleteTopicResponses{}
	send := func(pending []string) error { return requestDeletions(ctx, client, pending, before, results) }
	if err := admin.RetryEach(ctx, client, names, send, func(name string) error { return results[name].Err }); err != nil {
		return nil, admin.WrapError("delete topics", err)
	}
	deletions := make([]Deletion, len(names))
	var deleted []*Deletion
	for i, name := range names {
		result, isAnswered := results[name]
		if !isAnswered {
			result.Err = errors.New("the response omits the topic")
		}
		deletions[i] = Deletion{Topic: name, Err: admin.WrapError("delete topic "+name, result.Err, result.ErrMessage)}
		if result.Err == nil {
			deletions[i].id = kafka.UUID(result.ID)
			deleted = append(deleted, &deletions[i])
		}
	}
	if len(deleted) > 0 {
		awaitDeletions(ctx, client, deleted)
	}
	return deletions, nil
}

// requestDeletions sends one DeleteTopics request, and stores its results by name. A topic whose ID is in before is deleted
// by that ID (KIP-516). A repeated deletion by name would delete a topic that an application has created since.
func requestDeletions(
	ctx context.Context, client *kgo.Client, names []string, before map[string]kmsg.MetadataResponseTopic,
	results kadm.DeleteTopicResponses,
) error {
	// Only the versions without IDs use TopicNames.
	req := &kmsg.DeleteTopicsRequest{TimeoutMillis: controllerTimeoutMillis(ctx), TopicNames: names}
	nameOf := map[kafka.UUID]string{}
	for _, name := range names {
		id := kafka.UUID(before[name].TopicID)
		if id == kafka.ZeroUUID || before[name].ErrorCode != 0 {
			req.Topics = append(req.Topics, kmsg.DeleteTopicsRequestTopic{Topic: &name})
			continue
		}
		nameOf[id] = name
		req.Topics = append(req.Topics, kmsg.DeleteTopicsRequestTopic{TopicID: id})
	}
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return err
	}
	for _, topic := range resp.Topics {
		name := cmp.Or(nameOf[topic.TopicID], admin.StringOrEmpty(topic.Topic))
		result := kadm.DeleteTopicResponse{Topic: name, ID: topic.TopicID, ErrMessage: admin.StringOrEmpty(topic.ErrorMessage)}
		// The ID is unknown if an earlier request has deleted the topic.
		if topic.ErrorCode != kerr.UnknownTopicID.Code {
			result.Err = kerr.ErrorForCode(topic.ErrorCode)
		}
		results[name] = result
	}
	return nil
}

// awaitDeletions waits until the brokers have applied the deletions, and asks each broker for the grace periods only
// then. A broker that lags knows of no grace period, which would read as "cannot be undeleted".
func awaitDeletions(ctx context.Context, client *kgo.Client, deleted []*Deletion) {
	ids := map[kafka.UUID]bool{}
	for _, d := range deleted {
		ids[d.id] = true
	}
	// The names do not tell, because a consumer may have created a topic again. Kafka before 2.8 has no IDs.
	isDeleted := func(topic kmsg.MetadataResponseTopic) bool {
		return topic.TopicID != kafka.ZeroUUID && ids[topic.TopicID]
	}
	var mu sync.Mutex
	admin.AwaitApplied(ctx, client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		metadata, err := admin.RequestMetadata(ctx, broker)
		if err != nil || slices.ContainsFunc(metadata.Topics, isDeleted) {
			return false, err
		}
		until, err := RestorableUntil(ctx, broker)
		if err != nil {
			return true, nil
		}
		mu.Lock()
		defer mu.Unlock()
		for _, d := range deleted {
			d.Confirmed = true
			end, isKept := until[d.id]
			// Each broker applies its own settings.
			if isKept && (d.RestorableUntil == 0 || end < d.RestorableUntil) {
				d.RestorableUntil = end
			}
		}
		return true, nil
	})
}

// lookUp returns the metadata of the named topics, or of all. That of an unknown or denied topic has an error code.
func lookUp(ctx context.Context, client *kgo.Client, names []string) (map[string]kmsg.MetadataResponseTopic, error) {
	metadata, err := admin.RetryQuery(ctx, client, func() (*kmsg.MetadataResponse, error) {
		return admin.RequestMetadata(ctx, admin.ViaBootstrap(client), names...)
	})
	if err != nil {
		return nil, err
	}
	byName := map[string]kmsg.MetadataResponseTopic{}
	for _, topic := range metadata.Topics {
		byName[admin.StringOrEmpty(topic.Topic)] = topic
	}
	return byName, nil
}

// AwaitPartitions waits briefly until every broker shows at least the wanted number of partitions of each topic, and
// serves the partitions that it leads. It does not wait for a topic that the client may not describe.
func AwaitPartitions(ctx context.Context, client *kgo.Client, wanted map[string]int) {
	if len(wanted) == 0 {
		return
	}
	names := slices.Collect(maps.Keys(wanted))
	admin.AwaitApplied(ctx, client, func(ctx context.Context, id int32, broker kmsg.Requestor) (bool, error) {
		metadata, err := admin.RequestMetadata(ctx, broker, names...)
		if err != nil {
			return false, err
		}
		led := map[string][]int32{}
		for _, topic := range metadata.Topics {
			name := admin.StringOrEmpty(topic.Topic)
			if topic.ErrorCode == kerr.TopicAuthorizationFailed.Code {
				continue
			}
			if topic.ErrorCode != 0 || len(topic.Partitions) < wanted[name] {
				return false, nil
			}
			for _, p := range topic.Partitions {
				if p.Leader == id {
					led[name] = append(led[name], p.Partition)
				}
			}
		}
		if len(led) == 0 {
			return true, nil
		}
		// A leader rejects ListOffsets until it has opened the log. A missing response is nil offsets.
		offsets, err := admin.ListOffsetsOn(ctx, broker, led, admin.AtHighWatermark, -1)
		if offsets == nil {
			return false, err
		}
		return err == nil, nil
	})
}
