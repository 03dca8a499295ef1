package node

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/metadata"
)

// serveInSync is /readyz, and also fails until the broker's replicas have rejoined their ISRs once since the start. An
// orchestrator that waits for it before it stops the next node never takes two replicas of a partition out of the ISR.
// Later ISR changes are ignored, or one slow follower would make its node unready.
func (h *httpPart) serveInSync(w http.ResponseWriter, _ *http.Request) {
	missing := h.readiness.Missing()
	if len(missing) == 0 && h.broker.lifecycle != nil && !h.caughtUp.Load() {
		if count, example := outsideISR(h.broker.lifecycle.Image(), h.id); count > 0 {
			missing = []string{fmt.Sprintf("this broker is still catching up, so do not stop another node yet; replicas "+
				"that are not in sync yet: %d, such as %s", count, example)}
		} else {
			h.caughtUp.Store(true)
		}
	}
	if len(missing) > 0 {
		http.Error(w, strings.Join(missing, "\n"), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "in sync")
}

// outsideISR counts the replicas of a broker that have a leader to catch up with. Those that a reassignment is adding
// do not count, because their partitions are complete without them.
func outsideISR(image *metadata.Image, broker int32) (count int, example string) {
	for name, t := range image.Topics().All() {
		for _, p := range t.Partitions().All() {
			isEstablishedReplica := slices.Contains(p.Replicas, broker) && !slices.Contains(p.AddingReplicas, broker)
			if p.Leader != metadata.NoLeader && isEstablishedReplica && !slices.Contains(p.ISR, broker) {
				count, example = count+1, fmt.Sprint(name, "-", p.ID)
			}
		}
	}
	return count, example
}
