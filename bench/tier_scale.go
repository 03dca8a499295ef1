//go:build linux

package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
	ids "github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/s3server"
)

// tierReplica measures a reassignment that adds a replica, for a tiered and an untiered partition of the same size.
func (b *bench) tierReplica(_ []server, _ *row) ([]figure, error) {
	values := map[string]float64{}
	err := b.onS3(func(leader *stele, _ *s3server.Server) error {
		follower := b.newStele(leader.settings)
		if err := follower.format(); err != nil {
			return err
		}
		follower.settings = append(follower.settings, "node.id=2", "process.roles=broker",
			"listeners=PLAINTEXT://"+follower.addr(), harness.Voters(leader.controllerAddr()))
		client, err := kgo.NewClient(kgo.SeedBrokers(leader.addr()))
		if err != nil {
			return err
		}
		defer client.Close()
		admin := kadm.NewClient(client)
		// Both topics are created while the leader is the only broker.
		for _, topic := range []string{"tiered", "untiered"} {
			if _, err := b.fillTiered(leader, topic, int64(b.replica*giga), topic == "tiered"); err != nil {
				return err
			}
		}
		if err := follower.exec(); err != nil {
			return err
		}
		defer follower.stop()
		if err := b.until("the second broker", func() (bool, error) {
			cluster, err := kmsg.NewPtrDescribeClusterRequest().RequestWith(b.ctx, client)
			return err == nil && len(cluster.Brokers) == 2, err
		}); err != nil {
			return err
		}
		for _, topic := range []string{"tiered", "untiered"} {
			began := time.Now()
			if _, err := admin.AlterPartitionAssignments(b.ctx,
				kadm.AlterPartitionAssignmentsReq{topic: {0: {1, 2}}}); err != nil {
				return err
			}
			if err := b.until("the new replica", func() (bool, error) {
				moving, err := admin.ListPartitionReassignments(b.ctx, kadm.TopicsSet{topic: {0: {}}})
				return len(moving) == 0, err
			}); err != nil {
				return err
			}
			values[topic] = time.Since(began).Seconds()
		}
		return nil
	}, "cluster.id=bench")
	values["size"], values["ratio"] = b.replica, values["tiered"]/values["untiered"]
	samples := []sample{{"stele": values}}
	return []figure{
		makeFigure("size", "partition, GB", samples), makeFigure("untiered", "untiered, s", samples),
		makeFigure("tiered", "tiered, s", samples), makeFigure("ratio", "tiered / untiered", samples).steleAtMost(0.1),
	}, err
}

// The synthetic remote logs have 14 pages each, and nearly the largest number of entries that a manifest holds.
const (
	syntheticPartitions = 1000
	syntheticSegments   = 1000
	syntheticPage       = 64
)

// tierStart restores synthetic remote logs, and then measures a restart. The memory is compared with that of the same
// partitions with one segment each.
func (b *bench) tierStart(_ []server, _ *row) ([]figure, error) {
	_, baseline, err := b.startWithSegments(1)
	if err != nil {
		return nil, err
	}
	took, rss, err := b.startWithSegments(syntheticSegments)
	samples := []sample{{"stele": {"start": ms(took), "memory": float64(rss-baseline) / mega}}}
	return []figure{
		makeFigure("start", "kill -9 to first acknowledged write, ms", samples).steleAtMost(2000),
		makeFigure("memory", "RSS for the segments, MB", samples).steleAtMost(100),
	}, err
}

func (b *bench) startWithSegments(segments int) (took time.Duration, rss int64, err error) {
	dir, err := os.MkdirTemp(b.scratch, "remote-")
	if err != nil {
		return 0, 0, err
	}
	defer os.RemoveAll(dir)
	if err := writeSynthetic(dir, segments); err != nil {
		return 0, 0, err
	}
	s := b.newStele(directoryStore(dir), []string{"cluster.id=bench"})
	stop, err := b.launch(s)
	if err != nil {
		return 0, 0, err
	}
	defer stop()
	command := exec.Command(b.stele, "backup", "restore", "--yes", "--all", "--accept-loss", "-b", s.addr())
	// Without a backup, the partitions end at different times, so the command exits with status 1.
	if out, err := command.CombinedOutput(); err != nil && !bytes.Contains(out, []byte("the restore has finished")) {
		return 0, 0, fmt.Errorf("restore: %w: %s", err, out)
	}
	if took, err = b.killAndStart(s); err != nil {
		return 0, 0, err
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
	if err != nil {
		return 0, 0, err
	}
	defer client.Close()
	if err := b.until("all manifests", func() (bool, error) {
		listed, _ := kadm.NewClient(client).ListLatestRemoteOffsets(b.ctx, "synthetic")
		loaded := 0
		listed.Each(func(o kadm.ListedOffset) {
			if o.Err == nil && o.Offset >= 0 {
				loaded++
			}
		})
		return loaded == syntheticPartitions, nil
	}); err != nil {
		return 0, 0, err
	}
	rss, err = probe.RSS(s.pid())
	return took, rss, err
}

// writeSynthetic writes the manifests and pages of a topic to a directory store, without segment objects. The last
// entry of each log has no object, so that a leader can continue it without reading one.
func writeSynthetic(dir string, segments int) (err error) {
	bucket, topic, now := tier.Bucket{ClusterID: "bench"}, ids.NewUUID(rand.Reader), time.Now().UnixMilli()
	write := func(key string, value any) {
		path := filepath.Join(dir, key)
		err = cmp.Or(err, os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, document.Encode(value), 0o644))
	}
	write(bucket.ClusterKey("topics/"+topic.String()), tier.TopicDefinition{
		ID: topic, Name: "synthetic", Partitions: syntheticPartitions, ReplicationFactor: 1,
		Configs: map[string]string{"remote.storage.enable": "true"},
	})
	span := func(first, count int64, suffix string) tier.Entry {
		return tier.Entry{
			Object: fmt.Sprintf("%020d-0-0123456789abcdef%s", first*1e6, suffix), Start: first * 1e6,
			End: (first + count) * 1e6, Size: count << 30, TrailerSize: 30_000, MaxTimestamp: now, Uploaded: now,
		}
	}
	for partition := range int32(syntheticPartitions) {
		id := ids.TopicIDPartition{TopicID: topic, Partition: partition}
		m := tier.Manifest{
			Sequence: 1, Epochs: []leaderepoch.Entry{{}}, MaxProducerID: -1, Collected: now,
			Producers: producer.FormatSnapshot(&producer.Table{}),
		}
		for i := range int64(segments) {
			m.Entries = append(m.Entries, span(i, 1, ".segment"))
			if len(m.Entries) > 2*syntheticPage {
				page := span(i-2*syntheticPage, syntheticPage, ".page")
				write(bucket.Key(id, page.Object), m.Entries[:syntheticPage])
				m.Pages, m.Entries = append(m.Pages, page), m.Entries[syntheticPage:]
			}
		}
		last := &m.Entries[len(m.Entries)-1]
		last.Object, last.Partial = "", true
		write(bucket.Key(id, "manifest"), m)
	}
	return err
}
