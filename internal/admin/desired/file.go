// Package desired reads the YAML file of `stele apply`, which describes the desired state of a cluster, and compares the
// file with a cluster's state. It does no IO: package apply reads the cluster and makes the changes.
//
// For every Cluster c, Compare(Parse(Export(c)), c) has no changes. Start reading at File, then at Compare.
package desired

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// File is a valid file. Every Line in it counts from 1.
type File struct {
	Topics []Topic
	// Users has the entries of the sections applications, people and users.
	Users []User
	// ACLs has the ACLs of the section acls and those that the applications need, each with its line.
	ACLs   map[ACL]int
	Quotas []Quota
	// Subjects are in the order of the file, in which they are registered.
	Subjects []Subject
	Settings Settings // the defaults of all brokers
	// Sections has the line of each section that is present, even if the section is empty.
	Sections map[string]int
}

// Settings maps Kafka's names of settings or quotas to their values.
type Settings map[string]string

// Topic describes a topic. In a file, a count of 0 accepts any existing number, and gives a new topic the default.
type Topic struct {
	Name                 string
	Line                 int
	Partitions, Replicas int
	Settings             Settings // only those that are set on the topic itself
}

// User is a SCRAM user. Its password is generated unless one of PasswordFile and PasswordEnv is set.
type User struct {
	Name                      string
	Line                      int
	PasswordFile, PasswordEnv string
	// IsApplication means that the file describes all access of the user, in Application.
	IsApplication bool
	Application   extension.Application
	// Role is set for a person, and then describes all access of the user.
	Role Role
}

// isDescribed reports whether the user's entry says all that the user may do.
func (u User) isDescribed() bool { return u.IsApplication || u.Role != "" }

// Subject is a subject of the schema registry. At least one of File and Compatibility is set.
type Subject struct {
	Name string
	Line int
	// File is the path of a schema that must be one of the subject's versions.
	File string
	// References maps the names by which File refers to other schemas to a SUBJECT or SUBJECT@VERSION.
	References    Settings
	Compatibility string
}

// Quota has the client quotas of one entity (KIP-546).
type Quota struct {
	Line int
	// Entity maps "user", "client-id" or "ip" to a name. The name "" stands for the default of that type.
	Entity map[string]string
	Limits Settings
}

// quotaEntityTypes maps the keys of the file to the entity types of the protocol.
var quotaEntityTypes = map[string]string{"user": "user", "clientId": "client-id", "ip": "ip"}

// Name identifies the entity, for example as `user "ann", default client-id`.
func (q Quota) Name() string {
	var parts []string
	for _, kind := range slices.Backward(sortedKeys(q.Entity)) {
		if name := q.Entity[kind]; name == "" {
			parts = append(parts, "default "+kind)
		} else {
			parts = append(parts, fmt.Sprintf("%s %q", kind, name))
		}
	}
	return strings.Join(parts, ", ")
}

// A Problem is a reason why a file cannot be applied. Line is 0 if no single line is the cause.
type Problem struct {
	Line    int    `json:"line"`
	Message string `json:"message"`
}

// Problems is the error for a file that cannot be applied.
type Problems []Problem

// Add appends a problem.
func (p *Problems) Add(line int, format string, args ...any) {
	*p = append(*p, Problem{line, fmt.Sprintf(format, args...)})
}

// Err returns the problems in the order of their lines, or nil if there are none.
func (p Problems) Err() error {
	if len(p) == 0 {
		return nil
	}
	slices.SortStableFunc(p, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
	return slices.Compact(p)
}

func (p Problems) Error() string {
	var lines []string
	for _, problem := range p {
		if problem.Line == 0 {
			lines = append(lines, problem.Message)
		} else {
			lines = append(lines, fmt.Sprintf("line %d: %s", problem.Line, problem.Message))
		}
	}
	return strings.Join(lines, "\n")
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
