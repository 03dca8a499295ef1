package console

import (
	"cmp"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security"
)

func usersPage(r *request) error {
	described, err := access.ListUsers(r.ctx, r.client)
	if err != nil {
		return err
	}
	view := struct {
		Search string
		Users  []kadm.DescribedUserSCRAM
		Pager  pager
	}{Search: r.param("q")}
	view.Users, view.Pager = paginate(r, slices.DeleteFunc(described.Sorted(),
		func(u kadm.DescribedUserSCRAM) bool { return !matches(view.Search, u.User) }))
	return r.render("users", "Users", view)
}

var resourceTypes = []security.ResourceType{
	security.Topic, security.Group, security.Cluster, security.TransactionalID, security.DelegationToken, security.User,
}

func aclsPage(r *request) error {
	view := struct {
		Query       url.Values
		Disabled    bool
		Types       []security.ResourceType
		ACLs        []aclRow
		Pager       pager
		Explanation access.AccessExplanation
	}{Query: r.URL.Query(), Types: resourceTypes}
	entries, err := access.ListACLs(r.ctx, r.client, access.AllACLs)
	view.Disabled = access.IsSecurityDisabled(err)
	if err != nil && !view.Disabled {
		return err
	}
	search := r.param("q")
	for _, e := range entries {
		if matches(search, e.Principal, e.ResourceName) {
			view.ACLs = append(view.ACLs, newACLRow(e))
		}
	}
	view.ACLs, view.Pager = paginate(r, view.ACLs)
	if r.param("principal") != "" && !view.Disabled {
		query, err := r.accessQuery()
		if err == nil {
			view.Explanation, err = access.Explain(r.ctx, r.client, query)
		}
		if err != nil {
			r.reject(err)
		}
	}
	return r.render("acls", "ACLs", view)
}

// accessQuery reads the explain form, which asks for all operations on one resource.
func (r *request) accessQuery() (q access.AccessQuery, err error) {
	q.Principal = security.ParsePrincipal(principalOf(strings.TrimSpace(r.param("principal"))))
	q.Host, err = netip.ParseAddr(r.param("host"))
	if err != nil && r.param("host") != "" {
		return q, invalid("the host must be an IP address")
	}
	at := slices.IndexFunc(resourceTypes, func(t security.ResourceType) bool { return t.String() == r.param("type") })
	resource := security.Resource{Type: resourceTypes[max(0, at)], Name: r.param("name")}
	if resource.Type == security.Cluster {
		resource = security.TheCluster
	}
	if resource.Name == "" {
		return q, invalid("enter the name of the resource")
	}
	for _, op := range resource.Type.Operations() {
		if wanted := r.param("operation"); wanted == "" || strings.EqualFold(wanted, op.String()) {
			q.Accesses = append(q.Accesses, access.Access{Operation: op, Resource: resource})
		}
	}
	if len(q.Accesses) == 0 {
		return q, invalid("the operations on this resource are %v", resource.Type.Operations())
	}
	return q, nil
}

type quotaRow struct{ Entity, Key, Value string }

func quotasPage(r *request) error {
	described, err := access.ListQuotas(r.ctx, r.client, false, nil)
	if err != nil {
		return err
	}
	view := struct {
		Search string
		Quotas []quotaRow
		Pager  pager
	}{Search: r.param("q")}
	for _, quota := range described {
		entity := access.EntityText(quota.Entity)
		for _, v := range quota.Values {
			row := quotaRow{entity, v.Key, config.ReadableValue(v.Key, strconv.FormatFloat(v.Value, 'f', -1, 64))}
			if strings.HasSuffix(v.Key, "_percentage") {
				row.Value += "%"
			} else if !strings.HasSuffix(row.Value, "/s") {
				row.Value += "/s"
			}
			if matches(view.Search, entity, v.Key) {
				view.Quotas = append(view.Quotas, row)
			}
		}
	}
	slices.SortFunc(view.Quotas, func(a, b quotaRow) int {
		return cmp.Or(strings.Compare(a.Entity, b.Entity), strings.Compare(a.Key, b.Key))
	})
	view.Quotas, view.Pager = paginate(r, view.Quotas)
	return r.render("quotas", "Quotas", view)
}
