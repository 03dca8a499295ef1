package coordinator

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/record"
)

// BenchmarkLoad is the load of a shard with 1,000,000 offsets, of 10,000 groups.
func BenchmarkLoad(b *testing.B) {
	p := newMemoryPartition()
	for g := range 10_000 {
		batch, id := record.NewBuilder(record.BuilderOptions{}), fmt.Sprint("group-", g)
		for partition := range int32(100) {
			key, value, err := group.EncodeRecord(&group.OffsetCommitRecord{
				Group: id, Topic: "orders", Partition: partition, Value: &group.OffsetCommitValue{ExpireTimestamp: -1},
			})
			if err := errors.Join(err, batch.Append(0, key, value, nil)); err != nil {
				b.Fatal(err)
			}
		}
		p.appendLocked(batch.Bytes(), 0)
	}
	b.ReportAllocs()
	for b.Loop() {
		r := newTestRuntime(p)
		for r.Activity().Loading > 0 {
			<-time.After(time.Millisecond)
		}
		r.Close()
	}
}
