package consumer

import (
	"context"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestCloseReturnsAfterARebalanceCallbackHasPanicked(t *testing.T) {
	for _, name := range []string{"OnAssigned", "OnRevoked", "OnLost"} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			panicked := false
			callback := func(own string) func(context.Context, []TopicPartition) {
				return func(context.Context, []TopicPartition) {
					if own == name && !panicked {
						panicked = true
						panic(name)
					}
				}
			}
			v.subscribe(func(o *Options) {
				o.OnAssigned, o.OnRevoked, o.OnLost = callback("OnAssigned"), callback("OnRevoked"), callback("OnLost")
			})
			defer func() {
				v.want("panic", recover(), name)
				hangs := time.AfterFunc(time.Minute, func() { panic("expected Close to return") })
				defer hangs.Stop()
				v.ok(v.Close(t.Context()))
			}()
			v.consume(time.Second)
			v.reassign(0)
			v.consume(4 * time.Second)
			v.removeMember()
			v.consume(4 * time.Second)
		})
	}
}

func TestBlockedCallbackLosesThePartitions(t *testing.T) {
	for _, name := range []string{"OnReset", "OnError"} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			assigned := -1
			callback := func(own string) {
				if own == name && assigned < 0 {
					<-time.After(20 * time.Second)
					assigned = len(v.Assignment())
				}
			}
			v.fail(kmsg.Fetch, codeTopicDenied)
			v.subscribe(shortIntervals, func(o *Options) { o.OnReset = func(ResetEvent) { callback("OnReset") } })
			o := ProcessOptions{OnError: func(error) { callback("OnError") }}
			v.ok(v.Process(v.within(time.Minute), new(handled).taking(0, nil), o))
			v.want("partitions after twice the poll interval", assigned, "0")
			v.wantCommits("[10 10]")
		})
	}
}
