package extension

import "github.com/stelelog/stele/internal/telemetry/activity"

// AdminSoftware is the client software name (KIP-511) of Stele's administrative tools. A broker that is at a connection
// limit still accepts a few short-lived connections with this name, so that an operator can see the limit and raise it.
// The name grants no permission.
const AdminSoftware = activity.AdminSoftware

// ConsumerSoftware is the client software name of package consumer. CommandClientID is the default client ID of the
// command line, which tells `stele consume` from an application that uses that package.
const (
	ConsumerSoftware = "stele-consumer"
	CommandClientID  = "stele"
)

// LimitUsage is how much of one of a node's limits is in use. docs/reference/limits.md lists them.
type LimitUsage struct {
	// Name is the setting, such as max.connections. A limit without a setting of its own has a name with hyphens.
	Name string `json:"name"`
	// Unit is UnitBytes, or the singular of what is counted, such as "connection".
	Unit string `json:"unit"`
	// Used can exceed Limit, for example after the limit was lowered.
	Used     int64    `json:"used"`
	Limit    int64    `json:"limit"`
	WhenFull WhenFull `json:"whenFull"`
	// LargestUser names what takes most of Used, and LargestUse is how much it takes. The three fields are unset if the
	// node does not know, or if the client may not describe that topic or group.
	LargestUser string   `json:"largestUser,omitempty"`
	UserKind    UserKind `json:"userKind,omitempty"`
	LargestUse  int64    `json:"largestUse,omitempty"`
	// GrowthPerHour is the rate at which clients have added state in each of the last hours, for state that expires
	// only after days. Projected is the use at which expiry would balance that rate. Both are 0 for other limits.
	GrowthPerHour int64 `json:"growthPerHour,omitempty"`
	Projected     int64 `json:"projected,omitempty"`
}

// UnitBytes is the LimitUsage.Unit of memory.
const UnitBytes = "byte"

// WhenFull says what a node does at a limit.
type WhenFull string

// Only a limit that rejects is a problem by itself. The others can be full on a healthy node.
const (
	Rejects WhenFull = "rejects" // requests or connections fail
	Evicts  WhenFull = "evicts"  // something that the clients can do without is dropped
	Waits   WhenFull = "waits"   // requests are queued
)

// UserKind says what LimitUsage.LargestUser is the name of.
type UserKind string

// The kinds of users.
const (
	HostUser      UserKind = "host" // an IP address
	TopicUser     UserKind = "topic"
	GroupUser     UserKind = "group"
	PrincipalUser UserKind = "principal"
)

// NoteUser makes a user the LargestUser if it takes more than the present one. Of two that take the same, the first by
// name is kept, so that the result does not depend on the order of a map.
func (u *LimitUsage) NoteUser(kind UserKind, name string, use int64) {
	winsTie := use == u.LargestUse && name < u.LargestUser
	if use > u.LargestUse || winsTie {
		u.LargestUser, u.UserKind, u.LargestUse = name, kind, use
	}
}

// OfLargestUser returns the usage of a limit that applies to each user separately: only the largest one counts.
func (u LimitUsage) OfLargestUser() LimitUsage {
	u.Used = u.LargestUse
	return u
}

// Fraction returns Used divided by Limit. It is 0 for a limit of 0, which forbids something and cannot fill up.
func (u LimitUsage) Fraction() float64 {
	if u.Limit <= 0 {
		return 0
	}
	return float64(u.Used) / float64(u.Limit)
}
