// Package schemalog gives the schema registry of every broker access to the topic _schemas. It knows nothing about schemas.
//
// A read returns everything that was committed before it began, because the leader first confirms that it still leads. An append
// names the position at which its caller has decided, and the leader rejects the append if the log has grown since. Two brokers
// therefore never both act on the same state. docs/design/schema-registry.md has an example.
//
// This file has the side of the registry, and leader.go that of the topic's leader. The package has no locks and no goroutines.
package schemalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// Options has the components of the broker. All are required.
type Options struct {
	ID       int32
	Config   *config.Broker
	Broker   *lifecycle.Broker
	Replicas *replica.Manager
	Groups   *coordinator.Runtime
	// AwaitsRestore reports whether the cluster is empty only because its backup has not been restored yet.
	AwaitsRestore func(*metadata.Image) bool
}

// Log is the topic _schemas as one broker sees it. It is safe for concurrent use.
//
// An error of Read or Append may pass by itself, unless it is a *call.Error with POLICY_VIOLATION. The message of that error says
// what an operator must do.
type Log struct {
	o     Options
	peers *lifecycle.Peers
}

// New returns a Log that has no connections yet. The caller must Close it.
func New(o Options) *Log {
	return &Log{o: o, peers: lifecycle.NewPeers(o.Broker, o.Config.InterBrokerListener(), "stele-schema-registry")}
}

// Close closes the connections to other brokers.
func (l *Log) Close() { l.peers.Close() }

func rejectf(format string, args ...any) error {
	return &call.Error{Code: kerr.PolicyViolation, Message: fmt.Sprintf(format, args...)}
}

var errAwaitsRestore = errors.New("the cluster is waiting to be restored from its backup")

// Read returns the records from a position on. If the topic does not exist, the page is the zero value.
func (l *Log) Read(ctx context.Context, from extension.SchemaLogPosition) (none extension.SchemaLogPage, err error) {
	image := l.o.Broker.Image()
	if _, exists := image.Topic(kafka.SchemasTopic); !exists {
		// Another broker may have just created the topic, and a client would be told that its new schema does not exist.
		if image, err = l.currentImage(ctx); err != nil {
			return none, err
		}
	}
	if l.o.AwaitsRestore(image) || image.RestoreSource(kafka.SchemasTopic).Active() {
		return none, errAwaitsRestore
	}
	partition, exists := image.Partition(kafka.SchemasTopic, 0)
	if !exists {
		return none, nil
	}
	return send(ctx, l, partition.Leader, call.ReadSchemaLog, from, l.ServeRead)
}

func (l *Log) currentImage(ctx context.Context) (*metadata.Image, error) {
	image, err := l.o.Broker.CurrentImage(ctx)
	// During a migration, the active controller can be Apache Kafka.
	if errors.Is(err, call.ErrNeedsStele) {
		return l.o.Broker.Image(), nil
	}
	return image, err
}

// Append commits records if the log still ends at the given position, and otherwise returns false. It also returns false after it
// has created the topic. After an error that may pass, the records may or may not get committed.
func (l *Log) Append(ctx context.Context, request extension.SchemaLogAppend) (appended bool, err error) {
	image := l.o.Broker.Image()
	if err := l.checkNoOtherRegistry(ctx, image); err != nil {
		return false, err
	}
	topic, exists := image.Topic(kafka.SchemasTopic)
	if !exists {
		return false, l.createTopic(ctx, image)
	}
	if err := l.checkWritable(image, topic); err != nil {
		return false, err
	}
	partition, _ := image.Partition(kafka.SchemasTopic, 0)
	return send(ctx, l, partition.Leader, call.AppendSchemaLog, request, l.ServeAppend)
}

// send makes a call to a broker. It calls serve instead if that is this broker: behind a port mapping, as in a container, a broker
// cannot reach its own advertised address.
func send[Req, Resp any](
	ctx context.Context, l *Log, broker int32, c call.Call[Req, Resp], request Req, serve func(context.Context, Req) (Resp, error),
) (none Resp, err error) {
	if broker < 0 {
		return none, errors.New("a partition that the registry needs has no leader")
	}
	if broker == l.o.ID {
		return serve(ctx, request)
	}
	resp, err := l.peers.Do(ctx, broker, c.Request(request), 0)
	if err != nil {
		return none, err
	}
	result, err := c.Result(resp)
	if errors.Is(err, call.ErrNeedsStele) || errors.Is(err, kerr.UnsupportedVersion) {
		return none, rejectf("broker %d runs Apache Kafka or an older Stele; the schema registry needs this release on all brokers", broker)
	}
	return result, err
}

// otherRegistriesGroup is the group in which the instances of Confluent's registry and of Karapace choose the one that writes.
const otherRegistriesGroup = "schema-registry"

// checkNoOtherRegistry fails while another registry is running. That one appends without a condition, so both could issue the
// same ID.
func (l *Log) checkNoOtherRegistry(ctx context.Context, image *metadata.Image) error {
	index, hasGroups := l.o.Groups.PartitionFor(otherRegistriesGroup)
	partition, exists := image.Partition(kafka.GroupTopic, index)
	if !hasGroups || !exists {
		return nil
	}
	members, err := send(ctx, l, partition.Leader, call.OtherRegistries, call.None{}, l.CountOtherRegistries)
	if err == nil && members > 0 {
		return rejectf("another schema registry uses the topic %s, because the group %s has members; stop that registry, or send "+
			"changes to it", kafka.SchemasTopic, otherRegistriesGroup)
	}
	return err
}

func (l *Log) checkWritable(image *metadata.Image, topic *metadata.Topic) error {
	resource := metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic.Name}
	policy := lifecycle.Layers(image, l.o.Config, l.o.ID).Topic(image.Config(resource)).List(config.TopicCleanupPolicy)
	isOnlyCompacted := len(policy) == 1 && policy[0] == "compact"
	switch {
	case image.MirroredTopic(topic.ID).ReadOnly():
		return rejectf("the topic %s is a mirror here; change schemas in the source cluster", topic.Name)
	case topic.NumPartitions() != 1:
		return rejectf("the topic %s has %d partitions, and a schema registry needs exactly one", topic.Name, topic.NumPartitions())
	case !isOnlyCompacted:
		return rejectf("retention would delete schemas; run `stele config set --topic %s cleanup.policy=compact`", topic.Name)
	}
	return nil
}

// checkCreatable fails if the topic is absent only for the time being. A new topic would keep the real one from arriving.
func checkCreatable(image *metadata.Image) error {
	if image.ClosedToApplications() {
		return rejectf("a switchover has sent the applications to another cluster; change schemas there")
	}
	for _, link := range image.MirrorLinks().All() {
		topics, err := metadata.MirrorPattern(link.Topics)
		if err == nil && link.State != extension.MirrorPromoted && topics.MatchString(kafka.SchemasTopic) {
			return rejectf("the link %s mirrors the topic %s as soon as its source has one; change schemas in the source "+
				"cluster, or leave that name out with --topics", link.Name, kafka.SchemasTopic)
		}
	}
	for _, deleted := range image.DeletedTopics().All() {
		if deleted.Name == kafka.SchemasTopic && !deleted.Purged {
			return rejectf("the topic %s was deleted; bring it back with `stele topic undelete %[1]s`", deleted.Name)
		}
	}
	return nil
}

func (l *Log) createTopic(ctx context.Context, image *metadata.Image) error {
	if err := checkCreatable(image); err != nil {
		return err
	}
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions = kafka.SchemasTopic, 1
	topic.ReplicationFactor = int16(lifecycle.InternalReplicationFactor(image, l.o.Config, kafka.GroupTopic))
	// The cluster's defaults could lose an ID that a client already uses, or reject a large schema.
	for _, setting := range [][2]string{
		{"cleanup.policy", "compact"}, {"flush.messages", "1"}, {"unclean.leader.election.enable", "false"},
		{"deletion.protection.enable", "true"}, {"max.message.bytes", "1048588"},
	} {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: setting[0], Value: &setting[1]})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis, req.Topics = int32(commitTimeout.Milliseconds()), []kmsg.CreateTopicsRequestTopic{topic}
	resp, err := l.o.Broker.CreateInternalTopic(ctx, req)
	if err != nil {
		return err
	}
	for _, result := range resp.Topics {
		if err := kerr.ErrorForCode(result.ErrorCode); err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
			return fmt.Errorf("create the topic %s with %d replicas: %w", topic.Topic, topic.ReplicationFactor, err)
		}
	}
	return nil
}

// Losses counts the events in which the cluster may have lost the whole topic: restores, mirroring and deletions. A topic that
// was created after the last restore point leaves no other trace.
func (l *Log) Losses() (losses int64) {
	image := l.o.Broker.Image()
	// Even without a forced promotion, a link may have copied records with IDs, and not the topic that explains them.
	if image.MirroredTopics().Len() > 0 {
		losses = 1
	}
	for _, deleted := range image.DeletedTopics().All() {
		if deleted.Name == kafka.SchemasTopic {
			losses++
		}
	}
	return losses + max(0, image.ClusterState().Incarnation)
}
