package tier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

var (
	errInjected   = errors.New("injected failure")
	errOutage     = errors.New("the store is down")
	testPartition = kafka.TopicIDPartition{TopicID: kafka.UUID{1}}
)

// firstMs is the time, in Unix ms, at which a world begins.
const firstMs = 1_000_000

// world is one broker with one replica of topic t, and a store, inside a synctest bubble. It implements Replica, and
// it implements Store around the real one. The replica has no goroutine, so a test decides when a round runs.
type world struct {
	t       *testing.T
	began   time.Time
	manager *Manager
	worker  *worker
	image   *metadata.Image
	// direct reaches the store without failures, and without being recorded.
	direct    Bucket
	disk      *vfs.Fault
	log       *log.Log
	logConfig log.Config
	topic     TopicConfig
	saved     map[string][]byte // copies of objects, by key
	openFiles atomic.Int64

	mu        sync.Mutex // guards the rest, which the Manager's goroutines use
	role      Role
	settings  Settings
	identity  Identity
	inactive  bool
	versioned bool
	storeIs   string            // "up", "down", "hanging" or "losing-responses"
	labels    map[string]string // short names of the objects that have random ones
	recording
}

// recording is what the current step has done, and how it is to be disturbed.
type recording struct {
	calls, events []string
	roleReads     int
	wakeUps       int
	// failingCall is an index of calls, and deposedAtRead a value of roleReads. -1 disturbs nothing.
	failingCall, deposedAtRead int
	deposed                    bool
}

// newWorld returns a world whose replica is empty and leads in epoch 1. A segment has room for one batch, and nothing
// expires.
func newWorld(t *testing.T) *world {
	w := &world{
		t: t, began: time.Now(), image: metadata.EmptyImage(), logConfig: log.DefaultConfig(), storeIs: "up",
		topic:    TopicConfig{Enabled: true, LocalRetentionMs: -1, LocalRetentionBytes: -1},
		identity: Identity{Writer: Writer{Broker: 1, Process: kafka.UUID{1}, BrokerEpoch: 10, Host: "here"}},
		settings: Settings{
			CopyRate: math.MaxInt64, FetchRate: math.MaxInt64, CacheBytes: 1 << 20, LeaderWait: 2 * time.Second,
		},
		labels: map[string]string{}, saved: map[string][]byte{},
	}
	w.startRecording()
	w.logConfig.Tiered = true
	w.logConfig.SegmentBytes = batchBytes
	w.logConfig.RetentionMs = -1
	w.logConfig.FileDeleteDelayMs = 5000
	w.direct = Bucket{NewDirectory(closeCounter{w.newDisk(), &w.openFiles}, "/"), "c"}
	w.disk = vfs.NewFault(w.newDisk())
	w.startManager()
	w.apply(&metadata.TopicRecord{Name: "t", TopicID: testPartition.TopicID}, &metadata.PartitionRecord{
		TopicID: testPartition.TopicID, Replicas: []int32{1}, Leader: 1, Directories: make([]kafka.UUID, 1),
	})
	w.openLog(-1, -1)
	w.setRole(Role{Duty: Leading, LeaderEpoch: 1})
	synctest.Wait()
	return w
}

func (w *world) now() time.Time { return time.UnixMilli(firstMs).Add(time.Since(w.began)) }

func (w *world) newDisk() *vfs.Mem {
	disk := vfs.NewMem()
	disk.SetClock(w.now)
	return disk
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatalf("got %v, want no error", err)
	}
}

// locked calls f with mu held.
func (w *world) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) startManager() {
	withoutTimeAndLevel := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || a.Key == slog.LevelKey {
			return slog.Attr{}
		}
		return a
	}
	w.manager = New(Options{
		Bucket: Bucket{w, "c"}, FS: closeCounter{w.disk, &w.openFiles}, Dir: "/cache", Now: w.now,
		Interval: 10 * time.Second, OrphanInterval: time.Hour,
		Logger:   slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{ReplaceAttr: withoutTimeAndLevel})),
		Settings: func(*metadata.Image) (s Settings) { w.locked(func() { s = w.settings }); return s },
		Active:   func() (active bool) { w.locked(func() { active = !w.inactive }); return active },
		Identity: func() (id Identity) { w.locked(func() { id = w.identity }); return id },
	})
	synctest.Wait()
}

// apply changes the metadata.
func (w *world) apply(records ...metadata.Record) {
	delta := metadata.NewDelta(w.image)
	offset := w.image.Offset()
	for _, r := range records {
		offset++
		w.must(delta.Replay(r, offset))
	}
	w.image = delta.Apply(offset, 0)
	w.manager.Apply(w.image, delta)
}

// openLog opens the log with the given checkpoints, and gives it a new Partition, as a restart does.
func (w *world) openLog(logStart, highWatermark int64) {
	var err error
	w.must(w.disk.MkdirAll("/data", 0o755))
	w.log, err = log.Open(log.Options{
		FS: closeCounter{w.disk, &w.openFiles}, Dir: "/data/t-0", Topic: "t", Config: w.logConfig, Now: w.now,
		RecoveryPoint: -1, LogStart: logStart, HighWatermark: highWatermark, Logger: slog.New(slog.DiscardHandler),
	})
	w.must(err)
	p := &Partition{
		m: w.manager, id: testPartition, topic: "t", replica: w, config: w.topic, poked: make(chan struct{}, 1),
		claimedIn: -1, interrupt: func() {},
	}
	w.worker = &worker{Partition: p}
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	w.manager.partitions = map[*Partition]bool{p: true}
}

func (w *world) setRole(role Role) {
	w.locked(func() { w.role = role })
	if role.Duty == Leading {
		_, err := w.log.BecomeLeader(role.LeaderEpoch)
		w.must(err)
	}
}

// close ends the world, and checks that the steps have released what they took. A view that was not released keeps the
// files of the log open.
func (w *world) close() {
	m := w.manager
	m.Close()
	w.disk.Clear()
	w.must(w.log.Close())
	if held := len(m.uploads) + len(m.requests) + len(m.admission.turn); held > 0 {
		w.t.Errorf("%d slots are held at the end, want none", held)
	}
	if open := w.openFiles.Load(); open != 0 {
		w.t.Errorf("%d files are open at the end, want none", open)
	}
	if users := usersOf(m.chunks.disk) + usersOf(m.chunks.memory) + usersOf(m.trailers) + usersOf(m.pages); users != 0 {
		w.t.Errorf("cache entries have %d users at the end, want none", users)
	}
}

func usersOf[T any](c *cache[T]) (users int) {
	for _, it := range c.items {
		users += it.users
	}
	return users
}

// closeCounter is a file system that counts its open files.
type closeCounter struct {
	vfs.FS
	open *atomic.Int64
}

func (c closeCounter) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	f, err := c.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	c.open.Add(1)
	return countedFile{f, c.open}, nil
}

type countedFile struct {
	vfs.File
	open *atomic.Int64
}

func (f countedFile) Close() error {
	f.open.Add(-1)
	return f.File.Close()
}

func (w *world) startRecording() {
	w.locked(func() { w.recording = recording{failingCall: -1, deposedAtRead: -1} })
}

// Write receives the Manager's log lines.
func (w *world) Write(line []byte) (int, error) {
	w.locked(func() { w.events = append(w.events, strings.TrimSpace(string(line))) })
	return len(line), nil
}

// call records a request or an update, and fails it if it is the chosen one.
func (w *world) call(description string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls = append(w.calls, description)
	if len(w.calls)-1 == w.failingCall {
		return errInjected
	}
	return nil
}

func (w *world) currentRole() (role Role) {
	w.locked(func() { role = w.role })
	return role
}

// State implements Replica.
func (w *world) State() (Role, log.Config, *log.View) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.roleReads == w.deposedAtRead {
		w.role = Role{Duty: Following, LeaderEpoch: w.role.LeaderEpoch + 1}
		w.deposed = true
	}
	w.roleReads++
	return w.role, w.log.Config(), w.log.View()
}

// updateCall stands for Replica.Update among the recorded calls.
const updateCall = "an update of the log"

// Update implements Replica.
func (w *world) Update(role Role, f func(*log.Log) error) error {
	if role != w.currentRole() {
		return ErrRoleChanged
	}
	if err := w.call(updateCall); err != nil {
		return err
	}
	return f(w.log)
}

// Lead implements Replica.
func (w *world) Lead(role Role) {
	if role == w.currentRole() {
		w.setRole(Role{Duty: Leading, LeaderEpoch: role.LeaderEpoch})
	}
}

// Suspend implements Replica.
func (w *world) Suspend(role Role) {
	if role == w.currentRole() {
		w.setRole(Role{Duty: Elected, LeaderEpoch: role.LeaderEpoch})
	}
}

// Wake implements Replica.
func (w *world) Wake() { w.locked(func() { w.wakeUps++ }) }

// request records a request to the store, and returns the error that it gets instead of a response, if any.
func (w *world) request(ctx context.Context, operation string, keys ...string) error {
	names := make([]string, len(keys))
	for i, key := range keys {
		names[i] = w.shorten(key)
	}
	slices.Sort(names)
	if err := w.call(strings.TrimSpace(operation + " " + strings.Join(names, " "))); err != nil {
		return err
	}
	var storeIs string
	w.locked(func() { storeIs = w.storeIs })
	switch storeIs {
	case "down":
		return errOutage
	case "hanging":
		<-ctx.Done()
	}
	return ctx.Err()
}

// Put implements Store.
func (w *world) Put(ctx context.Context, key string, body Body) error {
	if err := w.request(ctx, "put", key); err != nil {
		return err
	}
	return w.direct.Store.Put(ctx, key, body)
}

// PutIf implements Store.
func (w *world) PutIf(ctx context.Context, key string, data []byte, expected Version) (Version, error) {
	w.locked(func() {
		if w.deposed && path.Base(key) == manifestName {
			w.t.Errorf("the manifest was written after the role had changed, want no write; calls: %q", w.calls)
		}
	})
	if err := w.request(ctx, "write", key); err != nil {
		return Absent, err
	}
	version, err := w.direct.Store.PutIf(ctx, key, data, expected)
	w.locked(func() {
		if w.storeIs == "losing-responses" && path.Base(key) == manifestName {
			version, err = Absent, errors.New("the write took effect, but its response was lost")
		}
	})
	return version, err
}

// Get implements Store.
func (w *world) Get(ctx context.Context, key string) ([]byte, Version, error) {
	if err := w.request(ctx, "get", key); err != nil {
		return nil, Absent, err
	}
	return w.direct.Store.Get(ctx, key)
}

// GetRange implements Store.
func (w *world) GetRange(ctx context.Context, key string, position, length int64) (io.ReadCloser, error) {
	part := fmt.Sprintf("chunk@%d", position)
	data, _, _ := w.direct.Store.Get(context.Background(), key)
	switch {
	case length == footerSize:
		part = "footer"
	case len(data) == 0:
		part = "part"
	case position+length == int64(len(data))-footerSize:
		part = "trailer"
	}
	if err := w.request(ctx, part, key); err != nil {
		return nil, err
	}
	return w.direct.Store.GetRange(ctx, key, position, length)
}

// Version implements VersionedStore. By default the store has no versions, like a directory.
func (w *world) Version(ctx context.Context, key string) (Version, error) {
	var versioned bool
	w.locked(func() { versioned = w.versioned })
	if !versioned {
		return Absent, nil
	}
	if err := w.request(ctx, "version", key); err != nil {
		return Absent, err
	}
	_, version, err := w.direct.Store.Get(ctx, key)
	return version, err
}

// List implements Store.
func (w *world) List(ctx context.Context, prefix string, visit func(Object) error) error {
	if err := w.request(ctx, "list", prefix); err != nil {
		return err
	}
	return w.direct.Store.List(ctx, prefix, visit)
}

// Delete implements Store.
func (w *world) Delete(ctx context.Context, keys []string) error {
	if err := w.request(ctx, "delete", keys...); err != nil {
		return err
	}
	return w.direct.Store.Delete(ctx, keys)
}

var (
	objectNames = regexp.MustCompile(`0*(\d+)-(\d+)-(?:[0-9a-f]{16}|(missing))\.(segment|page|replaced)`)
	randomNames = regexp.MustCompile(`\b[0-9a-f]{16}\b`)
	checksums   = regexp.MustCompile(`checksum is [0-9a-f]{8}, want [0-9a-f]{8}`)
	keyPrefixes = strings.NewReplacer(
		Bucket{ClusterID: "c"}.Key(testPartition, ""), "", "c/cluster/", "", testPartition.TopicID.String(), "T")
)

// shorten makes a text the same in every run, and removes the prefixes of keys. A segment object that starts at offset
// 10 and was uploaded in leader epoch 2 becomes "10e2". Each further one gets an apostrophe.
func (w *world) shorten(text string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	text = objectNames.ReplaceAllStringFunc(keyPrefixes.Replace(text), w.label)
	return checksums.ReplaceAllString(randomNames.ReplaceAllString(text, "*"), "wrong checksum")
}

// label returns the short name of an object. The caller holds mu.
func (w *world) label(name string) string {
	if label, known := w.labels[name]; known {
		return label
	}
	parts := objectNames.FindStringSubmatch(name)
	start, epoch, missing, kind := parts[1], parts[2], parts[3], parts[4]
	if missing != "" {
		return start + "missing"
	}
	label := strings.TrimSuffix(start+"e"+epoch+"."+kind, segmentSuffix)
	for w.nameOf(label) != "" {
		label += "'"
	}
	w.labels[name] = label
	return label
}

// nameOf returns the name of the object with a label, or "". The caller holds mu.
func (w *world) nameOf(label string) string {
	for name, other := range w.labels {
		if other == label {
			return name
		}
	}
	return ""
}

// key reverses shorten. A name that starts with a slash is that of one of the cluster's objects.
func (w *world) key(label string) (key string) {
	if name, ofCluster := strings.CutPrefix(label, "/"); ofCluster {
		return w.direct.ClusterKey(strings.Replace(name, "T", testPartition.TopicID.String(), 1))
	}
	w.locked(func() { key = w.nameOf(label) })
	if key == "" {
		key = label
	}
	return w.direct.Key(testPartition, key)
}

// observe performs a step and describes it.
func (w *world) observe(line string) (string, error) {
	before := w.describe()
	result, err := w.perform(line)
	if err != nil {
		result = strings.TrimSpace(result + " error: " + strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	lines := []string{strings.TrimSpace(fmt.Sprintf("> %s: %s", line, result))}
	if result == "" {
		lines[0] = "> " + line
	}
	w.locked(func() {
		requests := slices.DeleteFunc(slices.Clone(w.calls), func(call string) bool { return call == updateCall })
		if len(requests) > 0 {
			lines = append(lines, "store: "+strings.Join(requests, ", "))
		}
		lines = append(lines, w.events...)
	})
	for i, after := range w.describe() {
		if after != before[i] {
			lines = append(lines, after)
		}
	}
	return w.shorten(strings.Join(lines, "\n  ")) + "\n", err
}

// describe returns one line for each part of the world that a step may change.
func (w *world) describe() [4]string {
	role := w.currentRole()
	duties := [...]string{Following: "following", Elected: "elected", Leading: "leading"}
	v := w.log.View()
	defer v.Release()
	local := fmt.Sprintf("log: start %d, local %d, stable %d, end %d, epochs %s",
		v.LogStartOffset, v.LocalLogStartOffset, v.LastStableOffset, v.EndOffset, v.Epochs)
	problems := "problems:"
	for _, p := range w.manager.Problems(func(string) bool { return true }) {
		problems += fmt.Sprintf(" %d-%d conflict=%t local=%t", p.From, p.To, p.Conflict, p.LocalCopy)
	}
	w.locked(func() { w.roleReads = max(w.roleReads-1, 0) }) // that of Problems is not the step's
	return [...]string{w.describeManifest(), local, fmt.Sprint("role: ", duties[role.Duty]), problems}
}

// describeManifest omits the fields that have their usual values.
func (w *world) describeManifest() string {
	m, _, err := w.direct.Manifest(context.Background(), testPartition)
	if err != nil {
		return "manifest: unreadable"
	}
	var entries []string
	for _, e := range slices.Concat(m.Pages, m.Entries) {
		text := fmt.Sprintf("%d-%d=%s", e.Start, e.End, e.Object)
		if e.Lost() {
			text += "lost"
		} else if e.Partial {
			text += "(partial)"
		}
		entries = append(entries, text)
	}
	text := fmt.Sprintf("manifest: #%d of %v, start %d, %v, epochs %s",
		m.Sequence, m.Owner, m.LogStart, entries, m.remote().Epochs)
	add := func(unusual bool, name string, value any) {
		if unusual {
			text += fmt.Sprintf(", %s %v", name, value)
		}
	}
	agreed := int32(-1)
	if m.AgreedEpoch != nil {
		agreed = *m.AgreedEpoch
	}
	add(agreed != m.Owner.LeaderEpoch, "agreed epoch", agreed)
	add(m.MaxEnd != m.End(), "max end", m.MaxEnd)
	add(m.MaxProducerID != -1, "max producer", m.MaxProducerID)
	add(m.Producers != nil, "producers", describeProducers(m.Producers))
	// The object check releases objects in the order of their random names.
	slices.SortFunc(m.Pending, func(a, b Deletion) int { return strings.Compare(w.shorten(a.Object), w.shorten(b.Object)) })
	add(len(m.Pending) > 0, "pending", m.Pending)
	add(m.KeepBelowEpoch != 1, "keep below epoch", m.KeepBelowEpoch)
	add(m.Collected != firstMs, "collected", m.Collected)
	add(m.KeepLocal, "keep", "local")
	for _, d := range m.Damaged {
		add(true, "damaged", fmt.Sprintf("%d-%d=%s", d.From, d.To, d.Object))
	}
	add(len(m.Discarded) > 0, "discarded", m.Discarded)
	return text
}
