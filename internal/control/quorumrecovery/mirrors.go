package quorumrecovery

import (
	"github.com/stelelog/stele/internal/protocol/extension"
)

// forgottenStateChanges is more than the lost quorum can have added to the state epoch of a mirrored topic.
const forgottenStateChanges = 10_000

// pauseMirrors pauses all mirroring until an operator has checked it. The lost quorum may have promoted a topic that
// this copy of the metadata still shows as rewinding, and its leaders would then discard everything that was written
// since.
func (p *planner) pauseMirrors() {
	for _, link := range p.old.MirrorLinks().All() {
		if link.State == extension.MirrorFollowing {
			paused := *link
			paused.State = extension.MirrorPaused
			p.add(paused.Record())
		}
		p.warn("the mirror link %s copies nothing until `stele mirror resume %[1]s`; first check its topics "+
			"with `stele mirror status %[1]s`, because a later promotion or reversal is forgotten, and a "+
			"later mirror has become a writable topic", link.Name)
	}
	for _, state := range p.old.MirroredTopics().All() {
		if state.Copying() || state.Promoting() {
			paused := state.Entering(extension.MirrorPaused)
			// A forced promotion to the stored restore point would discard those records too. That point can be from a
			// later state epoch than this copy knows.
			paused.StateEpoch += forgottenStateChanges
			paused.HistoryEpoch = paused.StateEpoch
			p.add(paused.Record())
		}
	}
}
