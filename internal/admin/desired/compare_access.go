package desired

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

// isAdministrator reports whether a principal is known to be that of a node or of an administrator. A plan never takes
// away the password or an ACL of such a principal, because nobody might be left who can undo that.
func (c *comparison) isAdministrator(principal string) bool {
	return slices.Contains(c.cluster.SuperUsers, principal) || slices.Contains(c.administrators, principal)
}

// knowsAllAdministrators is false if any user could be that of a node or of an administrator.
func (c *comparison) knowsAllAdministrators() bool {
	everyoneAdministers := !c.cluster.EnforcesACLs || c.cluster.isOpenUntilFirstACL() || c.isAdministrator(everyone)
	return !everyoneAdministers && len(c.cluster.SuperUsers) > 0
}

func (c *comparison) compareUsers() {
	for _, user := range c.file.Users {
		principal := principalOf(user.Name)
		hasNewPassword := slices.Contains(c.options.ChangedPasswords, user.Name)
		mayBeAdministrator := c.isAdministrator(principal) || !c.knowsAllAdministrators()
		switch {
		case user.Name == kafka.LinkUser:
			c.Problems.Add(user.Line, "%s is the user of a standby's link, which `stele mirror` manages; choose another name", user.Name)
		case user.isDescribed() && slices.Contains(c.cluster.SuperUsers, principal):
			c.Problems.Add(user.Line, "%s is a super user, whom no ACL limits; choose another name", user.Name)
		case hasNewPassword && c.options.KeepPasswords:
			c.warn("User %s keeps its password, which is not the one in %s.", user.Name, user.PasswordFile+user.PasswordEnv)
		case hasNewPassword && mayBeAdministrator:
			c.Problems.Add(user.Line, "user %s has another password, with which a node or an administrator may log in; "+
				"to replace it, run `stele user set-password %[1]s`", user.Name)
		case hasNewPassword:
			c.add(Change{Action: Update, Kind: OfUser, Name: user.Name, Line: user.Line,
				Detail: "replace the password with the one in " + user.PasswordFile + user.PasswordEnv})
		case !slices.Contains(c.cluster.Users, user.Name) && !slices.Contains(c.options.UnneededUsers, user.Name):
			c.add(Change{Action: Create, Kind: OfUser, Name: user.Name, Line: user.Line})
		}
		c.warnOfSharedNames(user)
	}
	omitted := c.omittedUsers()
	if c.knowsAllAdministrators() {
		for _, name := range omitted {
			c.add(Change{Action: Delete, Kind: OfUser, Name: name})
		}
		c.keepOmittedAdministrators()
	} else if c.options.Prune && len(omitted) > 0 {
		c.warn("No user is deleted, because this cluster does not show which users are nodes or administrators. "+
			"The file omits %s; `stele user delete` deletes a user.", strings.Join(omitted, ", "))
	}
}

// keepOmittedAdministrators lists the users who administer the cluster through ACLs, and whom the file does not name. Somebody
// who looks for the access that a former colleague has left behind would otherwise see the ACLs, but not the password.
func (c *comparison) keepOmittedAdministrators() {
	if !c.listsUsers() {
		return
	}
	isInFile := c.principalsInFile()
	for _, name := range c.cluster.Users {
		principal := principalOf(name)
		administersByACL := c.isAdministrator(principal) && !slices.Contains(c.cluster.SuperUsers, principal)
		if administersByACL && !isInFile[principal] {
			c.Kept = append(c.Kept, Change{Action: Delete, Kind: OfUser, Name: name,
				Detail: "an administrator, whom --prune deletes only after `stele acl remove` has deleted its ACLs"})
		}
	}
}

// principalsInFile returns the principals that have a user or an ACL in the file.
func (c *comparison) principalsInFile() map[string]bool {
	principals := map[string]bool{}
	for _, user := range c.file.Users {
		principals[principalOf(user.Name)] = true
	}
	for a := range c.file.ACLs {
		principals[a.Principal] = true
	}
	return principals
}

// listsUsers reports whether the file has one of the sections that together list all users.
func (c *comparison) listsUsers() bool {
	return c.hasSection("applications") || c.hasSection("people") || c.hasSection("users")
}

// omittedUsers returns the users that only the cluster has, other than the known administrators.
func (c *comparison) omittedUsers() []string {
	if !c.listsUsers() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.cluster.Users), func(name string) bool {
		isInFile := slices.ContainsFunc(c.file.Users, func(user User) bool { return user.Name == name })
		return isInFile || c.isAdministrator(principalOf(name))
	})
}

// warnOfSharedNames finds a prefix such as billing-*, which also selects the names of an application billing-v2.
func (c *comparison) warnOfSharedNames(user User) {
	for _, other := range c.file.Users {
		if other.Name == user.Name {
			continue
		}
		check := func(key string, own, others []string) {
			isIncluded := func(item string) bool { return extension.Selects(own, parsePattern(item).Name) }
			if i := slices.IndexFunc(others, isIncluded); i >= 0 {
				c.warn("The list `%s` of application %s includes %s of application %s.", key, user.Name, others[i], other.Name)
			}
		}
		own, others := user.Application, other.Application
		check("groups", own.Groups, others.Groups)
		check("transactionalIds", own.TransactionalIDs, others.TransactionalIDs)
		check("owns", own.Owns, slices.Concat(others.Owns, others.Writes))
	}
}

func (c *comparison) compareACLs() {
	if !c.cluster.EnforcesACLs {
		if len(c.file.ACLs) > 0 {
			c.warn("The cluster has no authorizer, so the file's ACLs are skipped, and every client may do everything.")
		}
		return
	}
	missing := maps.Clone(c.file.ACLs)
	isInFile := c.principalsInFile()
	var omitted []ACL
	for _, a := range c.cluster.ACLs {
		delete(missing, a)
		_, isWanted := c.file.ACLs[a]
		// The guides have an operator grant these ACLs by hand. They go once the file drops their principal, or a later
		// user of that name would inherit them.
		servesTool := a.allowsOnlyTool() && isInFile[a.Principal]
		if !isWanted && !servesTool {
			omitted = append(omitted, a)
		}
	}
	for _, group := range groupACLs(slices.Collect(maps.Keys(missing))) {
		for _, a := range group {
			c.checkNewACL(a, missing[a])
		}
		c.checkFirstACL(group[0], missing[group[0]])
		c.add(aclChange(Create, group, missing[group[0]]))
	}

	// Without the section acls, the file speaks only for its applications and people, and for the users that it deletes.
	lines := map[string]int{}
	if c.knowsAllAdministrators() {
		for _, name := range c.omittedUsers() {
			lines[principalOf(name)] = 0
		}
	}
	for _, user := range c.file.Users {
		if user.isDescribed() {
			lines[principalOf(user.Name)] = user.Line
		}
	}
	for _, group := range groupACLs(omitted) {
		line, isDescribed := lines[group[0].Principal]
		// Only the section acls can express a denial. Deleting one would give a remaining application more access.
		limitsApplication := group[0].Deny && line > 0
		isSpokenFor := c.hasSection("acls") || (isDescribed && !limitsApplication)
		// A check for drift must see who has access, even if the file gives no right to take that access away.
		allowsSomebody := !group[0].Deny && c.listsUsers()
		keep := func(reason string) {
			kept := aclChange(Delete, group, line)
			kept.Detail += " (" + reason + ", so only `stele acl remove` deletes it)"
			c.Kept = append(c.Kept, kept)
		}
		switch {
		case c.isAdministrator(group[0].Principal) && (isSpokenFor || allowsSomebody):
			keep("of an administrator")
		case isSpokenFor:
			c.add(aclChange(Delete, group, line))
		case allowsSomebody:
			keep("the file has no section acls")
		}
	}
}

// allowsOnlyTool reports whether an ACL only lets a named principal keep the state of one of Stele's commands.
func (a ACL) allowsOnlyTool() bool {
	needed := []security.Operation{security.Create, security.Read, security.Write, security.Describe}
	if a.Deny || a.Principal == everyone || !slices.Contains(needed, a.Operation) {
		return false
	}
	switch {
	case a.Type == security.TransactionalID:
		return kafka.IsToolTransactionalID(a.Pattern.Name)
	case a.Type == security.Topic && a.Pattern.IsPrefix:
		return kafka.IsToolTopicPrefix(a.Pattern.Name)
	}
	return a.Type == security.Topic && kafka.IsToolTopic(a.Pattern.Name)
}

func aclChange(action Action, group []ACL, line int) Change {
	return Change{Action: action, Kind: OfACL, Name: group[0].Principal, Detail: describeACLs(group), Line: line, ACLs: group}
}

// checkFirstACL rejects an ACL that would close an existing topic to the clients that use it without any ACL.
func (c *comparison) checkFirstACL(a ACL, line int) {
	if !c.cluster.AllowsWithoutACL || a.Type != security.Topic {
		return
	}
	for _, topic := range sortedKeys(c.cluster.Topics) {
		coversTopic := func(some ACL) bool { return some.Type == security.Topic && some.Pattern.matches(topic) }
		if coversTopic(a) && !slices.ContainsFunc(c.cluster.ACLs, coversTopic) {
			c.Problems.Add(line, "with allow.everyone.if.no.acl.found=true, the first ACL on topic %s locks out all its other "+
				"clients; to keep it open until they have ACLs, first run "+
				"`stele acl add --allow-principal 'User:*' --operation all --topic %[1]s`", topic)
			return
		}
	}
}

// checkNewACL rejects an ACL that can never match, or that could lock out a node or an administrator. Parse accepts the
// former, because brokers do, and so an exported file can have them.
func (c *comparison) checkNewACL(a ACL, line int) {
	_, notAddress := netip.ParseAddr(a.Host)
	_, notRange := netip.ParsePrefix(a.Host)
	isOnCluster := a.Type == security.Cluster
	principal := security.ParsePrincipal(a.Principal)
	// Super users are exempt from every ACL, so only the other administrators are at risk.
	appliesToAdministrator := slices.ContainsFunc(c.administrators, func(administrator string) bool {
		return a.Principal == administrator || a.Principal == everyone || administrator == everyone
	})
	switch {
	case principal.Type == "" || principal.Name == "":
		c.Problems.Add(line, "principal %q would never match; write it as User:NAME", a.Principal)
	case a.Host != wildcard && notAddress != nil && notRange != nil:
		c.Problems.Add(line, "host %q would never match; give an IP address or a range such as 10.0.0.0/8", a.Host)
	case a.Operation != security.All && !isOnCluster && !slices.Contains(a.Type.Operations(), a.Operation):
		c.Problems.Add(line, "the operation %s does not apply to a %s", operationName(a.Operation), resourceKeys[a.Type])
	case isOnCluster && a.Pattern.Name != security.TheCluster.Name:
		c.Problems.Add(line, "write an ACL on the cluster as `cluster: true`")
	case isOnCluster && a.Deny && appliesToAdministrator:
		c.Problems.Add(line, "this ACL could lock out a node or an administrator; if you are sure, add it with `stele acl add`")
	case isOnCluster && c.cluster.isOpenUntilFirstACL():
		c.Problems.Add(line, "with allow.everyone.if.no.acl.found=true, the first ACL on the cluster locks out the nodes "+
			"and administrators that are not super users; if you are sure, add it with `stele acl add`")
	}
}
