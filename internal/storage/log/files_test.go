package log

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
)

// After one batch and a clean shutdown, the files match Kafka's format byte for byte.
func TestFilesAfterACleanStopMatchKafka(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{})
	x.topic = [16]byte{1, 2, 3}
	x.open().append(batchA)
	x.close()
	want := batchA.Clone()
	want.SetPartitionLeaderEpoch(0)
	for name, content := range map[string][]byte{
		"00000000000000000000.log":       want,
		"00000000000000000000.index":     {},
		"00000000000000000000.timeindex": unhex("0000018bcfe56805 00000001"),
		"00000000000000000002.snapshot":  unhex("0001 48674bc7 00000000"),
		"leader-epoch-checkpoint":        []byte("0\n1\n0 0\n"),
		"partition.metadata":             []byte("version: 0\ntopic_id: AQIDAAAAAAAAAAAAAAAAAA"),
	} {
		if got := x.file(name); !bytes.Equal(got, content) {
			t.Errorf("%s holds %x, want %x", name, got, content)
		}
	}
	if x.exists("00000000000000000000.txnindex") {
		t.Error("there is a transaction index")
	}
}

// Sixteen batches of 1000 bytes at an interval of 4096 make index entries at batches 6, 11 and 16.
func TestIndexEntriesFollowTheInterval(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	for i := range 16 {
		x.append(exactly(1000, ts0+int64(i)))
	}
	x.close()
	want := "0000000500001388" + "0000000a00002710" + "0000000f00003a98"
	if got := hex.EncodeToString(x.file("00000000000000000000.index")); got != want {
		t.Errorf("index %s, want %s", got, want)
	}
	entries, err := index.ParseTimeIndex(x.file("00000000000000000000.timeindex"))
	if err != nil || fmt.Sprint(entries) != fmt.Sprint([]index.TimeEntry{
		{Timestamp: ts0 + 5, RelativeOffset: 5}, {Timestamp: ts0 + 10, RelativeOffset: 10},
		{Timestamp: ts0 + 15, RelativeOffset: 15},
	}) {
		t.Errorf("time index %v, %v", entries, err)
	}
}

// Decreasing timestamps yield one time index entry, written on close.
func TestFallingTimestampsYieldOneTimeIndexEntry(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	for i := range 5 {
		x.append(batch(1, 100, ts0-int64(i)))
	}
	x.close()
	entries, err := index.ParseTimeIndex(x.file("00000000000000000000.timeindex"))
	if err != nil || fmt.Sprint(entries) != fmt.Sprint([]index.TimeEntry{{Timestamp: ts0, RelativeOffset: 0}}) {
		t.Errorf("time index %v, %v", entries, err)
	}
}

// An idempotent producer's snapshot matches the reference encoding.
func TestProducerSnapshotMatchesTheReferenceEncoding(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open(startAt(100))
	p := &producer.Table{}
	p.Appended(idempotent(4000, 5, 0, 2, false), 0)
	st := p.ByID[4000]
	st.Count = 0
	st.Remember(producer.BatchMetadata{
		FirstSequence: 8, LastSequence: 9, OffsetDelta: 1, LastOffset: 105, Timestamp: ts0 + 5,
	})
	st.CoordinatorEpoch, st.LastTimestamp = 3, ts0+5
	p.Appended(idempotent(4001, 0, 0, 1, true), 0)
	st = p.ByID[4001]
	st.Count, st.CoordinatorEpoch, st.TxnFirstOffset, st.LastTimestamp = 0, 0, 110, ts0
	want := unhex(`0001 fc134988 00000002
		0000000000000fa0 0005 00000009 0000000000000069 00000001 0000018bcfe56805 00000003 ffffffffffffffff
		0000000000000fa1 0000 ffffffff ffffffffffffffff 00000000 0000018bcfe56800 00000000 000000000000006e`)
	if got := producer.FormatSnapshot(p); !bytes.Equal(got, want) {
		t.Errorf("snapshot\n%x, want\n%x", got, want)
	}
	back, err := producer.ParseSnapshot(want)
	if err != nil || !bytes.Equal(producer.FormatSnapshot(&back), want) {
		t.Errorf("reading it back: %v", err)
	}
	x.append(idempotent(4000, 5, 0, 10, false))
	x.close()
	back, err = producer.ParseSnapshot(x.file("00000000000000000110.snapshot"))
	if err != nil {
		t.Fatal(err)
	}
	if m, ok := back.ByID[4000].LastBatch(); !ok ||
		m != (producer.BatchMetadata{
			FirstSequence: 0, LastSequence: 9, OffsetDelta: 9, LastOffset: 109, Timestamp: ts0 + 9,
		}) {
		t.Errorf("last batch %+v", m)
	}
}
