package desired

import (
	"slices"

	"github.com/stelelog/stele/internal/security"
)

// This file has the section people. The cluster stores nothing about a person but a user and ACLs, which also show the role.

// Role names a set of permissions for a person.
type Role string

// Each role allows all that the previous one allows.
const (
	Viewer   Role = "viewer"   // sees everything, records included, and changes nothing
	Operator Role = "operator" // also changes topics, groups and transactions
	Admin    Role = "admin"    // also changes the cluster, its users and its ACLs
)

var roles = []Role{Viewer, Operator, Admin}

// acls returns the ACLs that give a user the role. No role has CLUSTER_ACTION, which is for nodes.
func (r Role) acls(user string) (acls []ACL) {
	allow := func(kind security.ResourceType, operations ...security.Operation) {
		name := wildcard
		if kind == security.Cluster {
			name = security.TheCluster.Name
		}
		for _, operation := range operations {
			acls = append(acls, ACL{
				Principal: principalOf(user), Host: wildcard, Type: kind, Pattern: Pattern{Name: name}, Operation: operation,
			})
		}
	}
	allow(security.Cluster, security.Describe, security.DescribeConfigs)
	if r == Viewer {
		allow(security.Topic, security.Read, security.DescribeConfigs)
		// READ on a group would allow moving its offsets.
		allow(security.Group, security.Describe, security.DescribeConfigs)
		allow(security.TransactionalID, security.Describe)
		return acls
	}
	allow(security.Topic, security.All)
	allow(security.Group, security.All)
	allow(security.TransactionalID, security.All)
	if r == Admin {
		allow(security.Cluster, security.Create, security.Alter, security.AlterConfigs)
	}
	return acls
}

func (p *parser) person(e entry) {
	fields := p.fields(e.value, "person "+e.key, "role", "passwordFile", "passwordEnv")
	role := Role(p.name(fields["role"], "role"))
	if !slices.Contains(roles, role) {
		p.problems.Add(e.line, "%s needs a role, as in `%[1]s: {role: viewer}`; the roles are viewer, operator and admin", e.key)
	}
	if e.key == wildcard || e.key == security.Anonymous.Name {
		p.problems.Add(e.line, "the name %s would give the role to clients other than one person; choose another name", e.key)
	}
	for _, a := range role.acls(e.key) {
		p.file.ACLs[a] = e.line
	}
	p.addUser(User{Name: e.key, Line: e.line, Role: role}, fields)
}

// people returns the highest role of each user who has all ACLs of a role, and who is no application, super user or node.
func (c *Cluster) people() map[string]Role {
	exists, isNode := map[ACL]bool{}, map[string]bool{}
	for _, a := range c.ACLs {
		exists[a] = true
		allowsClusterAction := a.Operation == security.All || a.Operation == security.ClusterAction
		if a.Type == security.Cluster && !a.Deny && allowsClusterAction {
			isNode[a.Principal] = true
		}
	}
	people := map[string]Role{}
	for _, user := range c.Users {
		principal := principalOf(user)
		standsForOthers := principal == everyone || user == security.Anonymous.Name
		if standsForOthers || isNode[principal] || slices.Contains(c.SuperUsers, principal) || c.Applications.Named(user) != nil {
			continue
		}
		for _, role := range roles {
			if !slices.ContainsFunc(role.acls(user), func(a ACL) bool { return !exists[a] }) {
				people[user] = role
			}
		}
	}
	return people
}

// protectedAdministrators returns the administrators by ACL whom a file cannot demote or delete. The section people decides
// about those with the role admin, as long as a super user remains who can undo a mistake.
func protectedAdministrators(file *File, cluster *Cluster) []string {
	administrators := cluster.administratorsByACL()
	if _, hasPeople := file.Sections["people"]; !hasPeople || len(cluster.SuperUsers) == 0 {
		return administrators
	}
	for user, role := range cluster.people() {
		if role == Admin {
			administrators = slices.DeleteFunc(administrators, func(principal string) bool { return principal == principalOf(user) })
		}
	}
	return administrators
}
