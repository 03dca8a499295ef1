package extension

import (
	"encoding/binary"
	"math"
	"time"
)

// HealthCause says why the controller has taken leadership from a broker. docs/design/health.md has the evidence for
// each. Tools branch on the values, so they are never renamed.
type HealthCause string

// The causes for which a broker is fenced: it leads nothing and leaves all ISRs.
const (
	CauseExited       HealthCause = "exited"
	CauseUnresponsive HealthCause = "unresponsive"
	CauseExpired      HealthCause = "session-expired"
)

// The causes for which a broker is demoted: it keeps running, and leads only where no other in-sync replica can.
const (
	CauseDiskStalled HealthCause = "disk-stalled"
	CauseCrashing    HealthCause = "crashing"
	CauseUnreachable HealthCause = "unreachable"
)

// Description returns the cause as a clause about the broker.
func (c HealthCause) Description() string {
	switch c {
	case CauseExited:
		return "it closed its connection and refuses new ones"
	case CauseUnresponsive:
		return "it responds to neither its neighbors nor the controller"
	case CauseExpired:
		return "its session expired"
	case CauseDiskStalled:
		return "one of its log directories stalled or was very slow"
	case CauseCrashing:
		return "it keeps crashing"
	case CauseUnreachable:
		return "its link to another broker was broken"
	}
	return string(c) // written by a later version
}

// Demotion is the controller's decision that a running broker should not lead. The zero value means that it may.
type Demotion struct {
	Cause HealthCause `json:"cause"`
	// HealthyPeriodMs is the time for which the broker must run without a fault before it leads again.
	HealthyPeriodMs int64 `json:"healthyPeriodMs"`
}

// InForce reports whether the broker is demoted.
func (d Demotion) InForce() bool { return d.Cause != "" }

// HealthyPeriod returns HealthyPeriodMs as a duration.
func (d Demotion) HealthyPeriod() time.Duration {
	return time.Duration(d.HealthyPeriodMs) * time.Millisecond
}

// Explanation says why the broker is demoted and for how long, as a clause about it.
func (d Demotion) Explanation() string {
	return d.Cause.Description() + "; it leads again once it has been healthy for " + d.HealthyPeriod().String()
}

// Encode returns the value of TagDemotion.
func (d Demotion) Encode() []byte {
	if !d.InForce() {
		return []byte{}
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(d.HealthyPeriodMs)), d.Cause...)
}

// DecodeDemotion reads a value of TagDemotion. One that has no cause ends the demotion.
func DecodeDemotion(value []byte) Demotion {
	const periodBytes = 4
	if len(value) <= periodBytes {
		return Demotion{}
	}
	period := min(binary.BigEndian.Uint32(value), math.MaxInt32)
	return Demotion{Cause: HealthCause(value[periodBytes:]), HealthyPeriodMs: int64(period)}
}

// A broker keeps crashing if it has started without a preceding clean shutdown CrashLoopCount times within
// InterruptionMemory. One or two such starts are what a power failure or a forced restart leaves.
const CrashLoopCount = 3

// SickDirectory is a log or metadata directory whose disk has stalled or is very slow.
type SickDirectory struct {
	Path string `json:"path"`
	// Stalled is set if an operation has exceeded log.dir.stall.timeout.ms. Otherwise the disk is very slow.
	Stalled bool `json:"stalled"`
	// ForMs is the time since the node has noticed the fault.
	ForMs int64 `json:"forMs"`
	// MetadataOnly is set for a metadata directory that is not a log directory too.
	MetadataOnly bool `json:"metadataOnly,omitempty"`
}

// Problem returns the fault as a clause.
func (d SickDirectory) Problem() string {
	if d.Stalled {
		return "the disk of " + d.Path + " has stalled"
	}
	return "the disk of " + d.Path + " is very slow"
}
