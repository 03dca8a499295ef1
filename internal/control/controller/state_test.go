package controller

import (
	"errors"
	"reflect"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestReplacingAllSettingsKeepsTheClusterState(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.start(1)
	want := metadata.ClusterState{Incarnation: 2, RetentionPausedUntil: 3, PurgeBefore: 4, Acknowledged: []string{"a:5"}}
	k.must(k.c.ChangeState(k.at(), extension.StateChange{
		Incarnation: &want.Incarnation, RetentionPausedUntil: &want.RetentionPausedUntil,
	}))
	k.must(k.c.ChangeState(k.at(), extension.StateChange{PurgeBefore: &want.PurgeBefore, Acknowledged: want.Acknowledged}))
	replace := &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeBroker,
		Configs:      []kmsg.AlterConfigsRequestResourceConfig{{Name: "min.insync.replicas", Value: new("1")}},
	}}}
	if err := outcomeOf(t, k.must(k.c.AlterConfigs(k.at(), replace))); err != nil {
		t.Fatal(err)
	}
	k.reloadFromSnapshot()
	if got := k.c.Image().ClusterState(); !reflect.DeepEqual(got, want) {
		t.Errorf("the state is %+v, want %+v", got, want)
	}
}

func TestInvalidChangesOfTheClusterStateAreRejected(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.must(k.c.ChangeState(k.at(), extension.StateChange{Incarnation: new(int64(2))}))
	for name, change := range map[string]extension.StateChange{
		"a lower store epoch":       {Incarnation: new(int64(1))},
		"a negative pause":          {RetentionPausedUntil: new(int64(-1))},
		"a negative purge":          {PurgeBefore: new(int64(-1))},
		"too many acknowledgements": {Acknowledged: make([]string, 2*maxConfigLength)},
	} {
		if result := k.c.ChangeState(k.at(), change); !errors.Is(result.Err, ErrInvalidRequest) {
			t.Errorf("%s: got %v, want ErrInvalidRequest", name, result.Err)
		}
	}
}
