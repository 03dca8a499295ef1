package tier

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

// step is one line of a script: a name, words such as "30" or "epoch=2", and perhaps a JSON object at the end.
type step struct {
	*world
	words []string
	json  []byte
}

// perform runs one line of a script, and waits for the background work that it has caused.
func (w *world) perform(line string) (result string, err error) {
	defer synctest.Wait()
	text, object, hasObject := strings.Cut(line, " {")
	name, words, _ := strings.Cut(text, " ")
	s := step{world: w, words: strings.Fields(words)}
	if hasObject {
		s.json = []byte("{" + object)
	}
	if prepare, known := preparations[name]; known {
		prepare(s)
		return "", nil
	}
	act, known := actions[name]
	if !known {
		w.t.Fatalf("%q is not a step; want one of preparations or actions", line)
	}
	return act(s)
}

// word returns the word at an index, or "".
func (s step) word(i int) string {
	if i < len(s.words) {
		return s.words[i]
	}
	return ""
}

func (s step) has(word string) bool { return slices.Contains(s.words, word) }

// number parses an integer, or a duration as milliseconds.
func (s step) number(text string) int64 {
	if d, err := time.ParseDuration(text); err == nil {
		return d.Milliseconds()
	}
	n, err := strconv.ParseInt(text, 10, 64)
	s.must(err)
	return n
}

// option returns the number in a word "name=number", or otherwise.
func (s step) option(name string, otherwise int64) int64 {
	for _, word := range s.words {
		if value, found := strings.CutPrefix(word, name+"="); found {
			return s.number(value)
		}
	}
	return otherwise
}

// preparations are the steps that change the world from outside.
var preparations = map[string]func(step){
	"set":     step.set,
	"write":   step.write,
	"begin":   func(s step) { s.appendBatch(s.tenRecords("a", &record.Producer{ID: s.number(s.word(0))})) },
	"commit":  func(s step) { s.endTransaction(true) },
	"abort":   func(s step) { s.endTransaction(false) },
	"lead":    func(s step) { s.takeRole(Leading) },
	"elect":   func(s step) { s.takeRole(Elected) },
	"follow":  func(s step) { s.takeRole(Following) },
	"wait":    func(s step) { <-time.After(time.Duration(s.number(s.word(0))) * time.Millisecond) },
	"store":   func(s step) { s.locked(func() { s.storeIs = s.word(0) }) },
	"restart": step.restart,

	// The local log.
	"new-disk":       step.newLocalDisk,
	"delete-records": func(s step) { s.must(s.log.AdvanceLogStart(s.number(s.word(0)), "DeleteRecords")) },
	"truncate":       func(s step) { s.must(s.log.DiscardFrom(s.number(s.word(0)), "a rewinding")) },
	"retain":         func(s step) { _, err := s.log.Retain(s.now()); s.must(err) },
	"damage-segment": step.damageSegment,
	"fail-cache":     step.failCache,

	// The objects in the store.
	"remove":   step.removeObjects,
	"save":     func(s step) { s.saved[s.word(0)] = s.readObject(s.word(0)) },
	"put-back": func(s step) { s.putObject(s.word(0), s.saved[s.word(0)]) },
	"copy":     func(s step) { s.putObject(s.word(1), s.readObject(s.word(0))) },
	"put":      func(s step) { s.putObject(s.word(0), []byte("garbage")) },
	"flip":     step.flipBit,
	"document": func(s step) { s.putObject(s.word(0), document.Encode(json.RawMessage(s.json))) },
	"manifest": func(s step) { s.editManifest(func(m *Manifest) { s.must(json.Unmarshal(s.json, m)) }) },
	"paginate": step.paginate,
	"trailer":  step.editTrailer,

	// The metadata.
	"delete-topic": func(s step) { s.apply(&metadata.RemoveTopicRecord{TopicID: testPartition.TopicID}) },
	"create-topic": func(s step) { s.apply(&metadata.TopicRecord{Name: "t", TopicID: testPartition.TopicID}) },
	"configure":    step.configureTopic,
	"new-process":  step.newProcess,
}

// actions are the steps that call this package.
var actions = map[string]func(step) (string, error){
	"round": func(s step) (string, error) {
		began := time.Now()
		err := s.worker.round(s.t.Context())
		s.worker.noteOutcome(err)
		if waited := time.Since(began); waited > 0 {
			return fmt.Sprint("after ", waited), err
		}
		return "", err
	},
	"read":          step.read,
	"lookup":        func(s step) (string, error) { return s.lookUp(s.worker.OffsetForTime) },
	"max-timestamp": func(s step) (string, error) { return s.lookUp(s.worker.MaxTimestamp) },
	"batches": func(s step) (string, error) {
		data, err := s.worker.Batches(s.t.Context(), s.number(s.word(0)))
		return describeBatches(data), err
	},
	"state-from": step.stateFrom,
	"report":     step.report,
	"show": func(s step) (string, error) {
		var body json.RawMessage
		_, err := s.direct.Read(s.t.Context(), s.key(s.word(0)), &body)
		return string(body), err
	},

	// The commands of an operator.
	"repair": step.repair,
	"verify": func(s step) (string, error) {
		checked := int64(0)
		v, err := s.operator().Verify(s.t.Context(), testPartition, s.has("data"), func(n int64) { checked += n })
		return fmt.Sprintf("%+v, checked %d bytes", v, checked), err
	},
	"check-objects": func(s step) (string, error) {
		// This is Verify for a manifest that may have been replaced since it was read.
		ctx, m := s.t.Context(), s.manifestOrSaved()
		holes, err := s.operator().Holes(ctx, testPartition, m)
		if err != nil {
			return "", err
		}
		listed, err := s.direct.list(ctx, testPartition)
		s.must(err)
		return printed(s.operator().problemsOf(ctx, testPartition, m, listed, holes))
	},
	// Each check is that of a new process, which reaches its limit after so many objects.
	"check-contents": func(s step) (string, error) {
		c := &checker{m: s.manager, limit: amount{minCheckedBytes, s.option("objects", minCheckedObjects)}}
		return "", c.step(s.t.Context(), true)
	},
	"keep-local": func(s step) (string, error) {
		return "", s.operator().KeepLocal(s.t.Context(), testPartition, s.option("incarnation", 0))
	},
	"raise-incarnation": func(s step) (string, error) { return printed(s.operator().RaiseIncarnation(s.t.Context())) },
	"topics":            func(s step) (string, error) { return printed(s.operator().Topics(s.t.Context())) },
	"entries": func(s step) (string, error) {
		entries, err := s.operator().Entries(s.t.Context(), testPartition, s.manifestOrSaved())
		return printed(entries, err)
	},
	"open-transactions": func(s step) (string, error) {
		end := s.number(s.word(0))
		return printed(s.operator().OpenTransactions(s.t.Context(), testPartition, s.manifestOrSaved(), end))
	},
	"probe": func(s step) (string, error) { return "", s.operator().Probe(s.t.Context()) },
}

func printed[T any](value T, err error) (string, error) { return fmt.Sprint(value), err }

func (s step) operator() Bucket { return Bucket{s.world, "c"} }

// set changes the settings that its words name. Sizes count batches, and switches are 0 or 1.
func (s step) set() {
	inBytes := func(batches int64) int64 { return max(batches*batchBytes, -1) }
	setters := map[string]func(int64){
		"enabled":         func(n int64) { s.topic.Enabled, s.logConfig.Tiered, s.topic.DeleteOnDisable = n == 1, n == 1, n == 0 },
		"copy-disabled":   func(n int64) { s.topic.CopyDisabled = n == 1 },
		"copy-lag-ms":     func(n int64) { s.topic.CopyLagMs = n },
		"copy-lag-size":   func(n int64) { s.topic.CopyLagBytes = inBytes(n) },
		"local-size":      func(n int64) { s.topic.LocalRetentionBytes = inBytes(n) },
		"segment-size":    func(n int64) { s.logConfig.SegmentBytes = int32(inBytes(n)) },
		"retention-size":  func(n int64) { s.logConfig.RetentionBytes = inBytes(n) },
		"retention-ms":    func(n int64) { s.logConfig.RetentionMs = n },
		"paused-for":      func(n int64) { s.logConfig.PausedUntil = s.now().UnixMilli() + n },
		"grace":           func(n int64) { s.settings.Grace = log.Grace{Ms: n} },
		"incarnation":     func(n int64) { s.settings.Incarnation = n },
		"leader-wait":     func(n int64) { s.settings.LeaderWait = time.Duration(n) * time.Millisecond },
		"copy-rate":       func(n int64) { s.settings.CopyRate = inBytes(n) },
		"fetch-rate":      func(n int64) { s.settings.FetchRate = inBytes(n) },
		"inherited-ms":    func(n int64) { s.settings.Retention.Ms = n },
		"active":          func(n int64) { s.inactive = n == 0 },
		"versioned-store": func(n int64) { s.versioned = n == 1 },
	}
	for _, word := range s.words {
		name, value, _ := strings.Cut(word, "=")
		number := s.number(value)
		s.locked(func() { setters[name](number) })
	}
	s.log.SetConfig(s.logConfig)
	s.worker.Configure(s.topic)
	s.manager.Apply(s.image, nil)
}

// batchBytes is the size of a batch of tenRecords.
const batchBytes = 141

// tenRecords returns a batch at the log end, in the replica's leader epoch or the option "epoch". The timestamp of a
// record is firstMs plus its offset, plus the option "late".
func (s step) tenRecords(value string, by *record.Producer) record.Batch {
	builder := record.NewBuilder(record.BuilderOptions{Producer: by, Transactional: by != nil})
	for i := range int64(10) {
		s.must(builder.Append(firstMs+s.end()+i+s.option("late", 0), nil, []byte(value), nil))
	}
	return builder.Bytes()
}

// end returns the offset of the next batch. The option "from" leaves a gap, as compaction does.
func (s step) end() int64 {
	v := s.log.View()
	defer v.Release()
	return max(v.EndOffset, s.option("from", 0))
}

func (s step) appendBatch(b record.Batch) {
	epoch := int32(s.option("epoch", int64(s.currentRole().LeaderEpoch)))
	b.SetBaseOffset(s.end())
	b.SetPartitionLeaderEpoch(epoch)
	_, err := s.log.AppendAsFollower(b, epoch)
	s.must(err)
	if !s.has("uncommitted") {
		s.log.SetHighWatermark(b.NextOffset())
	}
}

// write appends batches up to an offset. With "other", their records differ from the usual ones.
func (s step) write() {
	value := "a"
	if s.has("other") {
		value = "b"
	}
	for s.end() < s.number(s.word(0)) {
		s.appendBatch(s.tenRecords(value, nil))
	}
}

func (s step) endTransaction(commit bool) {
	s.appendBatch(record.NewEndTxnBatch(record.EndTxnMarker{Commit: commit, ProducerID: s.number(s.word(0))}, firstMs))
}

func (s step) takeRole(duty Duty) {
	s.setRole(Role{
		Duty: duty, LeaderEpoch: int32(s.number(s.word(0))), Unclean: s.has("unclean"),
		Mirror: s.has("mirror"), Rewinds: int(s.option("rewinds", 0)),
	})
}

// restart reopens the log without the files that the words name. With "forget-start", its checkpoints are lost too.
func (s step) restart() {
	v := s.log.View()
	logStart, highWatermark := v.LogStartOffset, v.HighWatermark
	v.Release()
	s.must(s.log.Close())
	for _, word := range s.words {
		if word == "forget-start" {
			logStart = -1
		} else {
			s.must(s.disk.Remove("/data/t-0/" + word))
		}
	}
	s.openLog(logStart, highWatermark)
}

// newLocalDisk turns the replica into an empty follower, as if it were that of another broker.
func (s step) newLocalDisk() {
	s.must(s.log.Close())
	s.must(s.disk.RemoveAll("/data"))
	s.openLog(-1, -1)
	s.setRole(Role{Duty: Following, LeaderEpoch: s.currentRole().LeaderEpoch})
}

// newProcess restarts the broker. With "unrelated", its cluster does not remember the previous process.
func (s step) newProcess() {
	s.manager.Close()
	s.locked(func() {
		previous := s.identity.Writer
		s.identity.Process[0]++
		s.identity.BrokerEpoch += 10
		s.identity.Previous = &previous
		if s.has("unrelated") {
			s.identity.BrokerEpoch, s.identity.Previous = 1, nil
		}
	})
	s.startManager()
	s.manager.Apply(s.image, nil)
	step{world: s.world}.restart()
}

func (s step) damageSegment() {
	f, err := s.disk.OpenFile(fmt.Sprintf("/data/t-0/%020d.log", s.number(s.word(0))), os.O_RDWR, 0)
	s.must(err)
	_, err = f.WriteAt([]byte("damage"), record.HeaderSize)
	s.must(errors.Join(err, f.Close()))
}

// failCache makes the next operation of a kind fail on the files of the chunk cache.
func (s step) failCache() {
	kinds := map[string]vfs.OpKind{
		"mkdir": vfs.OpMkdir, "create": vfs.OpCreate, "write": vfs.OpWrite, "open": vfs.OpOpen, "read": vfs.OpRead,
	}
	s.disk.Add(vfs.Rule{Kind: kinds[s.word(0)], Name: "/cache/chunks", Skip: int(s.option("skip", 0))})
}

func (s step) configureTopic() {
	s.apply(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: s.word(0), Value: new(s.word(1)),
	})
}

func (s step) readObject(label string) []byte {
	data, _, err := s.direct.Store.Get(s.t.Context(), s.key(label))
	s.must(err)
	return data
}

func (s step) putObject(label string, data []byte) {
	s.must(s.direct.Store.Put(s.t.Context(), s.key(label), BodyOf(data)))
}

func (s step) removeObjects() {
	for _, label := range s.words {
		s.readObject(label) // fails the test for a wrong name
		s.must(s.direct.Store.Delete(s.t.Context(), []string{s.key(label)}))
	}
}

// flipBit changes an object at a position. A negative one counts from the end.
func (s step) flipBit() {
	data := s.readObject(s.word(0))
	position := int(s.number(s.word(1)))
	data[(position+len(data))%len(data)] ^= 1
	s.putObject(s.word(0), data)
}

// manifestOrSaved returns the stored manifest, or with "saved" the copy that the step "save" has made.
func (s step) manifestOrSaved() *Manifest {
	data := s.saved[manifestName]
	if !s.has("saved") {
		data = s.readObject(manifestName)
	}
	m := &Manifest{}
	s.must(document.Decode(data, m))
	return m
}

func (s step) editManifest(change func(*Manifest)) {
	m := s.manifestOrSaved()
	change(m)
	s.putObject(manifestName, document.Encode(m))
}

// paginate moves the first entries to a page, which a leader does only with many more.
func (s step) paginate() {
	s.editManifest(func(m *Manifest) {
		n := int(s.number(s.word(0)))
		name := objectName(m.Entries[0].Start, m.Owner.LeaderEpoch, pageSuffix)
		s.putObject(s.shorten(name), document.Encode(m.Entries[:n]))
		m.page(n, name)
	})
}

// editTrailer rewrites an object with the fields of the JSON object. "chunk-per-batch" does what a leader does only
// with megabytes, and "no-digests" forces a comparison batch by batch.
func (s step) editTrailer() {
	s.editManifest(func(m *Manifest) {
		e := &m.Entries[slices.IndexFunc(m.Entries, func(e Entry) bool { return s.shorten(e.Object) == s.word(0) })]
		t, err := s.direct.Trailer(s.t.Context(), testPartition, *e)
		s.must(err)
		batches := s.readObject(s.word(0))[:e.Size]
		if s.has("chunk-per-batch") {
			t.Chunks = chunkPerBatch(batches)
		}
		for i := range t.Chunks {
			if s.has("no-digests") {
				t.Chunks[i].Digest = ""
			}
		}
		if s.json != nil {
			s.must(json.Unmarshal(s.json, t))
		}
		encoded := document.Encode(t)
		e.TrailerSize = int64(len(encoded))
		s.putObject(s.word(0), binary.BigEndian.AppendUint64(append(batches, encoded...), uint64(len(encoded))))
	})
}

func chunkPerBatch(data []byte) (chunks []Chunk) {
	position := int64(0)
	for b := range record.Batches(data) {
		var digest history.Digest
		digest.Add(b)
		c := Chunk{Position: position, Start: b.BaseOffset(), Digest: digest.String()}
		c.add(b)
		chunks = append(chunks, c)
		position += c.Size
	}
	return chunks
}

// read waits for a remote read, or with "once" makes a single attempt.
func (s step) read() (string, error) {
	v := s.log.View()
	defer v.Release()
	q := Query{
		Offset: s.number(s.word(0)), Bound: s.option("bound", v.EndOffset), MaxBytes: int(s.option("bytes", 1<<20)),
		MinOneBatch: s.has("min-one"),
	}
	began := time.Now()
	var records *Records
	attempt := func() (err error) {
		records, err = s.worker.Read(v, q)
		synctest.Wait() // downloads then reach the store in the same order in every run
		return err
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), 4550*time.Millisecond) // between two attempts
	defer cancel()
	if s.has("once") {
		if err := attempt(); err != nil {
			return fmt.Sprintf("%d wake-ups", s.wakeUps), err
		}
	} else if err := await(ctx, attempt); err != nil {
		return "", err
	}
	defer records.Release()
	defer records.Release() // it is idempotent
	data, err := records.Data.ReadAll(nil)
	result := fmt.Sprintf("at %d %s in %d bytes", records.Offset, describeBatches(data), len(data))
	if len(records.Aborted) > 0 {
		result += fmt.Sprint(", aborted ", records.Aborted)
	}
	if records.progress == doneWithItem {
		result += ", chunk finished"
	}
	if waited := time.Since(began); waited > 0 {
		result += fmt.Sprint(", after ", waited)
	}
	return result, err
}

// describeBatches omits an incomplete last batch.
func describeBatches(data []byte) string {
	var all []string
	for b, err := range record.Batches(data) {
		if err == nil {
			all = append(all, fmt.Sprintf("%d-%d", b.BaseOffset(), b.NextOffset()))
		}
	}
	return fmt.Sprint(all)
}

// lookUp searches for a timestamp. That of the step and that of the result are relative to firstMs.
func (s step) lookUp(search func(context.Context, *log.View, int64) (log.Found, bool, error)) (string, error) {
	v := s.log.View()
	defer v.Release()
	ctx, cancel := context.WithTimeout(WithClient(s.t.Context(), 7), 5*time.Second)
	defer cancel()
	found, ok, err := search(ctx, v, firstMs+s.number(s.word(0)))
	if !ok {
		return "not remote", err
	}
	return fmt.Sprintf("offset %d, timestamp %d, epoch %d", found.Offset, found.Timestamp-firstMs, found.Epoch), err
}

func (s step) stateFrom() (string, error) {
	state, err := s.worker.StateFrom(s.t.Context(), s.option("start", 0), s.number(s.word(0)))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%v, producers %s, local records are kept: %t",
		state.Remote, describeProducers(state.Producers), state.Replaced == log.Discard), nil
}

func describeProducers(snapshot []byte) string {
	table, err := producer.ParseSnapshot(snapshot)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(slices.Sorted(maps.Keys(table.ByID)))
}

// report returns what the broker tells operators.
func (s step) report() (string, error) {
	m := s.manager
	stats := m.Stats()
	var reports [][]any
	for _, r := range m.Report(func(string) bool { return true }) {
		reports = append(reports, []any{
			r.Topic, r.Partition, r.LogStart, r.RemoteEnd, r.LocalStart, r.HighWatermark, r.RemoteBytes, r.LagBytes,
			r.LagSegments, r.OldestPending, r.Error,
		})
	}
	text := fmt.Sprintf("%v, highest remote %d, remote bytes %d, lag %d bytes in %d, conflicts %d, damaged %d, failing %d",
		reports, s.worker.HighestRemote(s.currentRole().LeaderEpoch),
		stats.RemoteBytes, stats.LagBytes, stats.LagSegments, stats.Conflicts, stats.Damaged, stats.Failing)
	if description, lockedOut := m.SecondWriter(); description != "" {
		text += fmt.Sprintf(", second writer, lockedOut=%t", lockedOut)
	}
	if discarded := m.Discarded(); len(discarded) > 0 {
		var shown []string
		for _, d := range discarded {
			shown = append(shown, fmt.Sprintf("{%s %d %d %d %d %d %s %t %t %s}", d.Topic, d.Partition, d.From, d.To, d.Bytes,
				d.Time, d.Cause, d.Requested, d.Lost, d.Dir))
		}
		text += fmt.Sprint(", discarded ", shown)
	}
	none := func(string) bool { return false }
	if len(m.Report(none))+len(m.Problems(none)) > 0 {
		s.t.Error("a topic that was not selected is reported, want nothing")
	}
	return text, nil
}

func (s step) repair() (string, error) {
	result, err := s.operator().Repair(s.t.Context(), testPartition, RepairOptions{
		Data: s.has("data"), DryRun: s.has("dry-run"), EndOffset: s.option("end", 0), Progress: func(int64) {},
	})
	return fmt.Sprintf("%+v", result), err
}
