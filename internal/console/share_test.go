package console_test

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/test/harness"
)

func TestAShareGroupIsShownResetAndDeleted(t *testing.T) {
	t.Parallel()
	s := start(t, "share.coordinator.state.topic.num.partitions=1")
	adm, offsets := kadm.NewClient(s.fill(30)), kadm.Offsets{}
	offsets.AddOffset("orders", 0, 3, -1)
	harness.Eventually(t, time.Minute, 20*time.Millisecond, func() error {
		results, err := adm.AlterShareGroupOffsets(t.Context(), "workers", offsets)
		if err != nil {
			return err
		}
		return results["orders"][0]
	})
	s.expect(200, "/groups", nil, "workers", "<td>share</td>", `<td class="n">7</td>`)
	s.expect(200, "/group?id=workers", nil, "Start offset", "orders-0", "<dd>7 <small>records")
	s.expect(200, "/group/reset?id=workers&to=8", nil, "Start offset", "skips 5")
	s.expect(200, "/group/reset?id=workers", form("offsets=orders:0=8"), "--offsets orders:0=3")
	s.expect(200, "/group?id=workers", nil, "<dd>2 <small>records")
	s.expect(200, "/group/delete?id=workers", form(""), "share.auto.offset.reset")
	s.expect(200, "/group/delete?id=workers", form("confirm=workers"), "No groups")
}
