package events

// Reasons of Finding.
const (
	WarningFound  Reason = "warning-found"
	CriticalFound Reason = "critical-found"
	FindingEnded  Reason = "finding-ended"
)

// FindingInfo names a problem that the cluster has found in itself. All events of one problem have the same Incident.
type FindingInfo struct {
	Incident string `detail:"incident"`
	Check    string `detail:"check"`
	Advice   string `detail:"advice,omit"`
}

func (FindingInfo) describe(Reason) (Kind, Cost, string) { return Finding, Cost{}, "" }
