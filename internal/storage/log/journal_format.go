package log

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"slices"
)

// A journal file is a sequence of records, one for each sync. All numbers are big-endian.
//
//	record: id (20 bytes), length of the entries (4), CRC-32C of the entries (4), entries
//	entry:  kind (1), length of the segment's name (2), the name, position (8), length of the bytes (4), the bytes
//
// All records of a file have the id of the first one. What follows them is zeros, or is left from earlier generations.
const (
	journalIDSize     = 20
	journalHeaderSize = journalIDSize + 8
	// journalOverlap is the number of bytes before the new ones that an entry repeats; see replayEntry.
	journalOverlap = 16
)

// overlapAt returns the number of bytes that an entry for a position repeats. The first batch of a segment follows none.
func overlapAt(position int64) int64 { return min(position, journalOverlap) }

// journalID is the generation of a file (8 bytes), the random bytes of its process (8), and the CRC-32C of both. The random
// bytes keep a producer from sending values that would pass for records once the file is reused. Generation 0
// marks an unused file.
type journalID [journalIDSize]byte

func newJournalID(generation uint64, salt [8]byte) (id journalID) {
	binary.BigEndian.PutUint64(id[:], generation)
	copy(id[8:], salt[:])
	binary.BigEndian.PutUint32(id[16:], crc32.Checksum(id[:16], castagnoli))
	return id
}

func (id journalID) generation() uint64 { return binary.BigEndian.Uint64(id[:]) }

// withGeneration returns the ID that the same process has given, or would give, to another generation.
func (id journalID) withGeneration(generation uint64) journalID {
	return newJournalID(generation, [8]byte(id[8:]))
}

// idOf returns the ID at the start of a file. A file that has never had a record is unused, even if its creation was
// interrupted.
func idOf(file []byte) (id journalID, valid bool) {
	if len(file) <= journalIDSize {
		return id, true
	}
	id = journalID(file)
	return id, id == id.withGeneration(id.generation())
}

// entryKind is the type of a journalEntry.
type entryKind byte

const (
	entryAppend entryKind = 1 // has batches of a segment
	entryCancel entryKind = 2 // cancels all earlier entries of a segment
)

// journalEntry is a change of one segment.
type journalEntry struct {
	kind entryKind
	// segment is the path of a .log file within the log directory.
	segment string
	// position is where the new batches begin in the file.
	position int64
	// data is the bytes before position that overlapAt counts, and the new batches.
	data []byte
}

// appendHeader appends all of the entry to dst, except for its data, which has size bytes.
func (e journalEntry) appendHeader(dst []byte, size int) []byte {
	dst = append(dst, byte(e.kind))
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(e.segment)))
	dst = append(dst, e.segment...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.position))
	return binary.BigEndian.AppendUint32(dst, uint32(size))
}

// entryOverhead is the size of an entry without its name and data.
const entryOverhead = 1 + 2 + 8 + 4

// readJournalEntry returns the encoded entry for the bytes [from, to) of a segment. It overwrites buffer if that is large enough.
func readJournalEntry(buffer []byte, file io.ReaderAt, name string, from, to int64) ([]byte, error) {
	size := int(to - from + overlapAt(from))
	entry := slices.Grow(buffer[:0], entryOverhead+len(name)+size)
	entry = journalEntry{kind: entryAppend, segment: name, position: from}.appendHeader(entry, size)
	data := entry[len(entry) : len(entry)+size]
	if n, err := file.ReadAt(data, from-overlapAt(from)); n < size {
		return nil, err
	}
	return entry[:len(entry)+size], nil
}

// sealJournalRecord fills in the header of a record.
func sealJournalRecord(record []byte, id journalID) {
	entries := record[journalHeaderSize:]
	copy(record, id[:])
	binary.BigEndian.PutUint32(record[len(id):], uint32(len(entries)))
	binary.BigEndian.PutUint32(record[len(id)+4:], crc32.Checksum(entries, castagnoli))
}

// journalContent is what a journal file has.
type journalContent struct {
	generation uint64
	// entries are those after the last damage. An earlier one could have been cancelled by a record that is lost.
	entries []journalEntry
	// damaged is set if the ID is invalid, or an invalid record precedes a valid one. A crash can tear only the last.
	damaged bool
}

// parseJournalFile returns what a file has. The entries refer to its bytes. other is the journal's other file, or nil.
func parseJournalFile(file, other []byte) (content journalContent) {
	id, valid := idOf(file)
	if !valid {
		// Whether the damage precedes or follows the other file's entries decides whether it may have cancelled them.
		otherID, _ := idOf(other)
		id = otherID.withGeneration(otherID.generation() + 1)
		if isNewer := bytes.Contains(file, id[:]); !isNewer {
			return journalContent{damaged: true}
		}
		content.damaged = true
	}
	content.generation = id.generation()
	if content.generation == 0 {
		return content
	}
	skipped := false
	for len(file) > 0 {
		entries, size, valid := parseJournalRecord(file, id)
		if valid && skipped {
			content.damaged = true
			content.entries = nil
			skipped = false
		}
		if valid {
			content.entries = append(content.entries, entries...)
			file = file[size:]
			continue
		}
		// This is usually the end. After damage, later records can still be replayed.
		next := bytes.Index(file[1:], id[:])
		if next < 0 {
			break
		}
		skipped = true
		file = file[1+next:]
	}
	return content
}

// parseJournalRecord parses the record at the start of data, and returns its size in bytes.
func parseJournalRecord(data []byte, id journalID) (entries []journalEntry, size int, valid bool) {
	if len(data) < journalHeaderSize || !bytes.HasPrefix(data, id[:]) {
		return nil, 0, false
	}
	length := int64(binary.BigEndian.Uint32(data[len(id):]))
	checksum := binary.BigEndian.Uint32(data[len(id)+4:])
	body := data[journalHeaderSize:]
	if length > int64(len(body)) || crc32.Checksum(body[:length], castagnoli) != checksum {
		return nil, 0, false
	}
	for body = body[:length]; len(body) > 0; {
		var e journalEntry
		e, body, valid = parseJournalEntry(body)
		if !valid {
			return nil, 0, false
		}
		entries = append(entries, e)
	}
	return entries, journalHeaderSize + int(length), valid
}

func parseJournalEntry(data []byte) (e journalEntry, rest []byte, valid bool) {
	if len(data) < entryOverhead {
		return e, nil, false
	}
	e.kind = entryKind(data[0])
	nameLength := int(binary.BigEndian.Uint16(data[1:]))
	if len(data) < entryOverhead+nameLength {
		return e, nil, false
	}
	data = data[3:]
	e.segment = string(data[:nameLength])
	data = data[nameLength:]
	e.position = int64(binary.BigEndian.Uint64(data))
	size := int64(binary.BigEndian.Uint32(data[8:]))
	data = data[12:]
	if size > int64(len(data)) {
		return e, nil, false
	}
	e.data = data[:size]
	isAppend := e.kind == entryAppend && e.position >= 0 && size >= overlapAt(e.position)
	return e, data[size:], isAppend || e.kind == entryCancel
}
