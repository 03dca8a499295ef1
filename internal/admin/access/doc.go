// Package access manages who may do what: users with their SCRAM credentials, ACLs and quotas. Explain says why a
// request is allowed or denied.
//
// It follows the conventions of package admin.
package access
