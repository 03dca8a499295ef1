package tier

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A restore waits for the round trips to the store, for the bytes from the store, or for the disk. Each broker measures all three
// on a sample of its own backup, and applies the results to the numbers of its objects and bytes.

const (
	// A sample ends with the object that reaches either limit.
	maxSampleBytes   = 64 << 20
	maxSampleObjects = 4 * maxDownloads * requestsAhead
	// Below minDiskSampleBytes, the disk's share of a restore is too short to matter.
	minDiskSampleBytes = 16 << 20
	// diskSamplePiece is the most that the sync of a log has to wait for, as in the write-back of package log.
	diskSamplePiece = 1 << 20
	latencySamples  = 5

	// These count the round trips that cannot overlap: those of the command, those in which the command checks one partition, and
	// those in which a leader takes over one partition. The command checks plannedAtOnce partitions at a time.
	commandRoundTrips, planRoundTrips, takeoverRoundTrips = 30, 6, 12
	plannedAtOnce                                         = 16
)

// speedSample is the result of a measurement. It is zero if there was none.
type speedSample struct {
	extension.RestoreSpeed
	expires time.Time
	// backupBytes is the size of the backup from which the sample was taken. isComplete is set if that had enough for a whole sample.
	backupBytes int64
	isComplete  bool
}

// measureSpeedIfDue takes a sample once per Options.OrphanInterval, and whenever a backup that was too small for one has doubled.
func (m *Manager) measureSpeedIfDue(ctx context.Context) error {
	led := m.claimedPartitions()
	var backupBytes int64
	for _, p := range led {
		backupBytes += p.live.Size()
	}
	last := m.speed.Load()
	hasOutgrownSample := !last.isComplete && backupBytes > 2*last.backupBytes
	if !hasOutgrownSample && time.Now().Before(last.expires) {
		return nil
	}
	// A failed attempt is repeated after an hour by default. One damaged object would otherwise cause a download in every round.
	next := speedSample{RestoreSpeed: last.RestoreSpeed, expires: time.Now().Add(m.o.OrphanInterval / 24), backupBytes: backupBytes}
	defer m.speed.Store(&next)
	chunks, isComplete, err := m.chooseSample(ctx, led)
	if err != nil || len(chunks) == 0 {
		return err
	}
	speed, err := m.measureSpeed(ctx, chunks)
	if err == nil {
		next.RestoreSpeed, next.isComplete = speed, isComplete
		next.expires = time.Now().Add(m.o.OrphanInterval)
	}
	return err
}

type sampledChunk struct {
	entryChunk
	id kafka.TopicIDPartition
}

// chooseSample returns the latest chunks of the largest partitions, which take most of the time of a restore.
func (m *Manager) chooseSample(ctx context.Context, led []claimedPartition) (sample []sampledChunk, isComplete bool, err error) {
	led = slices.SortedFunc(slices.Values(led), func(a, b claimedPartition) int { return cmp.Compare(b.live.Size(), a.live.Size()) })
	var bytes int64
	for _, p := range led {
		for _, e := range slices.Backward(p.live.Entries) {
			chunks, err := m.bucket.chunksOf(ctx, p.id, []Entry{e}, e.Start)
			if err != nil {
				return nil, false, err
			}
			for _, c := range chunks {
				sample = append(sample, sampledChunk{c, p.id})
				if bytes += c.Size; bytes >= maxSampleBytes || len(sample) == maxSampleObjects {
					return sample, true, nil
				}
			}
		}
	}
	return sample, false, nil
}

func (m *Manager) measureSpeed(ctx context.Context, sample []sampledChunk) (speed extension.RestoreSpeed, err error) {
	download := func(ctx context.Context, c sampledChunk, size int64) error {
		// The wrapper hides Discard's ReadFrom, whose small buffer would be slower than a restore.
		return m.bucket.copyRange(ctx, struct{ io.Writer }{io.Discard}, m.bucket.Key(c.id, c.entry.Object), c.Position, size)
	}
	var latencies []time.Duration
	for range latencySamples {
		began := time.Now()
		if err := download(ctx, sample[0], 1); err != nil {
			return speed, err
		}
		latencies = append(latencies, time.Since(began))
	}
	slices.Sort(latencies)
	speed.LatencyMicros = latencies[latencySamples/2].Microseconds()

	var bytes int64
	began := time.Now()
	load := func(ctx context.Context, c sampledChunk) (int64, error) {
		// The sample is exempt from Settings.FetchRate. It would use up the quota of consumers, and a low limit would hold up the
		// check of the contents, which runs after it.
		return c.Size, download(ctx, c, c.requestSize())
	}
	err = inOrderByWeight(ctx, sample, maxDownloads*requestsAhead, sampledChunk.weight, load, func(_ sampledChunk, size int64) error {
		bytes += size
		return nil
	})
	speed.DownloadRate = rateSince(began, bytes)
	if err == nil && bytes >= minDiskSampleBytes && !m.chunks.short.Load() {
		speed.DiskRate, err = m.measureDisk(ctx)
	}
	return speed, err
}

// measureDisk returns the bytes per second at which a temporary file is written and synced.
func (m *Manager) measureDisk(ctx context.Context) (rate int64, err error) {
	m.chunks.removeOld() // waits for the removal at start-up, which also takes the file that a crash has left
	path := filepath.Join(m.chunks.dir, "speed")
	if err := m.o.FS.MkdirAll(m.chunks.dir, 0o755); err != nil {
		return 0, err
	}
	file, err := m.o.FS.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, file.Close(), m.o.FS.Remove(path)) }()
	piece, began := make([]byte, diskSamplePiece), time.Now()
	for at := int64(0); at < minDiskSampleBytes; at += diskSamplePiece {
		_, err := file.WriteAt(piece, at)
		if err = cmp.Or(err, file.Sync(), ctx.Err()); err != nil {
			return 0, err
		}
	}
	return rateSince(began, minDiskSampleBytes), nil
}

// rateSince returns a positive number of bytes per second.
func rateSince(began time.Time, bytes int64) int64 {
	return max(1, int64(float64(bytes)/max(time.Since(began), time.Microsecond).Seconds()))
}

// EstimateRestore returns how long a broker like this one would take to restore its replicas of the selected topics. It returns nil
// if it has not measured its speed yet. It sends no request to the store.
func (m *Manager) EstimateRestore(selected func(topic string) bool) *extension.RestoreEstimate {
	speed := m.speed.Load().RestoreSpeed
	if speed.DownloadRate == 0 {
		return nil
	}
	var work restoreWork
	for _, p := range m.allPartitions() {
		if p.topicConfig().reported() && selected(p.topic) {
			work.add(p)
		}
	}
	roundTrip := time.Duration(speed.LatencyMicros) * time.Microsecond
	seconds := roundTrip.Seconds() * max(work.roundTrips/maxDownloads, work.longest)
	seconds = max(seconds, float64(work.downloaded)/float64(min(speed.DownloadRate, m.Settings().FetchRate)))
	if speed.DiskRate > 0 {
		seconds = max(seconds, float64(work.written)/float64(speed.DiskRate))
	}
	// One command checks the partitions of all brokers, each of which leads about as many as this broker.
	brokers := max(1, m.image.Load().Brokers().Len())
	seconds += roundTrip.Seconds() * (commandRoundTrips + float64(work.partitions*brokers*planRoundTrips)/plannedAtOnce)
	return &extension.RestoreEstimate{RestoreSpeed: speed, Objects: work.objects, Ms: int64(1000*seconds) + 1}
}

// restoreWork is what a restore of one broker's replicas consists of.
type restoreWork struct {
	// partitions and objects count what the broker leads.
	partitions int
	objects    int64
	// roundTrips is the sum of the consecutive round trips of each partition, and longest is their maximum.
	roundTrips, longest float64
	// downloaded and written are bytes. A follower writes records too.
	downloaded, written int64
}

func (w *restoreWork) add(p *Partition) {
	role, _, v := p.replica.State()
	defer v.Release()
	isDownloaded := !p.topicConfig().Enabled // a tiered topic stays in the store
	if isDownloaded {
		w.written += v.Size
	}
	live := p.claimed(role.LeaderEpoch)
	if live == nil {
		return
	}
	objects := len(live.Entries) + len(live.Pages)*pageEntries
	// The leader writes the pages of the restored manifest one after the other.
	roundTrips := float64(takeoverRoundTrips + len(live.Pages))
	if isDownloaded {
		roundTrips += max(float64(objects)/requestsAhead, float64(live.Size())/(chunksAhead*chunkSize))
		w.downloaded += live.Size()
	}
	w.partitions++
	w.objects += int64(objects)
	w.roundTrips += roundTrips
	w.longest = max(w.longest, roundTrips)
}
