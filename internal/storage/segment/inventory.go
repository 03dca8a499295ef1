package segment

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Inventory is the content of the file extension.FileInventory. It shows two kinds of damage that leave Kafka's files
// well-formed: a changed index of aborted transactions, and a segment that was removed where Kafka's cleaner has left gaps.
//
// The file may be missing or out of date. An entry therefore counts only for a segment that still has the listed size.
type Inventory struct {
	// CleanedTo is the cleaner's checkpoint at the time of writing, or -1.
	CleanedTo int64           `json:"cleanedTo"`
	Segments  []ListedSegment `json:"segments"`
}

// ListedSegment is a segment with batches in an Inventory.
type ListedSegment struct {
	Base int64 `json:"base"`
	Size int64 `json:"size"`
	// TxnIndexCRC is the result of TxnIndexCRC, which is 0 for a segment without aborted transactions.
	TxnIndexCRC uint32 `json:"txnIndexCRC,omitempty"`
}

// TxnIndexCRC returns the checksum of the content of a .txnindex file.
func TxnIndexCRC(content []byte) uint32 { return crc32.ChecksumIEEE(content) }

// Format returns the content of the file: a line of JSON, and a line with its checksum.
func (v Inventory) Format() []byte {
	line, _ := json.Marshal(v) // numbers cannot fail
	return withChecksum(line)
}

func withChecksum(line []byte) []byte {
	return fmt.Appendf(nil, "%s\n%08x\n", line, crc32.ChecksumIEEE(line))
}

// ReadInventory returns the inventory of the partition directory dir, whose files are names. The result is empty if the
// file is missing, unreadable or corrupt, because a log is complete without it.
func ReadInventory(fsys vfs.FS, dir string, names []string) (v Inventory) {
	if !slices.Contains(names, extension.FileInventory) {
		return Inventory{}
	}
	data, err := vfs.ReadFile(fsys, filepath.Join(dir, extension.FileInventory))
	line, _, _ := bytes.Cut(data, []byte("\n"))
	if err != nil || !bytes.Equal(data, withChecksum(line)) || json.Unmarshal(line, &v) != nil {
		return Inventory{}
	}
	return v
}

// find returns the index of a segment in v.Segments, or -1 if the segment is not listed with this size.
func (v Inventory) find(base, size int64) int {
	i, found := slices.BinarySearchFunc(v.Segments, base, func(s ListedSegment, base int64) int { return cmp.Compare(s.Base, base) })
	if !found || v.Segments[i].Size != size {
		return -1
	}
	return i
}

// CheckTxnIndex returns an error if a segment's index of aborted transactions, which has the given content, was changed
// since the segment was listed.
func (v Inventory) CheckTxnIndex(base, size int64, content []byte) error {
	if i := v.find(base, size); i >= 0 && v.Segments[i].TxnIndexCRC != TxnIndexCRC(content) {
		return fmt.Errorf("%s: does not match its checksum", TxnIndexName(base))
	}
	return nil
}

// listsSegmentAfter reports whether another segment was between s and the one that follows s now.
func (v Inventory) listsSegmentAfter(s SealedExtent) bool {
	i := v.find(s.Base, s.Size)
	return i >= 0 && i+1 < len(v.Segments) && v.Segments[i+1].Base < s.Next
}
