package access

import (
	"bytes"
	"context"
	"crypto/rand"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/security/authn"
)

// Describe returns the users, ACLs, quotas and applications of a cluster, except those of its super users. It needs ALTER on the
// cluster, and a controller of a later release than 0.1.0.
func Describe(ctx context.Context, client *kgo.Client) (extension.Access, error) {
	return admin.RetryQuery(ctx, client, func() (extension.Access, error) {
		described, err := call.Access.Send(ctx, client, call.None{})
		return described, admin.WrapError("read the users", err)
	})
}

// IsRevoked reports whether a user's password is among the revoked ones.
func IsRevoked(revoked []extension.RevokedPassword, user, password string) bool {
	return slices.ContainsFunc(revoked, func(p extension.RevokedPassword) bool {
		// The entry may come from another cluster, or from a backup.
		isValid := len(p.KeyStart) == extension.RevokedKeyBytes && p.Iterations <= MaxIterations
		return p.User == user && isValid && bytes.HasPrefix(authn.StoredKey(p.Mechanism, password, p.Salt, p.Iterations), p.KeyStart)
	})
}

// LinkACLs returns the ACLs of kafka.LinkUser, with which a standby reads everything and changes nothing.
func LinkACLs() (entries []acl.Entry) {
	allow := func(resource security.Resource, operations ...security.Operation) {
		for _, operation := range operations {
			entries = append(entries, acl.Entry{
				Principal: "User:" + kafka.LinkUser, Host: metadata.ACLWildcard, PermissionType: metadata.ACLAllow,
				ResourceType: int8(resource.Type), ResourceName: resource.Name, PatternType: metadata.ACLLiteral,
				Operation: int8(operation),
			})
		}
	}
	allow(security.Resource{Type: security.Topic, Name: metadata.ACLWildcard}, security.Read, security.DescribeConfigs)
	allow(security.Resource{Type: security.Group, Name: metadata.ACLWildcard}, security.Describe, security.DescribeConfigs)
	allow(security.Resource{Type: security.User, Name: metadata.ACLWildcard}, security.DescribeTokens)
	allow(security.TheCluster, security.Describe, security.DescribeConfigs)
	return entries
}

// DeleteLinkUser removes kafka.LinkUser and the ACLs that NewLinkPassword has given that user. The ACLs can exist without the user,
// if NewLinkPassword has failed.
func DeleteLinkUser(ctx context.Context, client *kgo.Client) error {
	credentials, err := Credentials(ctx, client, kafka.LinkUser)
	if err != nil {
		return err
	}
	var filters []ACLFilter
	for _, entry := range LinkACLs() {
		filters = append(filters, ExactACL(entry))
	}
	if _, err := DeleteACLs(ctx, client, filters); err != nil && !IsSecurityDisabled(err) {
		return err
	}
	return DeleteCredentials(ctx, client, kafka.LinkUser, credentials)
}

// NewLinkPassword gives kafka.LinkUser its ACLs and a new password. An earlier password stops working at once.
// The password is returned with an error too, if the cluster may have stored it. Otherwise it is "".
func NewLinkPassword(ctx context.Context, client *kgo.Client, mechanism kadm.ScramMechanism) (password string, _ error) {
	if _, err := CreateACLs(ctx, client, LinkACLs()); err != nil && !IsSecurityDisabled(err) {
		return "", err
	}
	credentials, err := Credentials(ctx, client, kafka.LinkUser)
	if err != nil {
		return "", err
	}
	password = rand.Text()
	if len(credentials) > 0 {
		change, err := saltedChange(ctx, client, kafka.LinkUser, password, false)
		if err != nil {
			return "", err
		}
		return password, revoke(ctx, client, change)
	}
	return password, SetPassword(ctx, client, kafka.LinkUser, password, []kadm.CredInfo{{Mechanism: mechanism, Iterations: MinIterations}})
}
