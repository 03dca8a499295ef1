package restorepoint

import (
	"log/slog"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestTheNeedsOfLinksSurviveARestartWithTheirTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, logger := vfs.NewMem(), slog.New(slog.DiscardHandler)
		keeper := OpenNeedsKeeper(disk, "/", logger, func([]extension.PointNeed, time.Time) {})
		go keeper.Run(t.Context())
		synctest.Wait()
		want := savedNeeds{time.Now().UnixMilli(), []extension.PointNeed{{TopicID: kafka.UUID{1}, Stable: []int64{7}}}}
		keeper.set(want.Needs)
		<-time.After(time.Second) // so that the time of the restart differs from the saved time

		var got savedNeeds
		OpenNeedsKeeper(disk, "/", logger, func(needs []extension.PointNeed, at time.Time) {
			got = savedNeeds{at.UnixMilli(), needs}
		})
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v after a restart, want %+v", got, want)
		}
	})
}
