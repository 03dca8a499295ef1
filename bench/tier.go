//go:build linux

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/bench/replay"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/s3"
	"github.com/stelelog/stele/test/harness/reference"
	"github.com/stelelog/stele/test/harness/s3server"
)

const (
	sectionTierRead    = "Tiered storage, cold reads: broker, clients and S3 server (versitygw) share all cores"
	sectionTierUpload  = "Tiered storage, end-to-end latency"
	sectionTierReplica = "Tiered storage, reassignment"
	sectionTierStart   = "Tiered storage, startup and memory"
)

var tierRows = []row{
	{name: "tiered: sequential read from S3", section: sectionTierRead, measure: (*bench).tierReadS3},
	{name: "tiered: sequential read from a directory", section: sectionTierRead, measure: (*bench).tierReadDirectory},
	{name: "tiered: latency at 20 MB/s during uploads to S3", section: sectionTierUpload,
		measure: (*bench).tierLatency},
	{name: "tiered: memory of 200 cold consumers", section: sectionTierRead, measure: (*bench).tierCrowd},
	{name: "tiered: a new replica joins the ISR", section: sectionTierReplica, measure: (*bench).tierReplica},
	{name: "tiered: start with 1,000,000 remote segments", section: sectionTierStart, measure: (*bench).tierStart},
}

var (
	// tierSoon makes both servers upload and delete segments without waiting.
	tierSoon = []string{
		"remote.log.manager.task.interval.ms=200", "log.retention.check.interval.ms=200", "log.initial.task.delay.ms=0",
	}
	tierLoad = load{partitions: 1, record: 1 << 10, batch: 256 << 10, conns: 1, acks: -1}
)

// smallCache is a quarter of the data that a read row cycles through, so that every pass is cold.
func (b *bench) smallCache() string {
	return fmt.Sprint("remote.log.index.file.cache.total.size.bytes=", b.bytes/8)
}

func (b *bench) newStele(settings ...[]string) *stele {
	return &stele{process: process{cpu: -1}, settings: slices.Concat(settings...), b: b}
}

// onS3 runs measure with a node that tiers to a new S3 server, without the proxy.
func (b *bench) onS3(measure func(*stele, *s3server.Server) error, settings ...string) error {
	return b.onS3With(measure, func(store *s3server.Server) []string {
		return slices.Concat([]string{"remote.log.storage.s3.endpoint=" + store.Direct}, tierSoon, settings)
	})
}

func (b *bench) onS3With(measure func(*stele, *s3server.Server) error, settings func(*s3server.Server) []string) error {
	dir, err := os.MkdirTemp(b.scratch, "s3-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	store, err := s3server.Start(b.ctx, dir, "127.0.0.1")
	if err != nil {
		return err
	}
	defer store.Stop()
	s := b.newStele(store.Settings("bench"), settings(store))
	stop, err := b.launch(s)
	if err != nil {
		return err
	}
	defer stop()
	return measure(s, store)
}

// fillTiered writes bytes to a new topic of 40 segments. If it is tiered, it waits until at most the last segment and a
// half is local.
func (b *bench) fillTiered(s server, topic string, bytes int64, tiered bool) (end int64, err error) {
	settings := map[string]string{"segment.bytes": fmt.Sprint(max(bytes/40, 1<<20))}
	if tiered {
		settings["remote.storage.enable"], settings["local.retention.bytes"] = "true", "1"
	}
	if err := b.createTopicWith(s, topic, 1, settings); err != nil {
		return 0, err
	}
	job := tierLoad.job(replay.Produce, s, topic)
	job.Seconds, job.Bytes = 600, bytes
	if _, err := replayOn(job, -1); err != nil {
		return 0, err
	}
	ends, err := replay.EndOffsets(s.addr(), topic, 1)
	if err != nil || !tiered {
		return slices.Max(append(ends, 0)), err
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
	if err != nil {
		return 0, err
	}
	defer client.Close()
	for local := int64(0); local < ends[0]-ends[0]*3/80 && err == nil; {
		err = b.until("uploads of "+s.name(), func() (bool, error) {
			listed, err := kadm.NewClient(client).ListLocalLogStartOffsets(b.ctx, topic)
			before := local
			local = listed[topic][0].Offset
			return local > before, err
		})
	}
	return ends[0], err
}

func readOnce(s server, topic string) (map[string]float64, error) {
	job := tierLoad.job(replay.Consume, s, topic)
	job.Passes = 1
	result, err := replayOn(job, -1)
	if err != nil {
		return nil, err
	}
	return throughput(result), nil
}

func (b *bench) tierReadS3(_ []server, r *row) ([]figure, error) {
	var samples []sample
	err := b.onS3(func(s *stele, store *s3server.Server) (err error) {
		if _, err := b.fillTiered(s, "cold", b.bytes/2, true); err != nil {
			return err
		}
		samples, err = b.inTurn([]server{s}, r, func(s server, _ int) (map[string]float64, error) {
			bare, err := b.bareDownload(store.Direct, "")
			if err != nil {
				return nil, err
			}
			values, err := readOnce(s, "cold")
			if err == nil {
				values["bare"] = values["rate"] / bare
			}
			return values, err
		})
		return err
	}, b.smallCache())
	return []figure{
		makeFigure("rate", "MB/s", samples),
		makeFigure("bare", "fraction of a plain parallel download", samples).steleAtLeast(0.8),
	}, err
}

// bareDownload returns the rate, in MB/s, at which eight connections download all segments in 4 MiB ranges. If dir is empty, they
// discard the bytes. Otherwise each range is written to a temporary file there, and synced.
func (b *bench) bareDownload(endpoint, dir string) (float64, error) {
	store, err := s3.New(s3.Options{Bucket: s3server.Bucket, Endpoint: endpoint, Region: s3server.Region})
	if err != nil {
		return 0, err
	}
	var objects []tier.Object
	if err := store.List(b.ctx, "", func(o tier.Object) error {
		if strings.HasSuffix(o.Key, ".segment") {
			objects = append(objects, o)
		}
		return nil
	}); err != nil {
		return 0, err
	}
	if dir != "" {
		if dir, err = os.MkdirTemp(dir, "download-"); err != nil {
			return 0, err
		}
		defer os.RemoveAll(dir)
	}
	var downloads errgroup.Group
	downloads.SetLimit(8)
	began, bytes := time.Now(), int64(0)
	for _, o := range objects {
		bytes += o.Size
		for position := int64(0); position < o.Size; position += 4 << 20 {
			downloads.Go(func() error {
				body, err := store.GetRange(b.ctx, o.Key, position, min(4<<20, o.Size-position))
				if err != nil {
					return err
				}
				defer body.Close()
				return consumeBody(body, dir)
			})
		}
	}
	err = downloads.Wait()
	return float64(bytes) / mega / time.Since(began).Seconds(), err
}

// consumeBody writes body to a new, synced file in dir, or discards it if dir is empty.
func consumeBody(body io.Reader, dir string) error {
	copyTo := func(w io.Writer) error {
		// The wrapper hides the writer's ReadFrom, whose buffer is small.
		_, err := io.CopyBuffer(struct{ io.Writer }{w}, body, make([]byte, 128<<10))
		return err
	}
	if dir == "" {
		return copyTo(io.Discard)
	}
	file, err := os.CreateTemp(dir, "")
	if err != nil {
		return err
	}
	return errors.Join(copyTo(file), file.Sync(), file.Close())
}

func directoryStore(dir string) []string {
	return []string{"remote.log.storage.system.enable=true", "remote.log.storage.url=file://" + dir}
}

// tierReadDirectory compares Stele's directory store with Kafka's LocalTieredStorage.
func (b *bench) tierReadDirectory(_ []server, r *row) ([]figure, error) {
	dir, err := os.MkdirTemp(b.scratch, "remote-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	servers := []server{b.newStele(directoryStore(dir), tierSoon, []string{b.smallCache()})}
	if b.kafka {
		settings, err := reference.TieredSettings(b.ctx, dir)
		if err != nil {
			return nil, err
		}
		servers = append(servers, &kafka{process: process{cpu: -1}, settings: append(settings, tierSoon...), b: b})
	}
	stop, err := b.launch(servers...)
	if err != nil {
		return nil, err
	}
	defer stop()
	for _, s := range servers {
		if _, err := b.fillTiered(s, "cold", b.bytes/2, true); err != nil {
			return nil, err
		}
	}
	samples, err := b.inTurn(servers, r, func(s server, _ int) (map[string]float64, error) {
		return readOnce(s, "cold")
	})
	return []figure{makeFigure("rate", "MB/s", samples).atLeast(1), makeFigure("cpu", "broker CPU s/GB", samples)}, err
}

// tierLatency compares the end-to-end latency of a topic that uploads 16 MiB segments with that of an untiered one.
func (b *bench) tierLatency(_ []server, _ *row) ([]figure, error) {
	var samples []sample
	err := b.onS3(func(s *stele, _ *s3server.Server) error {
		for round := range b.rounds {
			values := map[string]float64{}
			for _, tiered := range []string{"false", "true"} {
				topic := fmt.Sprint("latency-", tiered, round)
				err := b.createTopicWith(s, topic, 1,
					map[string]string{"segment.bytes": fmt.Sprint(16 << 20), "remote.storage.enable": tiered})
				if err != nil {
					return err
				}
				job := load{partitions: 1, record: 10_000, conns: 1, acks: -1, rate: 2000}.job(replay.Latency, s, topic)
				job.Seconds = 2 * b.seconds
				result, err := replayOn(job, -1)
				if err = cmp.Or(err, b.deleteTopic(s, topic)); err != nil {
					return err
				}
				values[tiered] = result.P99
			}
			values["ratio"] = values["true"] / values["false"]
			samples = append(samples, sample{"stele": values})
		}
		return nil
	})
	return []figure{
		makeFigure("false", "p99 without uploads, ms", samples), makeFigure("true", "p99 during uploads, ms", samples),
		makeFigure("ratio", "p99 with / without", samples).steleAtMost(1.2),
	}, err
}

const coldConsumers = 200

// tierCrowd measures the peak RSS that consumers add which all read from different remote offsets.
func (b *bench) tierCrowd(_ []server, _ *row) ([]figure, error) {
	values := map[string]float64{}
	err := b.onS3(func(s *stele, _ *s3server.Server) error {
		end, err := b.fillTiered(s, "cold", b.bytes, true)
		if err != nil {
			return err
		}
		// A restart discards the memory of the producer's load, which the consumers could otherwise reuse.
		if _, err := b.killAndStart(s); err != nil {
			return err
		}
		before, err := probe.RSS(s.pid())
		if err = cmp.Or(err, probe.ResetPeak(s.pid())); err != nil {
			return err
		}
		var consumers errgroup.Group
		var bytes atomic.Int64
		began := time.Now()
		for i := range int64(coldConsumers) {
			consumers.Go(func() error {
				return fetchRange(s, "cold", end*i/coldConsumers, end*(i+1)/coldConsumers, &bytes)
			})
		}
		err = consumers.Wait()
		peak, peakErr := probe.PeakRSS(s.pid())
		values["added"], values["rate"] = float64(peak-before)/mega,
			float64(bytes.Load())/mega/time.Since(began).Seconds()
		return errors.Join(err, peakErr)
	})
	samples := []sample{{"stele": values}}
	return []figure{makeFigure("added", "added RSS, MB", samples).steleAtMost(200),
		makeFigure("rate", "MB/s", samples)}, err
}

// killAndStart returns the time from a restart to the first acknowledged write. It does not let the memory settle.
func (b *bench) killAndStart(s server) (time.Duration, error) {
	s.kill()
	began := time.Now()
	if err := s.exec(); err != nil {
		return 0, err
	}
	return b.firstAck(s, "first", began)
}

// fetchRange reads the offsets [from, to) of partition 0 on a connection of its own, and adds their size to bytes.
func fetchRange(s server, topic string, from, to int64, bytes *atomic.Int64) error {
	conn, err := probe.Dial(s.addr(), adminTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	for deadline := time.Now().Add(adminTimeout); from < to; {
		req := kmsg.NewPtrFetchRequest()
		req.Version, req.MaxWaitMillis, req.MinBytes = 12, 500, 1
		p := kmsg.NewFetchRequestTopicPartition()
		p.FetchOffset, p.PartitionMaxBytes = from, 1<<20
		req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
		resp, err := conn.Request(req)
		if err != nil {
			return err
		}
		fetched := resp.(*kmsg.FetchResponse).Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(fetched.ErrorCode); (err != nil && !kerr.IsRetriable(err)) ||
			time.Now().After(deadline) {
			return fmt.Errorf("fetch at %d did not succeed: error code %d", from, fetched.ErrorCode)
		}
		var batch kmsg.RecordBatch
		for data := fetched.RecordBatches; from < to && batch.ReadFrom(data) == nil; data = data[12+batch.Length:] {
			from = batch.FirstOffset + int64(batch.LastOffsetDelta) + 1
			bytes.Add(int64(batch.Length))
		}
	}
	return nil
}
