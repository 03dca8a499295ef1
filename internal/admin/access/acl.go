package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

// ACLFilter selects ACLs (KIP-140). A nil string matches any value.
type ACLFilter = kmsg.DeleteACLsRequestFilter

// AllACLs is the filter that matches every ACL.
var AllACLs = ACLFilter{
	ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
	Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny,
}

// ExactACL returns the filter that matches only e.
func ExactACL(e acl.Entry) ACLFilter {
	return ACLFilter{
		ResourceType: kmsg.ACLResourceType(e.ResourceType), ResourceName: &e.ResourceName,
		ResourcePatternType: kmsg.ACLResourcePatternType(e.PatternType), Principal: &e.Principal, Host: &e.Host,
		Operation: kmsg.ACLOperation(e.Operation), PermissionType: kmsg.ACLPermissionType(e.PermissionType),
	}
}

// ListACLs returns the ACLs that match any filter, sorted by resource and principal.
func ListACLs(ctx context.Context, client *kgo.Client, filters ...ACLFilter) ([]acl.Entry, error) {
	return admin.RetryQuery(ctx, client, func() ([]acl.Entry, error) { return requestACLs(ctx, client, filters...) })
}

func requestACLs(ctx context.Context, broker kmsg.Requestor, filters ...ACLFilter) ([]acl.Entry, error) {
	var found []acl.Entry
	for _, f := range filters {
		resp, err := (&kmsg.DescribeACLsRequest{
			ResourceType: f.ResourceType, ResourceName: f.ResourceName, ResourcePatternType: f.ResourcePatternType,
			Principal: f.Principal, Host: f.Host, Operation: f.Operation, PermissionType: f.PermissionType,
		}).RequestWith(ctx, broker)
		if err != nil {
			return nil, admin.WrapError("list ACLs", err)
		}
		if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
			return nil, aclError("list ACLs", err, resp.ErrorMessage, security.Describe)
		}
		for _, r := range resp.Resources {
			for _, a := range r.ACLs {
				found = append(found, acl.Entry{
					ResourceType: int8(r.ResourceType), ResourceName: r.ResourceName,
					PatternType: int8(r.ResourcePatternType), Principal: a.Principal, Host: a.Host,
					Operation: int8(a.Operation), PermissionType: int8(a.PermissionType),
				})
			}
		}
	}
	return SortACLs(found), nil
}

// aclError names the missing permission, because `stele acl explain` would fail for the same reason.
func aclError(what string, err error, message *string, needed security.Operation) error {
	if err == kerr.ClusterAuthorizationFailed {
		return fmt.Errorf("%s: this requires %s on the cluster, or a principal in super.users [%w]", what, needed,
			admin.ErrorName{Err: kerr.ClusterAuthorizationFailed})
	}
	if err == kerr.SecurityDisabled {
		return fmt.Errorf("%s: ACLs are not enforced; set authorizer.class.name=%s on all nodes, and restart them [%w]", what,
			config.StandardAuthorizer, admin.ErrorName{Err: kerr.SecurityDisabled})
	}
	return admin.WrapError(what, err, admin.StringOrEmpty(message))
}

// SortACLs sorts entries by resource and principal, and removes duplicates.
func SortACLs(entries []acl.Entry) []acl.Entry {
	slices.SortFunc(entries, compareACLs)
	return slices.CompactFunc(entries, func(a, b acl.Entry) bool { return compareACLs(a, b) == 0 })
}

func compareACLs(a, b acl.Entry) int {
	return cmp.Or(cmp.Compare(a.ResourceType, b.ResourceType), strings.Compare(a.ResourceName, b.ResourceName),
		cmp.Compare(a.PatternType, b.PatternType), strings.Compare(a.Principal, b.Principal),
		strings.Compare(a.Host, b.Host), cmp.Compare(a.Operation, b.Operation),
		cmp.Compare(a.PermissionType, b.PermissionType))
}

// CreateACLs creates ACLs in one request and waits briefly until the brokers enforce them. It returns those that exist
// afterwards, and the first error of the others.
func CreateACLs(ctx context.Context, client *kgo.Client, entries []acl.Entry) (created []acl.Entry, first error) {
	req := kmsg.NewPtrCreateACLsRequest()
	for _, e := range entries {
		f := ExactACL(e)
		req.Creations = append(req.Creations, kmsg.CreateACLsRequestCreation{
			ResourceType: f.ResourceType, ResourceName: e.ResourceName, ResourcePatternType: f.ResourcePatternType,
			Principal: e.Principal, Host: e.Host, Operation: f.Operation, PermissionType: f.PermissionType,
		})
	}
	first = admin.Retry(ctx, client, func() (first error) {
		resp, err := req.RequestWith(ctx, client)
		if err != nil {
			return admin.WrapError("add ACLs", err)
		}
		created = nil
		for i, result := range resp.Results[:min(len(resp.Results), len(entries))] {
			if err := kerr.ErrorForCode(result.ErrorCode); err == nil {
				created = append(created, entries[i])
			} else if first == nil {
				first = aclError("add "+acl.Format(&entries[i]), err, result.ErrorMessage, security.Alter)
			}
		}
		return first
	})
	awaitACLs(ctx, client, created, true)
	return created, first
}

// DeleteACLs removes the ACLs that match any filter and waits briefly until the brokers have applied that. It returns
// the removed ACLs, and the first error of a filter.
func DeleteACLs(ctx context.Context, client *kgo.Client, filters []ACLFilter) (removed []acl.Entry, first error) {
	// A request that is repeated after a lost response matches nothing, and the result would say that no ACL was removed.
	// A failure here recurs in the request below, whose error names the right permission.
	matched, _ := ListACLs(ctx, client, filters...)
	removed, first = admin.RetryQuery(ctx, client, func() ([]acl.Entry, error) { return requestRemoval(ctx, client, filters) })
	if first == nil && len(removed) == 0 {
		removed = matched
	}
	awaitACLs(ctx, client, removed, false)
	return SortACLs(removed), first
}

func requestRemoval(ctx context.Context, client *kgo.Client, filters []ACLFilter) (removed []acl.Entry, first error) {
	resp, err := (&kmsg.DeleteACLsRequest{Filters: filters}).RequestWith(ctx, client)
	if err != nil {
		return nil, admin.WrapError("remove ACLs", err)
	}
	failed := func(code int16, message *string) bool {
		if err := kerr.ErrorForCode(code); err != nil && first == nil {
			first = aclError("remove ACLs", err, message, security.Alter)
		}
		return code != 0
	}
	for _, result := range resp.Results {
		failed(result.ErrorCode, result.ErrorMessage)
		for _, m := range result.MatchingACLs {
			if !failed(m.ErrorCode, m.ErrorMessage) {
				removed = append(removed, acl.Entry{
					ResourceType: int8(m.ResourceType), ResourceName: m.ResourceName,
					PatternType: int8(m.ResourcePatternType), Principal: m.Principal, Host: m.Host,
					Operation: int8(m.Operation), PermissionType: int8(m.PermissionType),
				})
			}
		}
	}
	return removed, first
}

// awaitACLs waits briefly until the brokers enforce a change, so that a script can rely on it at once.
func awaitACLs(ctx context.Context, client *kgo.Client, changed []acl.Entry, exist bool) {
	if len(changed) == 0 {
		return
	}
	last := ExactACL(changed[len(changed)-1])
	admin.AwaitApplied(ctx, client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		found, err := requestACLs(ctx, broker, last)
		return (len(found) > 0) == exist, err
	})
}

// ACLPolicy returns the authorizer settings of one broker. known is false if the caller may not describe them, or if
// the broker hides them, as Apache Kafka does; the policy then has the defaults.
// If no broker responds, ACLPolicy returns an error, because the defaults could be wrong.
func ACLPolicy(ctx context.Context, client *kgo.Client) (policy acl.Policy, known bool, err error) {
	resource, err := requestAuthorizerSettings(ctx, client)
	if admin.IsRejection(err) {
		return policy, false, nil
	}
	if err != nil {
		return policy, false, admin.WrapError("read super.users and allow.everyone.if.no.acl.found", err)
	}
	values, known := map[string]string{}, true
	for _, c := range resource.Configs {
		values[c.Key], known = admin.StringOrEmpty(c.Value), known && c.Value != nil
	}
	allowIfNoACL := strings.EqualFold(strings.TrimSpace(values["allow.everyone.if.no.acl.found"]), "true")
	return acl.NewPolicy(config.SplitPrincipals(values["super.users"]), allowIfNoACL), known, nil
}

// requestAuthorizerSettings returns the response of the first broker that responds.
func requestAuthorizerSettings(ctx context.Context, client *kgo.Client) (kadm.ResourceConfig, error) {
	var resource kadm.ResourceConfig
	cluster, err := admin.RequestBrokers(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return resource, err
	}
	if len(cluster.Brokers) == 0 {
		return resource, kerr.BrokerNotAvailable
	}
	// A broker that has crashed stays in the metadata until it is fenced, so no broker may use up the time of the others.
	timeout := max(admin.QueryTimeout, admin.RequestTimeout/time.Duration(len(cluster.Brokers)))
	for _, b := range cluster.Brokers {
		limited, cancel := context.WithTimeout(ctx, timeout)
		resource, err = admin.RequestConfigs(limited, client, kmsg.ConfigResourceTypeBroker, fmt.Sprint(b.NodeID),
			"super.users", "allow.everyone.if.no.acl.found")
		cancel()
		if err == nil || admin.IsRejection(err) {
			break
		}
	}
	return resource, err
}

// ACLView is an ACL with Kafka's names instead of its codes.
type ACLView struct {
	Permission   string `json:"permission"`
	Principal    string `json:"principal"`
	Host         string `json:"host"`
	Operation    string `json:"operation"`
	ResourceType string `json:"resourceType"`
	ResourceName string `json:"resourceName"`
	PatternType  string `json:"patternType"`
}

// ViewOfACL converts an ACL for display.
func ViewOfACL(entry acl.Entry) ACLView {
	f := ExactACL(entry)
	return ACLView{
		f.PermissionType.String(), entry.Principal, entry.Host, security.Operation(entry.Operation).String(),
		security.ResourceType(entry.ResourceType).String(), entry.ResourceName, f.ResourcePatternType.String(),
	}
}
