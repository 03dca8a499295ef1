package access

import (
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/security"
)

// GrantCommand returns the shell command that allows principal, such as "User:ann", one operation on one resource.
// operation and resourceType are Kafka's upper-case names, such as "DESCRIBE_CONFIGS" and "TOPIC". resourceName is
// ignored for the type "CLUSTER".
//
// It returns "" if no command grants exactly that: for an unknown type, and for the name "*".
func GrantCommand(principal, operation, resourceType, resourceName string) string {
	resource := "--cluster"
	if resourceType != "CLUSTER" {
		flag, known := ACLResourceFlags[security.ParseResourceType(resourceType)]
		// A client chooses the name. In an ACL, "*" matches every resource, so a client that asked for a group of
		// that name would have the operator grant it all groups.
		if !known || resourceName == "*" {
			return ""
		}
		resource = "--" + flag + " " + humanize.ShellQuote(resourceName)
	}
	operationFlag := strings.ReplaceAll(strings.ToLower(operation), "_", "-")
	return "stele acl add --allow-principal " + humanize.ShellQuote(principal) +
		" --operation " + humanize.ShellQuote(operationFlag) + " " + resource
}
