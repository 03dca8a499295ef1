//go:build synctests

package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/test/recording"
)

func TestRecordIncidents(t *testing.T) {
	if recording.Dir() == "" {
		t.Skip("set RECORD_INCIDENTS to the directory for the snapshots")
	}
	for i, in := range incidents {
		t.Run(in.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newStage(t, uint64(i), 1+i%hostCount)
				s.play(in)
				recording.Save(t, s.client, in.name, "billing", "hasty")
			})
		})
	}
}
