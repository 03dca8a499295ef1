package config

import (
	"slices"
	"strings"
)

// StandardAuthorizer is the only supported value of authorizer.class.name (KIP-801).
const StandardAuthorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

// authorizerDefs are the settings of ACL enforcement.
var authorizerDefs = []Def{
	{Name: "authorizer.class.name", Type: String, Default: new(""), Check: authorizerClass, Doc: "Authorizer that enforces ACLs; empty allows every client everything. Set it on all nodes."},
	{Name: "early.start.listeners", Type: List, Support: Support{Tuning, "controller listeners always serve super.users before the ACLs are loaded, and no listener serves other principals"}, Doc: "Not used."},
	{Name: "super.users", Type: String, Default: new(""), Check: principalList, OnlyIfSet: true, Doc: "Principals that are allowed everything, such as User:admin;User:node. Include those of the controllers."},
	{Name: "allow.everyone.if.no.acl.found", Type: Boolean, Default: new("false"), OnlyIfSet: true, Doc: "Allow all operations on a resource that no ACL matches."},
}

var authorizerClass = Check{
	"empty or " + StandardAuthorizer + " (Stele cannot load Java plug-in classes)", oneOf("", StandardAuthorizer).ok,
}

var principalList = Check{"principals of the form Type:name, separated by semicolons", func(v any) bool {
	return !slices.ContainsFunc(SplitPrincipals(v.(string)), func(p string) bool { return !strings.Contains(p, ":") })
}}

// SplitPrincipals splits the value of super.users. The separator is a semicolon, because distinguished names contain
// commas.
func SplitPrincipals(text string) (principals []string) {
	for part := range strings.SplitSeq(text, ";") {
		if part = strings.TrimSpace(part); part != "" {
			principals = append(principals, part)
		}
	}
	return principals
}
