package brokers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// LogDir is one log directory of one broker. Bytes are -1 when they are not known.
type LogDir struct {
	Broker int32  `json:"broker"`
	Dir    string `json:"dir"`
	State  string `json:"state"`
	Total  int64  `json:"totalBytes"`
	Usable int64  `json:"usableBytes"`
	Size   int64  `json:"sizeBytes"`
	// DiskSpace is set if the volume is filling or nearly full, or has discarded records.
	DiskSpace *extension.DiskSpace `json:"diskSpace,omitempty"`
	Replicas  []Replica            `json:"replicas"`
}

// Discarded returns the bytes of discarded records, which the broker deletes if the volume runs short of space. They
// are part of neither Size nor Usable.
func (d LogDir) Discarded() int64 {
	if d.DiskSpace == nil {
		return 0
	}
	return d.DiskSpace.Discarded
}

// DescribeDiscarded returns a clause about the discarded records in the directories, or "" if they have none.
func DescribeDiscarded(dirs ...LogDir) string {
	var bytes int64
	for _, dir := range dirs {
		bytes += dir.Discarded()
	}
	if bytes == 0 {
		return ""
	}
	return fmt.Sprintf("%s of discarded records, such as those of deleted topics, are freed when a disk runs short; "+
		"`stele discarded list` shows them", humanize.Bytes(bytes))
}

// foreignForecast is how long the writes of other processes must have been observed before they are extrapolated.
const foreignForecast = 5 * time.Minute

// IsExpectedToFill reports whether the broker forecasts that the volume will fill up, and the forecast is worth an
// operator's attention. It is false for a volume that is already below its soft limit.
func (d LogDir) IsExpectedToFill() bool {
	space := d.DiskSpace
	if space == nil || space.Level != "filling" {
		return false
	}
	// A download or a build on a shared volume writes fast and ends soon. Extrapolating it would raise a false alarm.
	isCausedByLogs := 2*space.OtherBytesPerSec < space.BytesPerSec
	hasLasted := space.ObservedSeconds >= int64(foreignForecast.Seconds())
	return isCausedByLogs || hasLasted
}

// Replica is a partition's log in one directory.
type Replica struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Size      int64  `json:"sizeBytes"`
}

// VolumesOfEach returns the brokers' log directories without replicas, or none if the caller is not authorized.
// It queries the brokers concurrently, and returns one error for each broker that fails.
func VolumesOfEach(ctx context.Context, client *kgo.Client, brokers []admin.Broker) ([]LogDir, []error) {
	found, failure := make([][]LogDir, len(brokers)), make([]error, len(brokers))
	var requested sync.WaitGroup
	for i, b := range brokers {
		if b.Fenced {
			continue
		}
		requested.Go(func() {
			noReplicas := []kmsg.DescribeLogDirsRequestTopic{}
			dirs, err := requestLogDirs(ctx, client.Broker(int(b.Broker)), b.Broker, noReplicas)
			if err == nil {
				found[i] = dirs
			} else if !errors.Is(err, kerr.ClusterAuthorizationFailed) {
				failure[i] = admin.WrapError(fmt.Sprintf("show the log directories of broker %d", b.Broker), err)
			}
		})
	}
	requested.Wait()
	return append([]LogDir{}, slices.Concat(found...)...), slices.DeleteFunc(failure,
		func(err error) bool { return err == nil })
}

// DescribeLogDirs returns the log directories of all brokers with their replicas. missing is set if some brokers are
// unavailable, err if all are.
func DescribeLogDirs(ctx context.Context, client *kgo.Client) (views []LogDir, missing, err error) {
	fenced := admin.CheckNoneFenced(ctx, client)
	var errs []error
	views = []LogDir{}
	for _, shard := range client.RequestSharded(ctx, kmsg.NewPtrDescribeLogDirsRequest()) {
		err := shard.Err
		resp, ok := shard.Resp.(*kmsg.DescribeLogDirsResponse)
		if err == nil && ok {
			err = kerr.ErrorForCode(resp.ErrorCode)
		}
		if err != nil {
			errs = append(errs, admin.WrapError(fmt.Sprintf("show the log directories of broker %d", shard.Meta.NodeID), err))
			continue
		}
		for _, dir := range resp.Dirs {
			views = append(views, NewLogDir(shard.Meta.NodeID, &dir))
		}
	}
	if len(views) == 0 && len(errs) > 0 {
		return nil, nil, errs[0]
	}
	slices.SortStableFunc(views, func(a, b LogDir) int { return int(a.Broker) - int(b.Broker) })
	return views, errors.Join(fenced, errors.Join(errs...)), nil
}

// NewLogDir describes a directory in the DescribeLogDirs response of a broker.
func NewLogDir(broker int32, dir *kmsg.DescribeLogDirsResponseDir) LogDir {
	view := LogDir{
		Broker: broker, Dir: dir.Dir, State: "online", Total: dir.TotalBytes, Usable: dir.UsableBytes,
		Replicas: []Replica{},
	}
	switch err := kerr.ErrorForCode(dir.ErrorCode); {
	case err == kerr.KafkaStorageError:
		view.State = "offline"
	case err != nil:
		view.State = err.Error()
	case dir.IsCordoned:
		view.State = "cordoned"
	}
	var space extension.DiskSpace
	if json.Unmarshal(extension.TagDiskSpace.Get(&dir.UnknownTags), &space) == nil {
		view.DiskSpace = &space
	}
	for _, topic := range dir.Topics {
		for _, p := range topic.Partitions {
			view.Size += p.Size
			view.Replicas = append(view.Replicas, Replica{topic.Topic, p.Partition, p.Size})
		}
	}
	return view
}

// requestLogDirs returns a broker's log directories with the replicas of topics: all for nil, and none for an empty list.
func requestLogDirs(
	ctx context.Context, to kmsg.Requestor, broker int32, topics []kmsg.DescribeLogDirsRequestTopic,
) (dirs []LogDir, err error) {
	req := &kmsg.DescribeLogDirsRequest{Topics: topics}
	resp, err := req.RequestWith(ctx, to)
	if err != nil {
		return nil, err
	}
	for i := range resp.Dirs {
		dirs = append(dirs, NewLogDir(broker, &resp.Dirs[i]))
	}
	return dirs, kerr.ErrorForCode(resp.ErrorCode)
}

// LeaderSizes returns the bytes of each partition on its leader's disk. It is empty without DESCRIBE on the cluster.
func LeaderSizes(ctx context.Context, client *kgo.Client, partitions []admin.PartitionState) admin.PartitionNumbers {
	sizes, _ := admin.QueryEachLeader(ctx, "describe log directories", partitions,
		func(ctx context.Context, leader int32, topics map[string][]int32) (admin.PartitionNumbers, error) {
			var wanted []kmsg.DescribeLogDirsRequestTopic
			for topic, ids := range topics {
				wanted = append(wanted, kmsg.DescribeLogDirsRequestTopic{Topic: topic, Partitions: ids})
			}
			dirs, err := requestLogDirs(ctx, admin.Reconnecting(client.Broker(int(leader))), leader, wanted)
			if err != nil {
				return nil, err
			}
			found := admin.PartitionNumbers{}
			for _, dir := range dirs {
				for _, r := range dir.Replicas {
					at := kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}
					found[at] = max(found[at], r.Size) // a future replica is listed separately
				}
			}
			return found, nil
		})
	return sizes
}

// QueryLogDirs returns the log directories with their replicas, by broker. missing names the brokers that failed.
func QueryLogDirs(ctx context.Context, d *admin.Direct) (dirs map[int32][]LogDir, missing error) {
	return admin.FanOut(d, func(id int32, conn *kgo.Broker) ([]LogDir, error) { return requestLogDirs(ctx, conn, id, nil) })
}

// DescribeBrokerLogDirs is like DescribeLogDirs, but asks only one broker, within QueryTimeout.
func DescribeBrokerLogDirs(ctx context.Context, client *kgo.Client, broker int32) (dirs []LogDir, err error) {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	dirs, err = requestLogDirs(ctx, client.Broker(int(broker)), broker, nil)
	return dirs, admin.DescribeTimeout(admin.WrapError(fmt.Sprint("show the log directories of broker ", broker), err))
}
