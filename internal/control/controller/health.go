package controller

import (
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// The files health*.go have all of the controller's failure detectors, and what follows from them.
// docs/design/health.md explains them, and extension.HealthCause names what each finds.
//
//   - health_fencing.go finds brokers that have stopped working: the process has exited, it hangs, or its session has
//     expired. Such a broker is fenced.
//   - health_demotion.go finds brokers that run but make bad leaders: a disk has stalled, the process keeps crashing, or
//     followers cannot reach it. Such a broker is demoted.
//   - health_links.go finds broken links between two running brokers, one of which is demoted too.
//   - health_leadership.go has the one rule for who should not lead. Besides demotions, it covers full disks and the
//     modes that an operator sets.
//
// Evidence is soft state, which a new active controller collects again. Verdicts are in the metadata log.

// health is the active controller's soft state about brokers that outlasts their incarnations; contact has the rest.
type health struct {
	history map[int32]*faultHistory
	review  leadershipReview
}

func newHealth() health {
	return health{
		history: map[int32]*faultHistory{},
		review:  leadershipReview{returning: map[int32]time.Time{}, awaited: map[int32]bool{}},
	}
}

// Fenced is the Reply of a Tick that fenced a broker.
type Fenced struct {
	Broker int32
	Epoch  int64
	Cause  extension.HealthCause
}
