package consumer

import (
	"testing"
	"time"
)

func TestSeekBackToARecordOfADeletedTopicIsRejected(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.MetadataMaxAge = time.Second }, tp0)
		v.take(3)
		v.recreate()
		<-time.After(5 * time.Second)
		wantIs(t, v.Seek(tp0, Position{Offset: 2}), ErrStalePosition)
		v.wantRecords(time.Second, 3)
		v.ok(v.Seek(tp0, Position{Offset: 2}))
	})
}

func TestMovesAreNotCommittedAfterOnResetHasPanicked(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		for partition, l := range v.logs {
			v.store(int32(partition), 3, 5)
			l.start = 7
		}
		v.subscribe(func(o *Options) { o.OnReset = func(ResetEvent) { panic("records were lost") } })
		defer func() {
			v.want("panic", recover(), "records were lost")
			v.ok(v.Close(t.Context()))
			v.wantCommits("[3 3]")
		}()
		v.consume(time.Minute)
	})
}

func TestUnfinishedRecordOfAFetchIsNotCommitted(t *testing.T) {
	for _, interruption := range []string{"panic", "Close"} {
		virtually(t, interruption, func(t *testing.T, v *virtualCluster) {
			v.assigned = []int32{0}
			v.subscribe()
			defer func() {
				_ = recover()
				v.ok(v.Close(t.Context()))
				v.want("committed offset", v.stored(0).offset, "3")
			}()
			f, err := v.Poll(t.Context())
			v.ok(err)
			for r := range f.Records() {
				if r.Offset < 3 {
					continue
				}
				if interruption == "panic" {
					panic("bad record")
				}
				v.ok(v.Close(t.Context()))
			}
		})
	}
}
