package dump

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

// DumpOptions selects the content and format of a dump.
type DumpOptions struct {
	Records bool // write records in addition to batch headers
	JSON    bool // write one JSON object per line instead of text
}

// Dump writes the contents of files, partition directories or data directories to out. It continues after corruption
// and returns all of it as one error at the end. A path that cannot be dumped stops it with an *ArgumentError.
func Dump(out io.Writer, paths []string, o DumpOptions) error {
	d := &dumper{DumpOptions: o, out: out, fs: vfs.OS()}
	for _, path := range paths {
		if err := d.path(path); err != nil {
			return err
		}
	}
	return errors.Join(d.bad...)
}

// dumper prints files. It parses indexes and snapshots itself, because package log rejects the corrupt files that a
// dump must be able to show.
type dumper struct {
	DumpOptions
	out io.Writer
	fs  vfs.FS
	bad []error
}

// line writes one entry, as text or as a JSON object that includes the file name.
func (d *dumper) line(path, kind, text string, fields map[string]any) error {
	if !d.JSON {
		_, err := fmt.Fprintln(d.out, "  "+text)
		return err
	}
	fields["file"], fields["kind"] = path, kind
	return json.NewEncoder(d.out).Encode(fields)
}

// broken records corruption and reports it inline.
func (d *dumper) broken(path, format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	d.bad = append(d.bad, fmt.Errorf("%s: %s", path, text))
	return d.line(path, "problem", "! "+text, map[string]any{"text": text})
}

func (d *dumper) file(path string) error {
	kind := dumpKind(path)
	if kind < 0 {
		return badArgument("log dump: %s is not a supported file type (%s)", path, strings.Join(dumpable, ", "))
	}
	if !d.JSON {
		fmt.Fprintln(d.out, humanize.OneLine(path))
	}
	switch dumpable[kind] {
	case ".log", ".checkpoint", segmentObject:
		return d.segment(path)
	case savedManifest:
		return d.replacedLog(path)
	}
	data, err := vfs.ReadFile(d.fs, path)
	if err != nil {
		return fmt.Errorf("log dump: %w", err)
	}
	switch dumpable[kind] {
	case ".index":
		return d.entries(path, data, 8, func(i int, e []byte) error {
			offset, position := d.base(path)+int64(binary.BigEndian.Uint32(e)), int64(binary.BigEndian.Uint32(e[4:]))
			return d.line(path, "index", fmt.Sprintf("offset %d position %d", offset, position),
				map[string]any{"offset": offset, "position": position})
		})
	case ".timeindex":
		return d.entries(path, data, 12, func(i int, e []byte) error {
			timestamp, offset := int64(binary.BigEndian.Uint64(e)), d.base(path)+int64(binary.BigEndian.Uint32(e[8:]))
			return d.line(path, "timeindex", fmt.Sprintf("timestamp %d offset %d", timestamp, offset),
				map[string]any{"timestamp": timestamp, "offset": offset})
		})
	case ".txnindex":
		return d.entries(path, data, 34, func(i int, e []byte) error {
			be := binary.BigEndian
			producer, first, last, stable :=
				int64(be.Uint64(e[2:])), int64(be.Uint64(e[10:])), int64(be.Uint64(e[18:])), int64(be.Uint64(e[26:]))
			return d.line(path, "abortedTransaction",
				fmt.Sprintf("version %d producer %d first offset %d last offset %d last stable offset %d", be.Uint16(e),
					producer, first, last, stable),
				map[string]any{
					"producerId": producer, "firstOffset": first, "lastOffset": last, "lastStableOffset": stable,
				})
		})
	case ".snapshot":
		return d.producers(path, data)
	case "leader-epoch-checkpoint":
		return d.epochs(path, data)
	case "-offset-checkpoint":
		return d.offsets(path, data)
	case extension.FileRaftState:
		return d.raftState(path, data)
	case "meta.properties":
		return d.metaProperties(path, data)
	case "quorum-state", quorum.KeptQuorumState:
		return d.quorumState(path, data)
	case log.CleanShutdownName:
		text := strings.TrimSpace(string(data))
		return d.line(path, "cleanShutdown", humanize.Text(text), map[string]any{"text": text})
	}
	text := strings.TrimSpace(string(data))
	return d.line(path, "partitionMetadata", strings.ReplaceAll(text, "\n", "  "), map[string]any{"text": text})
}

// base returns the base offset in a file name.
func (d *dumper) base(path string) int64 {
	digits, _, _ := strings.Cut(filepath.Base(path), ".")
	base, _ := strconv.ParseInt(digits, 10, 64)
	return base
}

// entries iterates over fixed-size entries. It skips trailing zeros, which Kafka preallocates.
func (d *dumper) entries(path string, data []byte, size int, show func(int, []byte) error) error {
	for i := 0; len(data) >= size; i++ {
		if allZero(data) && i > 0 {
			return nil
		}
		if err := show(i, data[:size]); err != nil {
			return err
		}
		data = data[size:]
	}
	if len(data) > 0 && !allZero(data) {
		return d.broken(path, "%d bytes after the last entry", len(data))
	}
	return nil
}

func allZero(data []byte) bool {
	for _, b := range data {
		if b != 0 {
			return false
		}
	}
	return true
}

func (d *dumper) producers(path string, data []byte) error {
	const header, size = 10, 46
	be := binary.BigEndian
	if len(data) < header {
		return d.broken(path, "producer snapshot is truncated: %d bytes", len(data))
	}
	if got, want := crc32.Checksum(data[6:], crc32.MakeTable(crc32.Castagnoli)), be.Uint32(data[2:]); got != want {
		if err := d.broken(path, "CRC is %08x, expected %08x", got, want); err != nil {
			return err
		}
	}
	return d.entries(path, data[header:], size, func(_ int, e []byte) error {
		id, producerEpoch, sequence := int64(be.Uint64(e)), int16(be.Uint16(e[8:])), int32(be.Uint32(e[10:]))
		offset, delta, timestamp := int64(be.Uint64(e[14:])), int32(be.Uint32(e[22:])), int64(be.Uint64(e[26:]))
		coordinator, txn := int32(be.Uint32(e[34:])), int64(be.Uint64(e[38:]))
		return d.line(path, "producer",
			fmt.Sprintf("producer %d epoch %d last sequence %d last offset %d offset delta %d timestamp %d coordinator epoch %d transaction since %s",
				id, producerEpoch, sequence, offset, delta, timestamp, coordinator, humanize.Number(txn)),
			map[string]any{
				"producerId": id, "producerEpoch": producerEpoch, "lastSequence": sequence, "lastOffset": offset,
				"offsetDelta": delta, "timestamp": timestamp, "coordinatorEpoch": coordinator,
				"transactionFirstOffset": txn,
			})
	})
}

func (d *dumper) epochs(path string, data []byte) error {
	cache, err := leaderepoch.Parse(data)
	if err != nil {
		return d.broken(path, "%v", err)
	}
	for _, e := range cache.Entries() {
		if err := d.line(path, "leaderEpoch",
			fmt.Sprintf("leader epoch %d starts at offset %d", e.Epoch, e.StartOffset),
			map[string]any{"leaderEpoch": e.Epoch, "startOffset": e.StartOffset}); err != nil {
			return err
		}
	}
	return nil
}

// offsets prints an offset checkpoint file.
func (d *dumper) offsets(path string, data []byte) error {
	positions, err := log.ParseCheckpoint(data)
	if err != nil {
		return d.broken(path, "%v", err)
	}
	partitions := slices.SortedFunc(maps.Keys(positions), func(a, b kafka.TopicPartition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	for _, tp := range partitions {
		if err := d.line(path, "offset", fmt.Sprintf("%s offset %d", tp, positions[tp]), map[string]any{
			"topic": tp.Topic, "partition": tp.Partition, "offset": positions[tp],
		}); err != nil {
			return err
		}
	}
	return nil
}

func (d *dumper) metaProperties(path string, data []byte) error {
	m, err := metadata.ParseMetaProperties(data)
	if err != nil {
		return d.broken(path, "%v", err)
	}
	node, directory := int64(-1), ""
	if m.NodeID != nil {
		node = int64(*m.NodeID)
	}
	if m.DirectoryID != kafka.ZeroUUID {
		directory = m.DirectoryID.String()
	}
	return d.line(path, "metaProperties",
		fmt.Sprintf("version %d cluster %s node %s directory %s", m.Version, humanize.Text(m.ClusterID),
			humanize.Number(node), humanize.Text(directory)),
		map[string]any{"version": m.Version, "clusterId": m.ClusterID, "nodeId": node, "directoryId": directory})
}

func (d *dumper) quorumState(path string, data []byte) error {
	q, err := metadata.ParseQuorumState(data)
	if err != nil {
		return d.broken(path, "%v", err)
	}
	return d.line(path, "quorumState",
		fmt.Sprintf("leader %s epoch %d voted for %s voters %v version %d", humanize.Number(int64(q.LeaderID)),
			q.LeaderEpoch, humanize.Number(int64(q.VotedID)), q.CurrentVoters, q.DataVersion),
		map[string]any{
			"leaderId": q.LeaderID, "leaderEpoch": q.LeaderEpoch, "votedId": q.VotedID, "voters": q.CurrentVoters,
			"version": q.DataVersion,
		})
}

func (d *dumper) raftState(path string, data []byte) error {
	st, err := quorum.ParseState(data)
	if err != nil {
		return d.broken(path, "%v", err)
	}
	text, err := json.Marshal(st)
	if err != nil {
		return err
	}
	return d.line(path, "raftState", string(text), map[string]any{"state": st})
}

// segment prints the batches of a log segment or metadata snapshot.
func (d *dumper) segment(path string) error {
	decode := decoderFor(path)
	size, err := batchBytes(path)
	if err != nil {
		return fmt.Errorf("log dump: %w", err)
	}
	err = fsck.ScanSegment(d.fs, path, func(position int64, b record.Batch) error {
		if err := d.batch(path, position, b); err != nil {
			return err
		}
		if !d.Records {
			return nil
		}
		for r, err := range b.Records(record.Limits{MaxDecompressed: maxDumpedBatch}) {
			if err != nil {
				return d.broken(path, "position %d: %v", position, err)
			}
			if err := d.record(path, b, r, decode); err != nil {
				return err
			}
		}
		return nil
	})
	if corrupt, ok := errors.AsType[*log.CorruptError](err); ok {
		if corrupt.Offset == size {
			return nil // the trailer of a segment object follows
		}
		return d.broken(path, "position %d: %v", corrupt.Offset, corrupt.Err)
	}
	if err != nil {
		return fmt.Errorf("log dump: %w", err)
	}
	return nil
}

func (d *dumper) batch(path string, position int64, b record.Batch) error {
	var marks []string
	if b.IsTransactional() {
		marks = append(marks, "transactional")
	}
	if b.IsControl() {
		marks = append(marks, "control")
	}
	if horizon, ok := b.DeleteHorizon(); ok {
		marks = append(marks, fmt.Sprintf("delete horizon %d", horizon))
	}
	producer := ""
	if b.HasProducerID() {
		producer = fmt.Sprintf(" producer %d epoch %d sequence %d-%d", b.ProducerID(), b.ProducerEpoch(),
			b.BaseSequence(), b.LastSequence())
	}
	text := fmt.Sprintf(
		"batch %d-%d leader epoch %s records %d position %d bytes %d codec %v timestamp %d (%v) crc %08x%s %s",
		b.BaseOffset(), b.LastOffset(), humanize.Number(int64(b.PartitionLeaderEpoch())), b.Count(), position,
		b.Length(), b.Codec(), b.MaxTimestamp(), b.TimestampType(), b.CRC(), producer, strings.Join(marks, " "))
	return d.line(path, "batch", strings.TrimSpace(text), map[string]any{
		"baseOffset": b.BaseOffset(), "lastOffset": b.LastOffset(), "leaderEpoch": b.PartitionLeaderEpoch(),
		"count": b.Count(), "position": position, "size": b.Length(),
		"codec": b.Codec().String(), "maxTimestamp": b.MaxTimestamp(), "timestampType": b.TimestampType().String(),
		"crc": b.CRC(), "producerId": b.ProducerID(), "producerEpoch": b.ProducerEpoch(),
		"baseSequence": b.BaseSequence(), "lastSequence": b.LastSequence(), "isTransactional": b.IsTransactional(),
		"isControl": b.IsControl(),
	})
}

func (d *dumper) record(path string, b record.Batch, r *record.Record, decode decoder) error {
	offset, timestamp := b.OffsetOf(r), b.TimestampOf(r)
	if b.IsControl() {
		decode = decodeControl
	}
	if decode != nil {
		name, value := decode(b, r)
		text, err := json.Marshal(value)
		if err != nil {
			return err
		}
		return d.line(path, "record", fmt.Sprintf("| offset %d timestamp %d %s %s", offset, timestamp, name, text),
			map[string]any{"offset": offset, "timestamp": timestamp, "type": name, "payload": value})
	}
	var headers []humanize.JSONHeader
	shown := ""
	for _, h := range r.Headers {
		header := humanize.JSONHeader{Key: string(h.Key)}
		header.Value, header.ValueBase64 = humanize.JSONText(h.Value)
		headers = append(headers, header)
		shown += fmt.Sprintf(" header %q=%s", h.Key, quoted(h.Value))
	}
	fields := map[string]any{"offset": offset, "timestamp": timestamp}
	put := func(name string, data []byte) {
		text, encoded := humanize.JSONText(data)
		if fields[name] = text; encoded != "" {
			fields[name+"Base64"] = encoded
		}
	}
	put("key", r.Key)
	put("value", r.Value)
	if headers != nil {
		fields["headers"] = headers
	}
	return d.line(path, "record", fmt.Sprintf("| offset %d timestamp %d key %s value %s%s", offset, timestamp,
		quoted(r.Key), quoted(r.Value), shown), fields)
}

// quoted formats bytes as null, a quoted string, or base64.
func quoted(data []byte) string {
	text, encoded := humanize.JSONText(data)
	switch {
	case text != nil:
		return strconv.Quote(*text)
	case encoded != "":
		return "base64:" + base64.StdEncoding.EncodeToString(data)
	}
	return "null"
}

// maxDumpedBatch bounds the decompressed bytes of a batch whose records are printed.
const maxDumpedBatch = 128 << 20

// dumpable lists the supported file name suffixes, in output order.
var dumpable = []string{
	"meta.properties", log.CleanShutdownName, "-offset-checkpoint", "quorum-state", quorum.KeptQuorumState,
	extension.FileRaftState, ".checkpoint",
	".log", ".index", ".timeindex", ".txnindex", ".snapshot", "leader-epoch-checkpoint", "partition.metadata",
	segmentObject, savedManifest,
}

func dumpKind(path string) int {
	base := filepath.Base(path)
	return slices.IndexFunc(dumpable, func(kind string) bool { return strings.HasSuffix(base, kind) })
}

// path dumps a file or the supported files of a directory. Partition subdirectories are only listed.
func (d *dumper) path(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return badArgument("log dump: %w", err)
	}
	if !info.IsDir() {
		return d.file(path)
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return fmt.Errorf("log dump: %w", err)
	}
	var names, partitions []string
	for _, entry := range entries {
		switch {
		case entry.IsDir() && partitionDir.MatchString(entry.Name()):
			partitions = append(partitions, entry.Name())
		case strings.HasSuffix(entry.Name(), savedManifest): // its objects are in the directory too
		case !entry.IsDir() && dumpKind(entry.Name()) >= 0:
			names = append(names, entry.Name())
		}
	}
	if len(names) == 0 && len(partitions) > 0 {
		return badArgument("log dump: %s is a data directory: name a partition in it, such as %s", path,
			filepath.Join(path, partitions[len(partitions)-1]))
	}
	if len(names) == 0 {
		return badArgument(
			"log dump: %s holds no supported file: name a data directory, or a partition such as stele-data/orders-0",
			path)
	}
	slices.SortStableFunc(names, func(a, b string) int { return dumpKind(a) - dumpKind(b) })
	for _, name := range names {
		if err := d.file(filepath.Join(path, name)); err != nil {
			return err
		}
	}
	for _, name := range partitions {
		if err := d.line(filepath.Join(path, name), "partition", filepath.Join(path, name),
			map[string]any{}); err != nil {
			return err
		}
	}
	return nil
}
