package desired

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

// wildcard is the name that matches every resource, user or host.
const wildcard = "*"

// Pattern selects resources by name or by prefix (KIP-290).
type Pattern struct {
	Name     string
	IsPrefix bool
}

// parsePattern reads a name, a prefix with a trailing *, or the wildcard.
func parsePattern(text string) Pattern {
	if text == wildcard {
		return Pattern{Name: wildcard}
	}
	name, isPrefix := strings.CutSuffix(text, wildcard)
	return Pattern{name, isPrefix}
}

// String returns the pattern as a file has it.
func (p Pattern) String() string {
	if p.IsPrefix {
		return p.Name + wildcard
	}
	return p.Name
}

// matches reports whether the pattern selects a name.
func (p Pattern) matches(name string) bool {
	if p.IsPrefix {
		return strings.HasPrefix(name, p.Name)
	}
	return p.Name == name || p.Name == wildcard
}

// ACL is one ACL. Unlike the record in the metadata log, it can be the key of a map.
type ACL struct {
	Principal, Host string
	Type            security.ResourceType
	Pattern         Pattern
	Operation       security.Operation
	Deny            bool
}

// resourceKeys has the key that names a resource of each type in the section acls.
var resourceKeys = map[security.ResourceType]string{
	security.Topic: "topic", security.Group: "group", security.Cluster: "cluster",
	security.TransactionalID: "transactionalId", security.DelegationToken: "delegationToken", security.User: "user",
}

func principalOf(user string) string { return "User:" + user }

// aclsOf returns the ACLs that an application needs. READ and WRITE imply DESCRIBE, and WRITE on a topic allows
// idempotent writes (KIP-679). Frameworks such as Kafka Streams also read the settings of their topics and groups.
func aclsOf(a extension.Application) (acls []ACL) {
	allow := func(kind security.ResourceType, list []string, operations ...security.Operation) {
		for _, item := range list {
			for _, operation := range operations {
				acls = append(acls, ACL{
					Principal: a.Principal(), Host: wildcard, Type: kind, Pattern: parsePattern(item), Operation: operation,
				})
			}
		}
	}
	allow(security.Topic, a.Reads, security.Read, security.DescribeConfigs)
	allow(security.Topic, a.Writes, security.Write, security.DescribeConfigs)
	allow(security.Topic, a.Owns, security.All)
	allow(security.Group, a.Groups, security.Read, security.DescribeConfigs)
	allow(security.TransactionalID, a.TransactionalIDs, security.Write)
	switch everything := []string{wildcard}; a.Kind {
	case extension.KindConnect:
		// Connect deletes the group of a sink connector whose offsets are reset (KIP-875).
		allow(security.Group, a.Groups, security.Delete)
	case extension.KindMonitor:
		allow(security.Cluster, []string{security.TheCluster.Name}, security.Describe, security.DescribeConfigs)
		allow(security.Topic, everything, security.Describe, security.DescribeConfigs)
		allow(security.Group, everything, security.Describe, security.DescribeConfigs)
		allow(security.TransactionalID, everything, security.Describe)
	}
	return acls
}

// groupACLs sorts ACLs, and groups those that differ only in their operation.
func groupACLs(acls []ACL) [][]ACL {
	sorted := slices.SortedFunc(slices.Values(acls), func(a, b ACL) int {
		return cmp.Or(cmp.Compare(a.Principal, b.Principal), cmp.Compare(a.Type, b.Type),
			cmp.Compare(a.Pattern.String(), b.Pattern.String()), cmp.Compare(a.Host, b.Host),
			cmp.Compare(a.permission(), b.permission()), cmp.Compare(a.Operation, b.Operation))
	})
	return humanize.GroupBy(sorted, func(a ACL) ACL {
		a.Operation = 0
		return a
	})
}

func (a ACL) permission() string {
	if a.Deny {
		return "deny"
	}
	return "allow"
}

// operationName returns the spelling of an operation in the file and on the command line, such as describe-configs.
func operationName(operation security.Operation) string {
	return strings.ReplaceAll(strings.ToLower(operation.String()), "_", "-")
}

func operationNames(group []ACL) (names []string) {
	for _, a := range group {
		names = append(names, operationName(a.Operation))
	}
	return names
}

// describeACLs describes one result of groupACLs, for example as "allow read, write on topic orders".
func describeACLs(group []ACL) string {
	first := group[0]
	resource := resourceKeys[first.Type] + " " + first.Pattern.String()
	if first.Type == security.Cluster {
		resource = "the cluster"
	}
	text := fmt.Sprintf("%s %s on %s", first.permission(), strings.Join(operationNames(group), ", "), resource)
	if first.Host != wildcard {
		text += " from " + first.Host
	}
	return text
}
