package extension

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/saturate"
)

// ApplicationKind names a framework or a role whose names, ACLs and client files differ from those of plain producers
// and consumers. The zero value is a plain application.
type ApplicationKind string

// The kinds of application.
const (
	KindConnect ApplicationKind = "connect" // the workers of one Kafka Connect cluster
	KindMonitor ApplicationKind = "monitor" // may describe everything, and reads no record
	KindShare   ApplicationKind = "share"   // reads with a share group (KIP-932)
	KindStreams ApplicationKind = "streams" // Kafka Streams
)

// Application is one entry of the section applications in the file of `stele apply`. The cluster stores it as JSON, in
// the cluster-wide setting application.NAME. See docs/design/applications.md.
type Application struct {
	// Name is also the name of its user. It is not part of the stored value.
	Name string          `json:"name,omitempty"`
	Kind ApplicationKind `json:"kind,omitempty"`

	// These lists include the defaults of Kind. An item is a name, a prefix followed by *, or * for all.
	Reads            []string `json:"reads,omitempty"`
	Writes           []string `json:"writes,omitempty"`
	Owns             []string `json:"owns,omitempty"`
	Groups           []string `json:"groups,omitempty"`
	TransactionalIDs []string `json:"transactionalIds,omitempty"`

	// MaxDelayMs is the longest time for which a record may wait for the application. MaxSilenceMs is the longest time
	// between two of its writes. 0 means that nothing is expected.
	MaxDelayMs   int64 `json:"maxDelayMs,omitempty"`
	MaxSilenceMs int64 `json:"maxSilenceMs,omitempty"`
	// Critical makes a broken expectation a critical finding instead of a warning.
	Critical bool `json:"critical,omitempty"`
	// Notify has the receivers of the messages about the application. If it is empty, all receivers get them.
	Notify []string `json:"notify,omitempty"`
	// TemporaryGroups is set if nobody misses a group of the application once that group has no members.
	TemporaryGroups bool `json:"temporaryGroups,omitempty"`
	// Commits has the topics in which the application commits offsets. nil means all of them, and an empty list none.
	Commits []string `json:"commits,omitzero"`

	// SinceMs is when the entry last got a limit or a topic to read, in Unix ms. Nothing is expected before that time.
	SinceMs int64 `json:"sinceMs,omitempty"`
}

// ParseApplication decodes the stored value of an application. It ignores the members that a later release may add.
func ParseApplication(name, value string) (a Application, err error) {
	if err := json.Unmarshal([]byte(value), &a); err != nil {
		return a, fmt.Errorf("the entry of application %s is not valid JSON; write it with `stele apply`: %w", name, err)
	}
	if a.MaxDelayMs < 0 || a.MaxSilenceMs < 0 || a.SinceMs < 0 {
		return a, errors.New("the entry of application " + name + " has a negative time; write it with `stele apply`")
	}
	a.Name = name
	return a, nil
}

// StoredValue is the inverse of ParseApplication.
func (a Application) StoredValue() string {
	a.Name = ""
	encoded, _ := json.Marshal(a) // cannot fail
	return string(encoded)
}

// Principal returns the principal with which the application logs in, such as "User:billing".
func (a *Application) Principal() string { return "User:" + a.Name }

// MaxDelay returns MaxDelayMs.
func (a *Application) MaxDelay() time.Duration { return saturate.Millis(a.MaxDelayMs) }

// MaxSilence returns MaxSilenceMs.
func (a *Application) MaxSilence() time.Duration { return saturate.Millis(a.MaxSilenceMs) }

// MayRead reports whether the entry lets the application read a topic.
func (a *Application) MayRead(topic string) bool {
	return Selects(a.Reads, topic) || Selects(a.Owns, topic)
}

// MayWrite reports whether the entry lets the application write to a topic.
func (a *Application) MayWrite(topic string) bool {
	return Selects(a.Writes, topic) || Selects(a.Owns, topic)
}

// CommitsIn reports whether the application's offsets show how far it has read a topic.
func (a *Application) CommitsIn(topic string) bool {
	return a.Commits == nil || Selects(a.Commits, topic)
}

// Selects reports whether a list of an Application has a name, or a prefix of that name.
func Selects(list []string, name string) bool {
	return slices.ContainsFunc(list, func(item string) bool { return matchLength(item, name) >= 0 })
}

// matchLength returns how specifically an item selects a name, or -1 if it does not. For the name "billing.eu", that is 0
// for "*", 8 for "billing.*" and 11 for "billing.eu".
func matchLength(item, name string) int {
	prefix, isPrefix := strings.CutSuffix(item, "*")
	switch {
	case isPrefix && strings.HasPrefix(name, prefix):
		return len(prefix)
	case item == name:
		return len(name) + 1
	}
	return -1
}

// Applications is sorted by name.
type Applications []Application

// Named returns the application with a name, or nil.
func (all Applications) Named(name string) *Application {
	at, found := slices.BinarySearchFunc(all, name, func(a Application, name string) int { return strings.Compare(a.Name, name) })
	if !found {
		return nil
	}
	return &all[at]
}

// OfPrincipal returns the application that logs in as a principal, or nil.
func (all Applications) OfPrincipal(principal string) *Application {
	name, isUser := strings.CutPrefix(principal, "User:")
	if !isUser {
		return nil
	}
	return all.Named(name)
}

// OfGroup returns the application whose list of groups selects a group most specifically, or nil. The item * only grants
// access: it would otherwise make every undeclared group a part of that application.
func (all Applications) OfGroup(group string) (owner *Application) {
	longest := 0
	for i := range all {
		for _, item := range all[i].Groups {
			if length := matchLength(item, group); length > longest {
				owner, longest = &all[i], length
			}
		}
	}
	return owner
}

// DeclaredApplications is what one broker knows about the applications.
type DeclaredApplications struct {
	// ClusterName is the setting cluster.name, or "".
	ClusterName  string       `json:"clusterName,omitempty"`
	Applications Applications `json:"applications"`
	// Receivers has the names of the broker's receivers of notifications, sorted.
	Receivers []string `json:"receivers,omitempty"`
	// SilentMs has, by application, the time since this broker has last accepted one of its records. It omits the
	// applications that have written nothing to this broker in UptimeMs.
	SilentMs map[string]int64 `json:"silentMs,omitempty"`
	UptimeMs int64            `json:"uptimeMs"`
}
