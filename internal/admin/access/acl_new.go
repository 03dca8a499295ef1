package access

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

// A Role has the operations that a kind of application needs on each type of resource.
type Role map[security.ResourceType][]security.Operation

// The roles behind --producer and --consumer of kafka-acls.sh.
var (
	ProducerRole = Role{
		security.Topic:           {security.Write, security.Describe, security.Create},
		security.TransactionalID: {security.Write, security.Describe},
	}
	ConsumerRole = Role{
		security.Topic: {security.Read, security.Describe},
		security.Group: {security.Read},
	}
)

// On returns what the role needs on a resource.
func (r Role) On(resource security.Resource) (accesses []Access) {
	for _, operation := range r[resource.Type] {
		accesses = append(accesses, Access{Operation: operation, Resource: resource})
	}
	return accesses
}

// CheckPrincipal returns an error unless principal has a type and a name, as User:ann has.
func CheckPrincipal(principal string) error {
	kind, name, hasType := strings.Cut(principal, ":")
	if !hasType {
		kind, name = "", principal
	}
	if kind == "" || name == "" {
		return fmt.Errorf("principal %q: write it as User:%s", principal, cmp.Or(name, "NAME"))
	}
	return nil
}

// NewACLs returns one ACL for each access, with the principal, host, permission and pattern type of common. It rejects
// ACLs that a broker would accept, but that can never match.
func NewACLs(common acl.Entry, accesses []Access) (entries []acl.Entry, err error) {
	if err := CheckPrincipal(common.Principal); err != nil {
		return nil, err
	}
	_, notAddress := netip.ParseAddr(common.Host)
	_, notRange := netip.ParsePrefix(common.Host)
	if notAddress != nil && notRange != nil && common.Host != metadata.ACLWildcard {
		return nil, fmt.Errorf("host %q would never match: give an IP address or a range such as 10.0.0.0/8", common.Host)
	}
	for _, access := range accesses {
		e := common
		e.ResourceType, e.ResourceName = int8(access.Resource.Type), access.Resource.Name
		e.Operation = int8(access.Operation)
		if access.Resource == security.TheCluster {
			e.PatternType = metadata.ACLLiteral
		}
		if e.ResourceName == "" {
			return nil, fmt.Errorf("the %s has no name: give a name, or * for all", ACLResourceFlags[access.Resource.Type])
		}
		isWildcard := e.ResourceName == metadata.ACLWildcard && e.PatternType == metadata.ACLLiteral
		if strings.HasSuffix(e.ResourceName, "*") && !isWildcard {
			return nil, fmt.Errorf("%q: '*' is a wildcard only as a whole literal name; omit it, and match the name as a "+
				"prefix (--resource-pattern-type prefixed)", e.ResourceName)
		}
		entries = append(entries, e)
	}
	return entries, nil
}
