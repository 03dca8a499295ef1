package replica

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// altering returns a batch after a change of its header, with a valid checksum.
func altering(b []byte, change func(header []byte)) []byte {
	const crcAt, attributesAt = 17, 21
	change(b[attributesAt:])
	binary.BigEndian.PutUint32(b[crcAt:], crc32.Checksum(b[attributesAt:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

func TestOnlyLocalBatchesThatAreAsProducedHaveAChecksum(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 2, 1)
	l := n.partition("t").log()
	plain := chain([2]int64{0, 0})
	withHorizon := altering(chain([2]int64{10, 0}), func(header []byte) { header[1] |= 0x40 })
	withGap := altering(chain([2]int64{20, 0}), func(header []byte) { header[5]++ }) // the last offset delta
	_, err := l.AppendAsFollower(slices.Concat(plain, withHorizon, withGap, chain([2]int64{31, 0})), 0)
	n.must(err)
	l.SetHighWatermark(5)
	n.must(l.AdvanceLogStart(5, "for the test"))
	v := l.View()
	defer v.Release()
	for offset, has := range map[int64]bool{4: false, 5: true, 10: false, 20: false, 31: true, 40: true, 41: false} {
		var want BatchChecksum
		if has {
			want = BatchChecksum{Offset: offset, CRC: record.Batch(plain).CRC()}
		}
		if got := checksumAt(v, offset); got != want {
			t.Errorf("the checksum at offset %d is %+v, want %+v", offset, got, want)
		}
	}
}

func TestFollowerSendsItsLastChecksumUntilALeaderAcceptsItsPosition(t *testing.T) {
	t.Parallel()
	n := formerLeader(t)
	p := n.partition("t")
	want := func(when string, sum BatchChecksum) FollowQuery {
		t.Helper()
		q, _ := p.followQuery(2)
		if q.LastBatch != sum {
			t.Errorf("%s the fetch has the checksum %+v, want %+v", when, q.LastBatch, sum)
		}
		return q
	}
	crc := record.Batch(stamped(5, 1000)).CRC()
	want("at first", BatchChecksum{9, crc})
	n.damageLastBatch()
	want("without another read of the log", BatchChecksum{9, crc})
	n.must(p.log().TruncateTo(5, "for the test"))
	q := want("after a truncation", BatchChecksum{4, crc})
	_, err := p.applyFetched(q, &Followed{HighWatermark: 5})
	n.must(err)
	want("after a response", BatchChecksum{})
}

func TestLeaderComparesAFollowersLastBatchByContent(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	same := record.Batch(stamped(5, 11000)).CRC() // of the offsets 10 to 14
	const future, rest = partitionstate.FutureReplicaID, "[15-19 e5]"
	for name, c := range map[string]struct {
		replica, lastEpoch int32
		sum                BatchChecksum
		want               string
	}{
		"same content":              {future, epochB, BatchChecksum{14, same}, rest},
		"other content":             {future, epochB, BatchChecksum{14, same + 1}, "div(2,10)"},
		"at the start of the epoch": {future, epochB, BatchChecksum{10, same + 1}, "div(2,10)"},
		"no checksum":               {future, epochB, BatchChecksum{}, rest},
		"no epoch":                  {future, -1, BatchChecksum{14, same + 1}, rest},
		"nothing to compare with":   {future, epochB, BatchChecksum{25, same}, rest},
		"a consumer":                {partitionstate.ConsumerID, epochB, BatchChecksum{14, same + 1}, rest},
		"the leader's own epoch":    {future, epochC, BatchChecksum{14, same}, rest},
		"an epoch not issued yet":   {future, epochC + 1, BatchChecksum{14, same}, "div(5,20)"},
	} {
		req := replicate(c.replica, 15)
		req.Partitions[0].LastFetchedEpoch, req.Partitions[0].LastBatch = c.lastEpoch, c.sum
		if got := n.fetch(req); got != c.want {
			t.Errorf("%s: the response is %s, want %s", name, got, c.want)
		}
	}
}
