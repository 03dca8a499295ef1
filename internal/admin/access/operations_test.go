package access_test

import (
	"context"
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func readACL(name string) acl.Entry {
	return acl.Entry{
		Principal: "User:" + name, Host: "*", ResourceType: int8(security.Topic), ResourceName: name,
		PatternType: metadata.ACLLiteral, Operation: int8(security.Read), PermissionType: metadata.ACLAllow,
	}
}

// expectACLs checks that every running broker has so many ACLs of a user.
func expectACLs(c *virtual.Trio, user string, want int) error {
	return c.OnEveryBroker(func(broker kmsg.Requestor) error {
		request := &kmsg.DescribeACLsRequest{
			Principal: new("User:" + user), ResourceType: kmsg.ACLResourceTypeAny, Operation: kmsg.ACLOperationAny,
			ResourcePatternType: kmsg.ACLResourcePatternTypeAny, PermissionType: kmsg.ACLPermissionTypeAny,
		}
		response, err := request.RequestWith(c.T.Context(), broker)
		if err != nil {
			return err
		}
		return harness.Expect(len(response.Resources) == want, "want %d ACLs, got %v", want, response.Resources)
	})
}

func TestAnAddedACLIsEnforcedByEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := access.CreateACLs(ctx, client, []acl.Entry{readACL(name)})
				return err
			},
			Check: func() error { return expectACLs(c, name, 1) },
		}
	})
}

func TestARemovedACLIsReportedAndGoneFromEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		_, err := access.CreateACLs(c.T.Context(), c.Client, []acl.Entry{readACL(name)})
		c.Must(err)
		var removed []acl.Entry
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				removed, err = access.DeleteACLs(ctx, client, []access.ACLFilter{access.ExactACL(readACL(name))})
				return err
			},
			Check: func() error {
				return errors.Join(expectACLs(c, name, 0), harness.Expect(len(removed) == 1, "want 1 removed ACL, got %v", removed))
			},
		}
	})
}

var mechanisms = []kadm.ScramMechanism{kadm.ScramSha256}

// expectPasswords checks that every running broker has so many passwords of a user.
func expectPasswords(c *virtual.Trio, user string, want int) error {
	return c.OnEveryBroker(func(broker kmsg.Requestor) error {
		request := &kmsg.DescribeUserSCRAMCredentialsRequest{Users: []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: user}}}
		response, err := request.RequestWith(c.T.Context(), broker)
		if err != nil {
			return err
		}
		got := len(response.Results[0].CredentialInfos)
		return harness.Expect(got == want, "want %d passwords, got %d", want, got)
	})
}

func TestACreatedUserIsKnownToEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				return access.CreateUser(ctx, client, name, "secret", mechanisms, access.MinIterations)
			},
			Check: func() error { return expectPasswords(c, name, 1) },
		}
	})
}

func TestADeletedUserIsGoneFromEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.Must(access.CreateUser(c.T.Context(), c.Client, name, "secret", mechanisms, access.MinIterations))
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				credentials, err := access.ExistingCredentials(ctx, client, name)
				if err != nil {
					return err
				}
				return access.DeleteCredentials(ctx, client, name, credentials)
			},
			Check: func() error { return expectPasswords(c, name, 0) },
		}
	})
}

func TestAQuotaIsEnforcedByEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		entity := access.QuotaEntity{User: name, Types: []string{"user"}}
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				return access.AlterQuotas(ctx, client, entity, []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 1000}}, false)
			},
			Check: func() error {
				return c.OnEveryBroker(func(broker kmsg.Requestor) error {
					request := &kmsg.DescribeClientQuotasRequest{
						Components: []kmsg.DescribeClientQuotasRequestComponent{{EntityType: "user", Match: &name}},
					}
					response, err := request.RequestWith(c.T.Context(), broker)
					if err != nil {
						return err
					}
					return harness.Expect(len(response.Entries) == 1, "want one quota, got %v", response.Entries)
				})
			},
		}
	})
}
