package node

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pierrec/lz4/v4"

	"github.com/stelelog/stele/internal/protocol/record"
)

// lz4Of compresses b into one LZ4 frame.
func lz4Of(t testing.TB, b []byte, options ...lz4.Option) []byte {
	t.Helper()
	var out bytes.Buffer
	w := lz4.NewWriter(&out)
	if err := w.Apply(options...); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(b); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// LZ4 frames with a content size, block checksums or a content checksum are accepted; linked
// blocks and wrong header or block checksums are rejected.
func TestLZ4FramesAreValidated(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	body := exampleA()[record.HeaderSize:]
	for name, options := range map[string][]lz4.Option{
		"content size":     {lz4.SizeOption(uint64(len(body))), lz4.ChecksumOption(false)},
		"block checksums":  {lz4.BlockChecksumOption(true), lz4.ChecksumOption(false)},
		"content checksum": {lz4.ChecksumOption(true)},
	} {
		tp := c.topic(1)
		if p := c.produce(9, tp, 0, withBody(exampleA(), 3, lz4Of(t, body, options...))); p.ErrorCode != 0 {
			t.Errorf("%s: error %d %s", name, p.ErrorCode, deref(p.ErrorMessage))
		} else if got := recordsOf(t, c.stored(tp, 0)); len(got) != 2 || got[1].value != "v2" {
			t.Errorf("%s: %+v", name, got)
		}
	}
	frame := exampleE()[record.HeaderSize:]
	header := bytes.Clone(frame)
	header[6] ^= 1
	linked := bytes.Clone(frame)
	linked[4] = 0x40
	checked := lz4Of(t, body, lz4.BlockChecksumOption(true), lz4.ChecksumOption(false))
	checked[len(checked)-5] ^= 1
	rejectAll(t, []rejection{
		{"wrong header checksum", withBody(exampleA(), 3, header), 87},
		{"linked blocks", withBody(exampleA(), 3, linked), 87},
		{"wrong block checksum", withBody(exampleA(), 3, checked), 87},
	})
}

// After seven batches, a retry of the third is a duplicate that returns its original offset and
// max timestamp; a retry of the second is out of order.
func TestOnlyTheLastFiveBatchesAreDuplicates(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	for sequence := range int32(7) {
		c.wantAppend(tp, idempotent(4000, 0, sequence, 1), 0, int64(sequence))
	}
	if p := c.produce(9, tp, 0, idempotent(4000, 0, 2, 1)); p.ErrorCode != 0 || p.BaseOffset != 2 ||
		p.LogAppendTime != stamp+2 {
		t.Errorf("sequence 2 again: %+v, want base offset 2, append time %d", p, stamp+2)
	}
	c.wantAppend(tp, idempotent(4000, 0, 1, 1), 45, -1)
}

// Sequence numbers wrap, so after four records from 2147483646 the next sequence is 2.
func TestSequencesWrap(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1)
	// On a new partition a producer must start at sequence 0. After a restart, its state may have expired.
	c.wantAppend(tp, idempotent(3000, 0, 0, 1), 0, 0)
	n.Restart(t)
	c = n.dial(t)
	c.led(tp, 1)
	high := resealed(put32(idempotent(4000, 0, 0, 4), atSequence, math.MaxInt32-1))
	c.wantAppend(tp, high, 0, 1)
	c.wantAppend(tp, high, 0, 1)
	c.wantAppend(tp, idempotent(4000, 0, 1, 1), 45, -1)
	c.wantAppend(tp, idempotent(4000, 0, 2, 1), 0, 5)
}

// After a clean restart or kill -9, the last sequence is a duplicate and the next
// is accepted.
func TestSequencesSurviveARestart(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1)
	next := int32(0)
	for _, again := range []func(){func() { n.Restart(t) }, func() { n.Kill(); n.Run(t) }, func() { n.Restart(t) }} {
		c.wantAppend(tp, idempotent(4000, 0, next, 2), 0, int64(next))
		again()
		c = n.dial(t)
		c.led(tp, 1)
		c.wantAppend(tp, idempotent(4000, 0, next, 2), 0, int64(next))
		next += 2
	}
	c.wantAppend(tp, idempotent(4000, 0, next, 2), 0, int64(next))
}

// With unordered timestamps, a lookup returns the first record at or after the target time that
// is not below the log start.
func TestLookupByTimeHandlesUnorderedTimestamps(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	for _, stamps := range [][]int64{{100, 90}, {80, 120}, {110}} {
		var records []rec
		for _, at := range stamps {
			records = append(records, rec{at, nil, nil})
		}
		c.mustProduce(tp, 0, batch(record.BuilderOptions{}, records...))
	}
	for target, want := range map[int64]found{
		85: {0, 100, 0}, 105: {3, 120, 0}, 119: {3, 120, 0}, 121: {-1, -1, -1}, -3: {3, 120, 0},
	} {
		c.wantOffset(tp, target, want)
	}
	c.mustDeleteRecords(tp, 1)
	c.wantOffset(tp, 85, found{1, 90, 0})
}

// Timestamp lookups and duplicate detection are unchanged after all indexes and
// snapshots are deleted.
func TestDeletedDerivedFilesChangeNoResult(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1, "segment.bytes=1048576")
	c.wantAppend(tp, idempotent(4000, 0, 0, 3), 0, 0)
	for i := range int64(4) {
		c.mustProduce(tp, 0, sized(400_000, stamp+100*i))
	}
	c.wantAppend(tp, idempotent(4000, 0, 3, 2), 0, 7)
	check := func(when string) {
		t.Helper()
		c.wantOffset(tp, stamp+150, found{5, stamp + 200, 0})
		c.wantOffset(tp, -3, found{6, stamp + 300, 0})
		c.wantAppend(tp, idempotent(4000, 0, 3, 2), 0, 7)
		if end := c.end(tp); end != 9 {
			t.Errorf("%s: the log ends at %d", when, end)
		}
	}
	check("before")
	n.Shutdown(t)
	gone := 0
	for _, kind := range []string{"*.index", "*.timeindex", "*.snapshot"} {
		files, err := filepath.Glob(n.path(tp.name, kind))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			if err := os.Remove(file); err != nil {
				t.Fatal(err)
			}
			gone++
		}
	}
	if gone < 5 {
		t.Fatalf("only %d files to delete", gone)
	}
	n.Run(t)
	c = n.dial(t)
	c.led(tp, 1)
	check("after")
}

// 300 random bytes appended to the active segment are truncated at startup with
// one warning, after both clean and unclean shutdowns.
func TestTrailingGarbageIsTruncated(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*node){"stopped": func(n *node) { n.Shutdown(t) }, "killed": (*node).Kill} {
		n := start(t)
		c := n.dial(t)
		tp := c.topic(1)
		c.mustProduce(tp, 0, plain(10, stamp))
		end(n)
		noise := make([]byte, 300)
		_, _ = rand.Read(noise)
		log, err := os.OpenFile(n.path(tp.name, "00000000000000000000.log"), os.O_APPEND|os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := log.Write(noise); err != nil {
			t.Fatal(err)
		}
		if err := log.Close(); err != nil {
			t.Fatal(err)
		}
		n.Run(t)
		c = n.dial(t)
		c.led(tp, 1)
		if end := c.end(tp); end != 10 {
			t.Errorf("%s: the log ends at %d, want 10", name, end)
		}
		warned := 0
		for line := range strings.Lines(n.Log()) {
			if strings.Contains(line, `"level":"WARN"`) && strings.Contains(line, "300") {
				warned++
			}
		}
		if warned != 1 {
			t.Errorf("%s: %d warnings count the 300 bytes:\n%s", name, warned, n.Log())
		}
		if base := c.mustProduce(tp, 0, exampleA()); base != 10 {
			t.Errorf("%s: the next batch is at %d", name, base)
		}
	}
}

// A record with an older timestamp is accepted right after a segment roll and
// does not change the max timestamp.
func TestOlderTimestampIsAcceptedAfterARoll(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1, "segment.bytes=1048576")
	c.mustProduce(tp, 0, sized(700_000, 1749554797000))
	c.mustProduce(tp, 0, sized(700_000, 1749554797191)) // rolls
	c.mustProduce(tp, 0, sized(1000, 1749554796970))
	c.wantOffset(tp, -3, found{1, 1749554797191, 0})
	c.wantOffset(tp, 1749554797100, found{1, 1749554797191, 0})
}

// Offsets stay contiguous across segments and restarts.
func TestOffsets_are_contiguous(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1, "segment.bytes=1048576")
	next := int64(0)
	for round := range 3 {
		for range 6 {
			if base := c.mustProduce(tp, 0, sized(300_000, stamp)); base != next {
				t.Fatalf("batch at %d, want %d", base, next)
			}
			next++
		}
		if round%2 == 0 {
			n.Kill()
			n.Run(t)
		} else {
			n.Restart(t)
		}
		c = n.dial(t)
		c.led(tp, 1)
		if end := c.end(tp); end != next {
			t.Fatalf("the log ends at %d, want %d", end, next)
		}
	}
	segments, err := filepath.Glob(n.path(tp.name, "*.log"))
	if err != nil || len(segments) < 3 {
		t.Fatalf("segments %s, %v", fmt.Sprint(segments), err)
	}
}
