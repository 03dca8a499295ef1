//go:build linux

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/bench/replay"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/test/harness/s3server"
)

const sectionRestore = "Restore, with 30 ms added to each response of the S3 server: broker and server share all cores"

const (
	storeDelay = 30 * time.Millisecond
	// weekUploads is the number of uploads of a partition in a week, with one every five minutes.
	weekUploads = 7 * 24 * 12
	// A week's backup of weekPartitions takes too long to write, so only writtenPartitions are measured. Those are enough to
	// reach every limit on the concurrency of a restore, even if only half of them are restored.
	weekPartitions    = 200
	writtenPartitions = 32
)

var restoreRows = []row{
	{name: "backup: restore of 2 GB in 8 partitions", section: sectionRestore, measure: (*bench).restoreLarge},
	{name: "backup: restore of a week of quiet partitions", section: sectionRestore, measure: (*bench).restoreWeek},
}

// restoreSettings are those of the lost node and of its replacement, which syncs every write as after `stele init`.
var restoreSettings = []string{"cluster.id=bench", "remote.log.backup.interval.ms=300000", "log.flush.interval.messages=1"}

// restoreLarge compares a rehearsal with plain downloads. Unlike a real restore, it can be repeated on the same backup.
func (b *bench) restoreLarge(_ []server, _ *row) ([]figure, error) {
	var samples []sample
	err := b.afterLoss(b.writeLarge, func(store *s3server.Server, estimate float64) error {
		distant, err := store.StartDistant(storeDelay)
		if err != nil {
			return err
		}
		defer distant.Stop()
		for range b.rounds {
			bare, err := b.bareDownload(distant.Endpoint, "")
			if err != nil {
				return err
			}
			synced, err := b.bareDownload(distant.Endpoint, b.scratch)
			if err != nil {
				return err
			}
			values, err := b.restoreNode(store, "--rehearse")
			if err != nil {
				return err
			}
			values["rate"] = values["megabytes"] / values["seconds"]
			values["bare"], values["synced"] = values["rate"]/bare, values["rate"]/synced
			values["estimate"] = estimate / values["seconds"]
			samples = append(samples, sample{"stele": values})
		}
		return nil
	})
	return []figure{
		makeFigure("rate", "MB/s", samples),
		makeFigure("bare", "fraction of a plain parallel download", samples).steleAtLeast(0.7),
		makeFigure("synced", "fraction of a download to synced files", samples),
		estimateFigure(samples),
	}, err
}

func (b *bench) writeLarge(s *stele, client *kgo.Client) error {
	if err := b.createTopicWith(s, "source", 8, nil); err != nil {
		return err
	}
	job := load{partitions: 8, record: 1 << 10, batch: 256 << 10, conns: 1, acks: -1}.job(replay.Produce, s, "source")
	job.Seconds, job.Bytes = 600, 2*b.bytes
	if _, err := replayOn(job, -1); err != nil {
		return err
	}
	_, err := backup.CreateRestorePoint(b.ctx, client, "last", nil)
	return err
}

// restoreWeek measures a real restore, and scales its time to weekPartitions. Two rehearsals show that the time grows no faster
// than the number of partitions.
func (b *bench) restoreWeek(_ []server, _ *row) ([]figure, error) {
	var samples []sample
	err := b.afterLoss(b.writeWeek, func(store *s3server.Server, estimate float64) error {
		half, err := b.restoreNode(store, "--rehearse", "--without-records", weekTopics[1], "--accept-loss")
		if err != nil {
			return err
		}
		all, err := b.restoreNode(store, "--rehearse")
		if err != nil {
			return err
		}
		values, err := b.restoreNode(store)
		if err != nil {
			return err
		}
		values["week"] = values["seconds"] * weekPartitions / writtenPartitions
		values["doubled"] = all["seconds"] / half["seconds"]
		values["each"] = values["requests"] / (writtenPartitions * weekUploads)
		values["estimate"] = estimate / values["seconds"]
		samples = append(samples, sample{"stele": values})
		return nil
	})
	return []figure{
		makeFigure("seconds", fmt.Sprint(writtenPartitions, " partitions, s"), samples),
		makeFigure("week", fmt.Sprint("scaled to ", weekPartitions, " partitions, s"), samples).steleAtMost(600),
		makeFigure("doubled", "time for all / for half of the partitions", samples).steleAtMost(2.1),
		makeFigure("each", "requests for each upload", samples),
		estimateFigure(samples),
	}, err
}

var weekTopics = []string{"quiet-1", "quiet-2"}

// writeWeek writes one record to each partition and takes a restore point, weekUploads times without a pause.
func (b *bench) writeWeek(s *stele, client *kgo.Client) error {
	partitions := writtenPartitions / len(weekTopics)
	for _, topic := range weekTopics {
		if err := b.createTopicWith(s, topic, partitions, nil); err != nil {
			return err
		}
	}
	for round := range weekUploads {
		var records []*kgo.Record
		for _, topic := range weekTopics {
			for partition := range int32(partitions) {
				records = append(records, &kgo.Record{Topic: topic, Partition: partition, Value: make([]byte, 1<<10)})
			}
		}
		if err := client.ProduceSync(b.ctx, records...).FirstErr(); err != nil {
			return err
		}
		if _, err := backup.CreateRestorePoint(b.ctx, client, fmt.Sprint("round-", round), nil); err != nil {
			return err
		}
	}
	return nil
}

func estimateFigure(samples []sample) figure {
	f := makeFigure("estimate", "estimate of backup status / actual time", samples)
	ratio := median(f.Stele)
	return f.want("0.5 to 2", 0.5 <= ratio && ratio <= 2)
}

// afterLoss lets write fill the backup of a node, without the delay. It then kills the node, and calls measure with the time in
// seconds that the node has estimated for a restore with the delay.
func (b *bench) afterLoss(write func(*stele, *kgo.Client) error, measure func(*s3server.Server, float64) error) error {
	return b.onS3(func(s *stele, store *s3server.Server) error {
		client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()))
		if err != nil {
			return err
		}
		defer client.Close()
		if err := write(s, client); err != nil {
			return err
		}
		estimate, err := b.estimateRestore(s, store)
		if err != nil {
			return err
		}
		return measure(store, estimate)
	}, restoreSettings...)
}

// estimateRestore restarts the node with the delay, returns what `stele backup status` then expects, and kills the node.
func (b *bench) estimateRestore(s *stele, store *s3server.Server) (seconds float64, err error) {
	distant, err := store.StartDistant(storeDelay)
	if err != nil {
		return 0, err
	}
	defer distant.Stop()
	s.settings = append(s.settings, "remote.log.storage.s3.endpoint="+distant.Endpoint)
	if _, err := b.killAndStart(s); err != nil {
		return 0, err
	}
	defer s.kill()
	var status struct {
		RestoreMs float64 `json:"estimatedRestoreMs"`
	}
	err = b.poll("the estimate of a restore", time.Second, func() (bool, error) {
		out, err := exec.CommandContext(b.ctx, b.stele, "backup", "status", "--output", "json", "-b", s.addr()).Output()
		if err != nil {
			return false, nil //nolint:nilerr // the status is an error until the store has responded to the node's probe
		}
		err = json.Unmarshal(out, &status)
		return status.RestoreMs > 0, err
	})
	return status.RestoreMs / 1000, err
}

// restoreNode starts an empty node, and measures `stele backup restore --all` with further flags. The requests and the megabytes
// are those of both the command and the node.
func (b *bench) restoreNode(store *s3server.Server, flags ...string) (map[string]float64, error) {
	distant, err := store.StartDistant(storeDelay)
	if err != nil {
		return nil, err
	}
	defer distant.Stop()
	s := b.newStele(store.Settings("bench"), restoreSettings, []string{
		"remote.log.storage.s3.endpoint=" + distant.Endpoint,
		fmt.Sprint("remote.log.storage.read.only=", slices.Contains(flags, "--rehearse")),
	})
	defer s.stop()
	if err := s.format(); err != nil {
		return nil, err
	}
	if err := s.exec(); err != nil {
		return nil, err
	}
	// The node accepts no writes before its restore, so launch cannot wait for it.
	if err := b.until("the empty node", func() (bool, error) {
		return exec.CommandContext(b.ctx, b.stele, "backup", "list", "-b", s.addr()).Run() == nil, nil
	}); err != nil {
		return nil, err
	}
	if b.profile != "" {
		defer b.profiled(s, fmt.Sprint("restore", flags))()
	}
	began := time.Now()
	arguments := slices.Concat([]string{"backup", "restore", "--all", "--yes", "-b", s.addr()}, flags)
	out, err := exec.CommandContext(b.ctx, b.stele, arguments...).CombinedOutput()
	took := time.Since(began)
	// Without the records of a topic, the command exits with status 1.
	if err != nil && !bytes.Contains(out, []byte("the restore has finished")) {
		return nil, fmt.Errorf("restore: %w: %s", err, out)
	}
	requests, downloaded := distant.Stop()
	return map[string]float64{"seconds": took.Seconds(), "requests": float64(requests), "megabytes": float64(downloaded) / mega}, nil
}
