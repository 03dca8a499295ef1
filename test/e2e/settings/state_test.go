package settings

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	private "github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A non-incremental AlterConfigs removes every setting that it does not list. It must not end the retention pause that
// follows a restore, nor undo any other state.
func TestClusterStateTakesEffectAndSurvivesAlterConfigs(t *testing.T) {
	farFuture := new(int64(9_000_000_000_000))
	for name, state := range map[string]struct {
		change  extension.StateChange
		given   string
		observe func(*cluster) bool
	}{
		"retention pause": {extension.StateChange{RetentionPausedUntil: farFuture}, "log.retention.hours=1", not(expires)},
		"purge":           {extension.StateChange{PurgeBefore: farFuture}, quickDeletion, deletesDiscarded},
		"incarnation": {extension.StateChange{Incarnation: new(int64(3))}, quickTier, func(c *cluster) bool {
			uploads(c)
			m, _, err := c.bucket().Manifest(c.t.Context(), c.partition())
			return err == nil && m.Owner.Incarnation == 3
		}},
		"acknowledgement": {extension.StateChange{Acknowledged: []string{"skew-1:2"}}, "", func(c *cluster) bool {
			resp, err := call[kmsg.Response](c, private.NodeStatus.Request(private.None{}))
			c.Must(err)
			status, err := private.NodeStatus.Result(resp)
			return err == nil && slices.Contains(status.Acknowledged, "skew-1:2")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := probe{given: state.given, nodes: 1, observe: state.observe}
			if p.run(t, change{}) {
				t.Error("the behaviour also occurs without the state")
			}
			p.observe = func(c *cluster) bool {
				c.Must(c.do(private.ChangeState.Request(state.change)))
				c.Must(c.do(&kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
					ResourceType: kmsg.ConfigResourceTypeBroker,
					Configs:      []kmsg.AlterConfigsRequestResourceConfig{{Name: "min.insync.replicas", Value: new("1")}},
				}}}))
				advance(0.3)
				return state.observe(c)
			}
			if !p.run(t, change{}) {
				t.Error("the state has no effect after AlterConfigs, want it to stay in force")
			}
		})
	}
}
