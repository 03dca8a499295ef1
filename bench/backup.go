//go:build linux

package main

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/bench/replay"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/s3"
	"github.com/stelelog/stele/test/harness/s3server"
)

const sectionBackup = "Backup: broker, clients and S3 server (versitygw) share all cores"

var backupRows = []row{
	{name: "backup: latency at 20 MB/s", section: sectionBackup, measure: (*bench).backupLatency},
	{name: "backup: restore of 8 partitions from S3", section: sectionBackup, measure: (*bench).backupRestore},
	{name: "backup: steady load of 8 partitions and 8 groups", section: sectionBackup, measure: (*bench).steadyBackup},
	{name: "backup: restore point with 10,000 partitions", section: sectionBackup, measure: (*bench).pointWithManyPartitions},
	{name: "backup: restore point with a hung broker", section: sectionBackup, measure: (*bench).pointWithHungBroker},
}

// backupLatency compares the end-to-end latency of a topic that is backed up with that of one that has opted out. The
// interval is half of a measurement. That uploads as many bytes per second as one of five minutes, in more requests.
func (b *bench) backupLatency(_ []server, _ *row) ([]figure, error) {
	var samples []sample
	err := b.onS3(func(s *stele, _ *s3server.Server) error {
		for round := range b.rounds {
			values := map[string]float64{}
			for _, backedUp := range []string{"false", "true"} {
				topic := fmt.Sprint("latency-", backedUp, round)
				err := b.createTopicWith(s, topic, 1, map[string]string{"remote.log.backup.enable": backedUp})
				if err != nil {
					return err
				}
				job := load{partitions: 1, record: 10_000, conns: 1, acks: -1, rate: 2000}.job(replay.Latency, s, topic)
				job.Seconds = 2 * b.seconds
				result, err := replayOn(job, -1)
				if err = cmp.Or(err, b.deleteTopic(s, topic)); err != nil {
					return err
				}
				values[backedUp] = result.P99
			}
			values["ratio"] = values["true"] / values["false"]
			samples = append(samples, sample{"stele": values})
		}
		return nil
	}, fmt.Sprint("remote.log.backup.interval.ms=", max(1000, int64(1000*b.seconds))))
	return []figure{
		makeFigure("false", "p99 without backup, ms", samples), makeFigure("true", "p99 with backup, ms", samples),
		makeFigure("ratio", "p99 with / without", samples).steleAtMost(1.2),
	}, err
}

// backupRestore times `stele backup restore --as`, which includes writing and syncing the records.
func (b *bench) backupRestore(_ []server, r *row) ([]figure, error) {
	var samples []sample
	err := b.onS3(func(s *stele, store *s3server.Server) error {
		client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
		if err != nil {
			return err
		}
		defer client.Close()
		bucket, err := b.fillBackup(s, client, store)
		if err != nil {
			return err
		}
		copies := 0
		samples, err = b.inTurn([]server{s}, r, func(s server, _ int) (map[string]float64, error) {
			copies++
			name := fmt.Sprint("copy-", copies)
			bare, err := b.bareDownload(store.Direct, "")
			if err != nil {
				return nil, err
			}
			rate, err := b.restoreCopy(client, bucket, name)
			return map[string]float64{"rate": rate, "bare": rate / bare}, cmp.Or(err, b.deleteTopic(s, name))
		})
		return err
	}, "remote.log.backup.interval.ms=1000")
	return []figure{
		makeFigure("rate", "MB/s", samples),
		makeFigure("bare", "fraction of a plain parallel download", samples).steleAtLeast(0.7),
	}, err
}

// fillBackup writes the topic source, waits for its backup, and stops further uploads.
func (b *bench) fillBackup(s server, client *kgo.Client, store *s3server.Server) (bucket tier.Bucket, err error) {
	if err := b.createTopicWith(s, "source", 8, nil); err != nil {
		return bucket, err
	}
	job := load{partitions: 8, record: 1 << 10, batch: 256 << 10, conns: 1, acks: -1}.job(replay.Produce, s, "source")
	job.Seconds, job.Bytes = 600, b.bytes/2
	if _, err := replayOn(job, -1); err != nil {
		return bucket, err
	}
	err = b.until("the backup", func() (bool, error) {
		status, err := backup.DescribeTier(b.ctx, client)
		bucket.ClusterID = status.ClusterID
		complete := len(status.Partitions) > 0
		for _, p := range status.Partitions {
			complete = complete && p.RemoteEnd == p.HighWatermark
		}
		return complete, err
	})
	if err != nil {
		return bucket, err
	}
	// The upload of a copy would compete with the next measurement.
	err = topics.SetResourceConfig(b.ctx, client, metadata.ResourceBroker, "",
		map[string]string{"remote.log.manager.copy.max.bytes.per.second": "1"})
	if err != nil {
		return bucket, err
	}
	bucket.Store, err = s3.New(s3.Options{
		Bucket: s3server.Bucket, Prefix: "bench", Endpoint: store.Direct, Region: s3server.Region,
	})
	return bucket, err
}

// restoreCopy restores the topic source under another name, and returns the rate in MB/s.
func (b *bench) restoreCopy(client *kgo.Client, bucket tier.Bucket, name string) (float64, error) {
	began := time.Now()
	o := restore.Options{Topics: []string{"source"}, As: name, Progress: func(string, int, int) {}}
	plan, err := restore.Plan(b.ctx, client, bucket, o)
	if err != nil {
		return 0, err
	}
	err = errors.Join(plan.Run(b.ctx), errors.Join(plan.Damaged()...))
	bytes := int64(0)
	for _, p := range plan.Topics[0].Partitions {
		bytes += p.Bytes
	}
	return float64(bytes) / mega / time.Since(began).Seconds(), err
}
