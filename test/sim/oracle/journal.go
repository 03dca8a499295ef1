package oracle

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"path"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
)

// Each log directory has two journal files. A file is a sequence of records, and all numbers are big-endian:
//
//	record: generation (8 bytes), random bytes (8), CRC-32C of both (4), length (4), CRC-32C of the entries (4), entries
//	entry:  kind (1), length of the segment's name (2), the name, position (8), length (4), bytes
const (
	journalIDSize     = 20
	journalHeaderSize = 28
	// journalOverlap is how many of an entry's bytes repeat what the segment has before the entry's position.
	journalOverlap = 16
	// entryCancel is the kind of entry that cancels the earlier entries of its segment.
	entryCancel = 2
)

// Journal has the appends that the journals of a host have made durable, by the path of their segment.
type Journal map[string][]journalAppend

type journalAppend struct {
	position  int
	preceding []byte // what the segment must have before position
	batches   []byte
}

// ReadJournal reads the journals of all log directories. It changes no file.
func ReadJournal(disks *vfs.Mem) Journal {
	j := Journal{}
	for _, dir := range LogDirs {
		var files [][]byte
		for _, name := range []string{".stele-journal-0", ".stele-journal-1"} {
			file, _ := vfs.ReadFile(disks, path.Join(dir, name)) // a clean shutdown removes the files
			if isJournalInUse(file) {
				files = append(files, file)
			}
		}
		slices.SortFunc(files, bytes.Compare) // a file begins with its generation
		for _, file := range files {
			j.addFile(dir, file)
		}
	}
	return j
}

func isJournalInUse(file []byte) bool {
	if len(file) < journalHeaderSize {
		return false
	}
	generation, checksum := binary.BigEndian.Uint64(file), binary.BigEndian.Uint32(file[16:])
	return generation > 0 && crc32.Checksum(file[:16], castagnoli) == checksum
}

// addFile adds the records of a file, up to the first record that is torn or is left from an earlier generation.
func (j Journal) addFile(dir string, file []byte) {
	id := file[:journalIDSize]
	for len(file) >= journalHeaderSize && bytes.HasPrefix(file, id) {
		length := int(binary.BigEndian.Uint32(file[journalIDSize:]))
		checksum := binary.BigEndian.Uint32(file[journalIDSize+4:])
		file = file[journalHeaderSize:]
		if length > len(file) || crc32.Checksum(file[:length], castagnoli) != checksum {
			return
		}
		j.addEntries(dir, file[:length])
		file = file[length:]
	}
}

// addEntries adds the entries of a record whose checksum is right. It panics if the broker has encoded them wrongly.
func (j Journal) addEntries(dir string, entries []byte) {
	take := func(n int) []byte {
		taken := entries[:n]
		entries = entries[n:]
		return taken
	}
	for len(entries) > 0 {
		kind := take(1)[0]
		nameLength := int(binary.BigEndian.Uint16(take(2)))
		name := path.Join(dir, string(take(nameLength)))
		position := int(binary.BigEndian.Uint64(take(8)))
		dataLength := int(binary.BigEndian.Uint32(take(4)))
		data := take(dataLength)
		if kind == entryCancel {
			delete(j, name)
		} else {
			j[name] = append(j[name], journalAppend{position, data[:journalOverlap], data[journalOverlap:]})
		}
	}
}

// apply returns the content of a segment with the journal's appends. It may overwrite content.
func (j Journal) apply(name string, content []byte) []byte {
	for _, a := range j[name] {
		continuesSegment := a.position <= len(content) && bytes.HasSuffix(content[:a.position], a.preceding)
		if !continuesSegment {
			break // a fault has damaged the segment
		}
		overwritten := copy(content[a.position:], a.batches)
		content = append(content, a.batches[overwritten:]...)
	}
	return content
}
