package replica

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// scrape returns the samples that collect emits, by name and labels. The names lack the prefix "stele_".
func scrape(t *testing.T, collect func(metrics.Sink)) map[string]float64 {
	t.Helper()
	registry := metrics.NewSubset()
	registry.Register(collect)
	response := httptest.NewRecorder()
	registry.Handler().ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	samples := map[string]float64{}
	for line := range strings.Lines(response.Body.String()) {
		if sample, ok := strings.CutPrefix(strings.TrimSpace(line), "stele_"); ok {
			name, text, _ := strings.Cut(sample, " ")
			value, err := strconv.ParseFloat(text, 64)
			if err != nil {
				t.Fatalf("the sample %q has no value, want a number", line)
			}
			samples[name] = value
		}
	}
	return samples
}

// wantSamples checks that samples includes want.
func wantSamples(t *testing.T, samples, want map[string]float64) {
	t.Helper()
	for name, value := range want {
		if got, present := samples[name]; !present || got != value {
			t.Errorf("%s is %v (present: %t), want %v", name, got, present, value)
		}
	}
}

func TestEachCounterHasItsMetric(t *testing.T) {
	t.Parallel()
	var c Counters
	for i, counter := range []*atomic.Int64{
		&c.shrinks, &c.expands, &c.unclean, &c.recovered, &c.truncated[0], &c.truncated[1], &c.rebuilds, &c.timedOut,
		&c.fenced, &c.unknown, &c.roles[partitionstate.RoleLeader], &c.logs[log.EventSegmentRolled],
	} {
		counter.Store(int64(i + 1))
	}
	wantSamples(t, scrape(t, c.Collect), map[string]float64{
		`isr_changes_total{change="shrink"}`:          1,
		`isr_changes_total{change="expand"}`:          2,
		`unclean_elections_total`:                     3,
		`recovery_elections_total`:                    4,
		`truncated_offsets_total{part="uncommitted"}`: 5,
		`truncated_offsets_total{part="committed"}`:   6,
		`compaction_rebuilds_total`:                   7,
		`produce_timeouts_total`:                      8,
		`epochs_refused_total{why="fenced"}`:          9,
		`epochs_refused_total{why="unknown"}`:         10,
		`leader_changes_total{role="leader"}`:         11,
		`log_events_total{event="segment_rolled"}`:    12,
	})
}

func TestEachStatisticHasItsMetric(t *testing.T) {
	t.Parallel()
	samples := scrape(t, func(sink metrics.Sink) {
		collectReplicas(sink, Stats{
			Partitions: 1, Leaders: 2, Offline: 3, Failed: 4, UnderReplicated: 5, UnderMinISR: 6, AtMinISR: 7,
			Waiting: 8, Producers: 9, LateTxns: 10,
		})
		collectScrub(sink, ScrubStats{
			Bytes: 11, LastPass: time.Unix(12, 0), Damaged: 13, DiscardedBytes: 14, Repaired: 15,
		})
	})
	wantSamples(t, samples, map[string]float64{
		"partitions": 1, "leaders": 2, "offline_replicas": 3, "failed_partitions": 4,
		"under_replicated_partitions": 5, "under_min_isr_partitions": 6, "at_min_isr_partitions": 7,
		"waiting_requests": 8, "producer_ids": 9, "late_transactions": 10,
		"scrub_bytes_total": 11, "scrub_last_pass_timestamp_seconds": 12, "log_damaged_segments": 13,
		"log_discarded_bytes": 14, "log_repaired_segments_total": 15,
	})
}

func TestMetricsShowTheTrafficOfTheBrokerAndOfItsTopics(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 0)
	size := float64(len(recent(5)))
	n.produceAcks("t", 1, recent(5))
	n.produceAcks("t", 1, []byte{1, 2, 3})
	n.produceAcks("unknown", 1, []byte{1})
	n.fetch(replicate(0, 0))
	n.fetch(replicate(0, 5))
	for _, offset := range []int64{0, 0, 5, 9} { // the last is out of range
		n.fetch(consume(offset, -1, -1))
	}
	samples := scrape(t, func(sink metrics.Sink) { n.m.Collect(sink, 10) })
	wantSamples(t, samples, map[string]float64{
		"partitions": 1, "scrub_last_pass_timestamp_seconds": 0, "topics_shown": 1,
		"records_in_total": 5, "bytes_in_total": size, "bytes_rejected_total": 4,
		"bytes_out_total": 2 * size, "replication_bytes_out_total": size,
		"produce_partitions_total": 3, "produce_failures_total": 2,
		"fetch_partitions_total": 4, "fetch_failures_total": 1,

		`topic_records_in_total{topic="t"}`:         5,
		`topic_bytes_in_total{topic="t"}`:           size,
		`topic_bytes_out_total{topic="t"}`:          2 * size,
		`topic_produce_failures_total{topic="t"}`:   1,
		`topic_fetch_failures_total{topic="t"}`:     1,
		`topic_produce_partitions_total{topic="t"}`: 2,
		`topic_fetch_partitions_total{topic="t"}`:   4,
		`topic_size_bytes{topic="t"}`:               size,
	})
	if _, present := samples["cleaner_passes_total"]; present {
		t.Error("a broker without a cleaner has its metrics, want none")
	}
	n.deleteTopic("t")
	if got := n.m.TopicTraffic(10); got != nil {
		t.Errorf("the traffic by topic is %+v after the deletion, want none", got)
	}
}

func TestLeaderReportsHowFarAFollowerIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1, 1, 0)
		wantLag := func(records, seconds float64) {
			t.Helper()
			wantSamples(t, scrape(t, n.m.collectFollowers), map[string]float64{
				`follower_lag_records{follower="0"}`: records, `follower_lag_seconds{follower="0"}`: seconds,
			})
		}
		n.fetch(replicate(0, 0))
		n.produceAcks("t", 1, recent(5))
		settle(2 * time.Second)
		wantLag(5, 2)
		n.fetch(replicate(0, 5))
		settle(2 * time.Second)
		wantLag(0, 0)
	})
}

func TestOnlyALeaderHasAMetricOfItsISR(t *testing.T) {
	t.Parallel()
	led := PartitionDescription{
		Partition: 1, Leading: true, InSync: 2, LeaderEpoch: 3, Bytes: 7, Segments: 8,
		Positions: partitionstate.Positions{LogStart: 4, HighWatermark: 5, End: 6},
	}
	samples := scrape(t, func(sink metrics.Sink) { CollectPartitions(sink, "t", []PartitionDescription{{}, led}) })
	const follower, leader = `{partition="0",topic="t"}`, `{partition="1",topic="t"}`
	wantSamples(t, samples, map[string]float64{
		"partition_leader" + follower:         0,
		"partition_leader" + leader:           1,
		"partition_in_sync_replicas" + leader: 2,
		"partition_leader_epoch" + leader:     3,
		"partition_log_start_offset" + leader: 4,
		"partition_high_watermark" + leader:   5,
		"partition_log_end_offset" + leader:   6,
		"partition_bytes" + leader:            7,
		"partition_segments" + leader:         8,
	})
	if _, present := samples["partition_in_sync_replicas"+follower]; present {
		t.Error("a follower has a metric of its ISR, want none")
	}
}

// withDirtyTopic creates the compacted topic t, with three values of one key in a segment each.
func (n *node) withDirtyTopic() (batchSize int) {
	c := log.DefaultConfig()
	c.Cleanup, c.SegmentMs, c.MinCleanableRatio = log.CleanupCompact, 1, 0
	n.configs["t"] = TopicConfig{Log: c, MinISR: 1}
	n.create("t", 1)
	for range 3 {
		b := record.NewBuilder(record.BuilderOptions{})
		n.must(b.Append(time.Now().UnixMilli(), []byte("k"), []byte("v"), nil))
		batchSize = len(b.Bytes())
		n.must(n.produce("t", b.Bytes()).Err)
		settle(2 * time.Millisecond)
	}
	return batchSize
}

func TestCleanerRunsWithTheCurrentSettingsAndHasMetrics(t *testing.T) {
	for name, damaged := range map[string]bool{"intact": false, "damaged": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				options := log.DefaultCleanerOptions()
				options.Backoff, options.DedupeBufferBytes = time.Hour, 1<<16
				n := newNode(t, func(o *Options) {
					o.Cleaner = func(*metadata.Image) log.CleanerOptions { return options }
				})
				collect := func(sink metrics.Sink) { n.m.Collect(sink, 0) }
				synctest.Wait()
				size := float64(n.withDirtyTopic())
				wantSamples(t, scrape(t, collect), map[string]float64{"cleaner_passes_total": 0})
				want := map[string]float64{
					"cleaner_passes_total": 1, "cleaner_max_dirty_ratio": 0, "log_uncleanable_bytes": 0,
					`cleaner_bytes_total{when="before"}`: 2 * size, `cleaner_bytes_total{when="after"}`: size + record.HeaderSize,
				}
				if damaged {
					n.damageLastBatch()
					want = map[string]float64{
						"cleaner_passes_total": 0, `log_uncleanable{dir="/data",offset="0",partition="0",topic="t"}`: 1,
					}
				}
				options.Backoff = 100 * time.Millisecond
				n.reconfigureBrokers()
				settle(500 * time.Millisecond)
				wantSamples(t, scrape(t, collect), want)
			})
		})
	}
}
