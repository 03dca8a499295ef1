package metrics

import (
	"sort"
	"sync"
)

// Readiness tracks the conditions for a node to be ready. Each may change either way. It is safe for concurrent use.
type Readiness struct {
	mu      sync.Mutex
	reasons map[string]string // why each condition is unmet; "" if met
	explain map[string]func() string
}

// NewReadiness returns a readiness with one condition, which is unmet for the given reason.
func NewReadiness(condition, reason string) *Readiness {
	return &Readiness{reasons: map[string]string{condition: reason}, explain: map[string]func() string{}}
}

// Met marks a condition as met.
func (r *Readiness) Met(condition string) { r.set(condition, "") }

// NotMet marks a condition as unmet. Operators see only the reason, which must be a whole sentence and not empty.
func (r *Readiness) NotMet(condition, reason string) { r.set(condition, reason) }

func (r *Readiness) set(condition, reason string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reasons[condition] = reason
}

// Explain sets a callback that computes the reason whenever an unmet condition is reported. It must not call r. nil
// restores the reason given to NotMet.
func (r *Readiness) Explain(condition string, how func() string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if how == nil {
		delete(r.explain, condition)
		return
	}
	r.explain[condition] = how
}

// Missing returns the reasons of the unmet conditions, sorted. It is empty if the node is ready.
func (r *Readiness) Missing() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []string
	for condition, reason := range r.reasons {
		if how := r.explain[condition]; how != nil && reason != "" {
			reason = how()
		}
		if reason != "" {
			out = append(out, reason)
		}
	}
	sort.Strings(out)
	return out
}
