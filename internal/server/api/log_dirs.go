package api

import (
	"encoding/json"
	"path/filepath"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

// describeLogDirs lists this broker's log directories and the requested replicas in them. A failed directory has an
// error code and no replicas.
//
// Versions: v3 top-level error; v4 volume size; v5 cordoned flag. From v2, Stele reports low disk space in a tagged
// field that other clients skip.
func (a *brokerAPI) describeLogDirs(
	r *network.Request, req *kmsg.DescribeLogDirsRequest,
) *kmsg.DescribeLogDirsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeLogDirsResponse)
	if !authorizeCluster(r, security.Describe) {
		resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		return resp
	}
	wanted := map[kafka.TopicPartition]bool{}
	for _, topic := range req.Topics {
		for _, p := range topic.Partitions {
			wanted[kafka.TopicPartition{Topic: topic.Topic, Partition: p}] = true
		}
	}
	for _, dir := range a.Replicas.DescribeLogDirs() {
		out := kmsg.NewDescribeLogDirsResponseDir()
		out.ErrorCode, out.Dir = errorCode(dir.Err), absolute(dir.Path)
		out.TotalBytes, out.UsableBytes = dir.Total, dir.Usable
		out.IsCordoned = dir.Cordoned
		if space := diskSpaceOf(dir); space != nil {
			if value, err := json.Marshal(space); err == nil {
				extension.TagDiskSpace.Set(&out.UnknownTags, value)
			}
		}
		for _, found := range dir.Replicas {
			if req.Topics == nil || wanted[kafka.TopicPartition{Topic: found.Topic, Partition: found.Partition}] {
				addReplica(&out, found)
			}
		}
		resp.Dirs = append(resp.Dirs, out)
	}
	return resp
}

// alterReplicaLogDirs starts moving replicas between this broker's log directories. DescribeLogDirs reports the lag of
// the future replicas.
func (a *brokerAPI) alterReplicaLogDirs(
	r *network.Request, req *kmsg.AlterReplicaLogDirsRequest,
) *kmsg.AlterReplicaLogDirsResponse {
	resp := req.ResponseKind().(*kmsg.AlterReplicaLogDirsResponse)
	allowed := authorizeCluster(r, security.Alter)
	at := map[string]int{}
	for _, dir := range req.Dirs {
		path := dir.Dir
		for _, known := range a.Replicas.LogDirs() {
			if SameDirectory(known, path) {
				path = known
			}
		}
		for _, topic := range dir.Topics {
			i, known := at[topic.Topic]
			if !known {
				i = len(resp.Topics)
				at[topic.Topic] = i
				out := kmsg.NewAlterReplicaLogDirsResponseTopic()
				out.Topic = topic.Topic
				resp.Topics = append(resp.Topics, out)
			}
			for _, partition := range topic.Partitions {
				p := kmsg.NewAlterReplicaLogDirsResponseTopicPartition()
				p.Partition = partition
				switch {
				case !allowed:
					p.ErrorCode = kerr.ClusterAuthorizationFailed.Code
				case !filepath.IsAbs(dir.Dir):
					p.ErrorCode = kerr.LogDirNotFound.Code
				default:
					p.ErrorCode = errorCode(a.Replicas.MoveReplica(topic.Topic, partition, path))
				}
				resp.Topics[i].Partitions = append(resp.Topics[i].Partitions, p)
			}
		}
	}
	recordClusterChanges(r, resp)
	return resp
}

// diskSpaceOf returns the disk space report of a directory, or nil if it is not filling up and has no discarded
// records.
func diskSpaceOf(dir replica.LogDirDescription) *extension.DiskSpace {
	r := dir.DiskSpace
	if r == nil || (r.Level == diskspace.Plenty && !r.HasTimeLeft && dir.Discarded == 0) {
		return nil
	}
	out := &extension.DiskSpace{
		Level: r.Level.String(), SoftLimit: r.Limits.Soft, Reserve: r.Limits.Reserve,
		BytesPerSec: int64(r.BytesPerSecond), ObservedSeconds: int64(r.Observed.Seconds()),
		OtherBytesPerSec: int64(dir.OtherGrowth), Discarded: dir.Discarded,
	}
	if r.HasTimeLeft {
		out.SecondsLeft = new(int64(r.TimeLeft.Seconds()))
	}
	for _, g := range dir.Growing {
		out.Growing = append(out.Growing, extension.TopicGrowth{Topic: g.Topic, BytesPerSec: int64(g.BytesPerSecond)})
	}
	return out
}

// absolute resolves a log.dirs entry against the working directory.
func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// SameDirectory reports whether two paths are equal once made absolute. It does not resolve symbolic links.
func SameDirectory(a, b string) bool { return absolute(a) == absolute(b) }

// addReplica appends a replica to its topic in dir. Replicas must be added in topic order.
func addReplica(dir *kmsg.DescribeLogDirsResponseDir, found replica.ReplicaDescription) {
	if n := len(dir.Topics); n == 0 || dir.Topics[n-1].Topic != found.Topic {
		topic := kmsg.NewDescribeLogDirsResponseDirTopic()
		topic.Topic = found.Topic
		dir.Topics = append(dir.Topics, topic)
	}
	p := kmsg.NewDescribeLogDirsResponseDirTopicPartition()
	p.Partition, p.Size, p.OffsetLag, p.IsFuture = found.Partition, found.Size, found.OffsetLag, found.IsFuture
	topic := &dir.Topics[len(dir.Topics)-1]
	topic.Partitions = append(topic.Partitions, p)
}
