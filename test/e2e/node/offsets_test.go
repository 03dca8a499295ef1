package node

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
)

// If two records share the max timestamp, ListOffsets returns the first.
func TestFirstOfEqualMaxTimestampsIsReturned(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	for base := int64(0); base < 20; base += 10 {
		var records []rec
		for i := base; i < base+10; i++ {
			at := stamp + i
			if i == 7 || i == 18 {
				at = stamp + 1000
			}
			records = append(records, rec{at, nil, []byte("v")})
		}
		c.mustProduce(tp, 0, batch(record.BuilderOptions{}, records...))
	}
	c.wantOffset(tp, -3, found{7, stamp + 1000, 0})
}

// ListOffsets rejects special timestamps introduced by later versions; -2 works
// in v1, without an epoch.
func TestTimestampsOfLaterVersionsAreRejected(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	c.mustProduce(tp, 0, exampleA())
	since := map[int64]int16{-1: 1, -2: 1, -3: 7, -4: 8, -5: 9, -6: 11, -7: 99, -100: 99}
	for version := int16(1); version <= 11; version++ {
		for timestamp, from := range since {
			want := int16(0)
			if version < from {
				want = 35
			}
			p := c.offset(version, tp, 0, timestamp, -1)
			if p.ErrorCode != want || (want != 0 && (p.Offset != -1 || p.Timestamp != -1 || p.LeaderEpoch != -1)) {
				t.Errorf("v%d, timestamp %d: %+v, want error %d", version, timestamp, p, want)
			}
			if timestamp == -2 && (p.Offset != 0 || (version >= 4 && p.LeaderEpoch != 0) ||
				(version < 4 && p.LeaderEpoch != -1)) {
				t.Errorf("v%d, earliest: %+v", version, p)
			}
		}
	}
}

// ListOffsets rejects every entry of a duplicated partition and serves the others.
func TestDuplicatePartitionInListOffsetsIsRejected(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(3)
	req := offsetsRequest(tp, -1, -1, 0, 1, 0)
	req.Topics = append(req.Topics, offsetsRequest(tp, -1, -2, 2, 0).Topics...)
	var got []string
	for _, out := range do[*kmsg.ListOffsetsResponse](c, 7, req).Topics {
		for _, p := range out.Partitions {
			got = append(got, fmt.Sprintf("%d:%d:%d", p.Partition, p.ErrorCode, p.Offset))
		}
	}
	if want := "[0:42:-1 1:0:0 0:42:-1 2:0:0 0:42:-1]"; fmt.Sprint(got) != want {
		t.Errorf("%v, want %s", got, want)
	}
}

// Timestamp lookups return the exact record within plain and compressed batches.
func TestLookupByTimeFindsRecordsInsideBatches(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	for _, codec := range []record.Codec{record.None, record.Gzip, record.Zstd} {
		tp := c.topic(1)
		for base := int64(0); base < 20; base += 10 {
			var records []rec
			for i := base; i < base+10; i++ {
				records = append(records, rec{i + 1, nil, []byte("v")})
			}
			c.mustProduce(tp, 0, batch(record.BuilderOptions{Codec: codec}, records...))
		}
		for _, version := range []int16{1, 4, 7} {
			for target := int64(0); target <= 20; target++ {
				want := found{max(target, 1) - 1, max(target, 1), 0}
				if version < 4 {
					want.epoch = -1
				}
				p := c.offset(version, tp, 0, target, -1)
				if got := (found{p.Offset, p.Timestamp, p.LeaderEpoch}); p.ErrorCode != 0 || got != want {
					t.Errorf("%v, v%d, target %d: error %d, %+v, want %+v", codec, version, target, p.ErrorCode, got,
						want)
				}
			}
		}
	}
}

// A timestamp lookup past the last record, or in an empty or fully deleted log, returns
// -1 for offset, timestamp and epoch without an error.
func TestLookupPastTheNewestRecordFindsNothing(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	data, empty, deleted := c.topic(1), c.topic(1), c.topic(1)
	records := batch(record.BuilderOptions{}, rec{1000, nil, nil}, rec{2000, nil, nil})
	c.mustProduce(data, 0, records)
	c.mustProduce(deleted, 0, batch(record.BuilderOptions{}, rec{1000, nil, nil}, rec{2000, nil, nil}))
	c.mustDeleteRecords(deleted, 2)
	for name, tp := range map[string]topic{"data": data, "empty": empty, "deleted": deleted} {
		for version := int16(1); version <= 11; version++ {
			if p := c.offset(version, tp, 0, 3000, -1); p.ErrorCode != 0 || p.Offset != -1 || p.Timestamp != -1 ||
				p.LeaderEpoch != -1 {
				t.Errorf("%s, v%d: %+v", name, version, p)
			}
		}
	}
	c.wantOffset(deleted, 500, found{-1, -1, -1})
}

// After DeleteRecords moves the log start into a batch, a fetch there returns the whole
// batch and a fetch below is out of range, including after a restart or kill -9.
func TestLogStartInsideABatchReturnsTheWholeBatch(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1)
	c.mustProduce(tp, 0, plain(10, stamp))
	c.mustDeleteRecords(tp, 4)
	check := func(when string) {
		t.Helper()
		c := n.dial(t)
		c.led(tp, 1)
		if p := c.offset(4, tp, 0, -2, -1); p.Offset != 4 {
			t.Errorf("%s: earliest %d, want 4", when, p.Offset)
		}
		if found := batches(t, c.stored(tp, 4)); len(found) != 1 || found[0].BaseOffset() != 0 ||
			found[0].Count() != 10 {
			t.Errorf("%s: fetch at 4 has %d batches", when, len(found))
		}
		if p := c.fetch(12, at(tp, 3)); p.ErrorCode != 1 {
			t.Errorf("%s: fetch at 3: error %d, want 1", when, p.ErrorCode)
		}
	}
	check("at once")
	n.Kill()
	n.Run(t)
	check("after a kill")
	n.Restart(t)
	check("after a clean restart")
	n.Kill()
	n.Run(t)
	check("after another kill")
}

// The max timestamp lookup finds the exact record, including in compressed batches and
// after a restart, and nothing in an empty log or after deletion.
func TestMaxTimestampLookupFindsTheExactRecord(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	empty := c.topic(1)
	var topics []topic
	for _, codec := range []record.Codec{record.None, record.Gzip, record.Snappy, record.LZ4, record.Zstd} {
		tp := c.topic(1)
		c.mustProduce(tp, 0, batch(record.BuilderOptions{Codec: codec}, rec{10, nil, nil}, rec{30, nil, nil},
			rec{20, nil, nil}))
		c.mustProduce(tp, 0, batch(record.BuilderOptions{Codec: codec}, rec{5, nil, nil}))
		topics = append(topics, tp)
	}
	for range 2 {
		for _, tp := range topics {
			c.wantOffset(tp, -3, found{1, 30, 0})
		}
		c.wantOffset(empty, -3, found{-1, -1, -1})
		n.Restart(t)
		c = n.dial(t)
		for _, tp := range append(topics, empty) {
			c.led(tp, 1)
		}
	}
	c.mustDeleteRecords(topics[0], 4)
	c.wantOffset(topics[0], -3, found{-1, -1, -1})
}

// ListOffsets v0 is not advertised, and using it closes the connection.
func TestListOffsetsV0ClosesTheConnection(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	versions := do[*kmsg.ApiVersionsResponse](c, 3, kmsg.NewPtrApiVersionsRequest())
	for _, api := range versions.ApiKeys {
		if api.ApiKey == 2 && api.MinVersion != 1 {
			t.Errorf("ListOffsets is advertised from %d", api.MinVersion)
		}
	}
	c.send(0, offsetsRequest(tp, -1, -1, 0))
	c.closed()
}

// DeleteRecords rejects unknown partitions, internal topics and offsets beyond the end,
// treats -1 as the high watermark, and keeps the request order.
func TestDeleteRecordsIsValidated(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(2)
	c.mustProduce(tp, 0, plain(10, stamp))
	if p := c.deleteRecords(tp, 11); p.ErrorCode != 1 || p.LowWatermark != -1 {
		t.Errorf("above the end: %+v", p)
	}
	if p := c.deleteRecords(tp, -2); p.ErrorCode != 1 || p.LowWatermark != -1 {
		t.Errorf("offset -2: %+v", p)
	}
	if p := c.deleteRecords(topic{name: "no-such-topic"}, 0); p.ErrorCode != 3 {
		t.Errorf("unknown topic: %+v", p)
	}
	if p := c.deleteRecords(tp, 5); p.ErrorCode != 0 || p.LowWatermark != 5 {
		t.Errorf("to 5: %+v", p)
	}
	if p := c.deleteRecords(tp, 3); p.ErrorCode != 0 || p.LowWatermark != 5 {
		t.Errorf("back to 3: %+v", p)
	}
	if p := c.deleteRecords(tp, -1); p.ErrorCode != 0 || p.LowWatermark != 10 {
		t.Errorf("to the high watermark: %+v", p)
	}
	if p := c.deleteRecords(c.topic(1, "cleanup.policy=compact"), 0); p.ErrorCode != 44 {
		t.Errorf("compacted topic: %+v", p)
	}
}

// An acknowledged DeleteRecords survives an immediate kill -9, both in mid-segment and
// at the log end.
func TestLogStartSurvivesAKill(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	inside, all := c.topic(1), c.topic(1)
	for _, tp := range []topic{inside, all} {
		c.mustProduce(tp, 0, plain(10, stamp))
		c.mustProduce(tp, 0, plain(10, stamp))
	}
	c.mustDeleteRecords(inside, 13)
	c.mustDeleteRecords(all, 20)
	n.Kill()
	n.Run(t)
	c = n.dial(t)
	for tp, from := range map[topic]int64{inside: 13, all: 20} {
		c.led(tp, 1)
		if p := c.offset(11, tp, 0, -2, -1); p.ErrorCode != 0 || p.Offset != from {
			t.Errorf("%s: the log starts at %d, error %d; want %d", tp.name, p.Offset, p.ErrorCode, from)
		}
		if p := c.fetch(11, at(tp, from-1)); p.ErrorCode != 1 {
			t.Errorf("%s: reading at %d: error %d", tp.name, from-1, p.ErrorCode)
		}
		if base := c.mustProduce(tp, 0, exampleA()); base != 20 {
			t.Errorf("%s: the next batch is at %d", tp.name, base)
		}
	}
}
