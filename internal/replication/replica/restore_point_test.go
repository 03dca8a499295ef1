package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestARestorePointLimitsCompactionAsSoonAsTheLogsAreLoaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.withDirtyTopic()
		n.must(n.m.Close(t.Context(), 7))
		n.start(func(o *Options) {
			o.KeptForPoint = func(kafka.TopicIDPartition) (extension.PointPosition, bool) {
				return extension.PointPosition{Stable: 1, End: 1}, true
			}
		})
		l, _ := n.m.o.Dirs.Log("t", 0)
		if d, _, err := l.Dirtiness(time.Now()); err != nil || d.Uncleanable != 1 {
			t.Errorf("the cleaner may compact up to offset %d (%v), want 1", d.Uncleanable, err)
		}
	})
}
