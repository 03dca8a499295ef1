package console

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

func createUserPage(r *request) error { return r.render("create-user", "Create user", r.field("name")) }

// newPassword returns the password that the form has twice.
func (r *request) newPassword() (string, error) {
	password := r.PostForm.Get("password")
	if password == "" || password != r.PostForm.Get("repeated") {
		return "", invalid("enter the same password twice; nothing was changed")
	}
	return password, nil
}

func createUser(r *request) error {
	password, err := r.newPassword()
	if err != nil {
		return r.again(createUserPage, err)
	}
	user := r.field("name")
	if user == "" {
		return r.again(createUserPage, invalid("enter the name of the user"))
	}
	mechanisms := []kadm.ScramMechanism{kadm.ScramSha256, kadm.ScramSha512}
	if err := access.CreateUser(r.ctx, r.client, user, password, mechanisms, access.MinIterations); err != nil {
		return r.again(createUserPage, err)
	}
	return r.redirect(userURL(user) + "&done=user-created")
}

func userURL(user string) string { return "/user?name=" + url.QueryEscape(user) }

func userPage(r *request) error {
	user := r.param("name")
	if _, err := access.ExistingCredentials(r.ctx, r.client, user); err != nil {
		return err
	}
	return r.render("edit-user", user, user)
}

func changePassword(r *request) error {
	password, err := r.newPassword()
	if err != nil {
		return r.again(userPage, err)
	}
	user := r.param("name")
	isUserOfNodes, err := access.IsUserOfNodes(r.ctx, r.client, user)
	if isUserOfNodes {
		err = invalid("the nodes log in to each other as %s, so another password would stop replication; to change it "+
			"anyway, use `stele user set-password`", user)
	}
	if err != nil {
		return r.again(userPage, err)
	}
	if err := access.ChangePassword(r.ctx, r.client, user, password); err != nil {
		return r.again(userPage, err)
	}
	return r.redirect(userURL(user) + "&done=password-changed")
}

func deleteUser(r *request) error {
	user := r.param("name")
	credentials, err := access.ExistingCredentials(r.ctx, r.client, user)
	if err != nil {
		return err
	}
	question := confirmation{
		Title: "Delete user?", Button: "Delete user", Cancel: userURL(user), Name: user,
		Text: fmt.Sprintf("This deletes the passwords of `%s`, revokes its delegation tokens and closes its connections. "+
			"Its ACLs and quotas remain.", user),
	}
	if user == r.session.user {
		// The first deleted password would close this session's connections, and the other password would stay valid.
		return r.again(userPage, invalid("you are logged in as %s; log in as another user to delete this one", user))
	}
	if err := access.CheckUserIsDeletable(r.ctx, r.client, user); err != nil {
		return r.again(userPage, err)
	}
	if ok, err := r.confirmed(question); !ok {
		return err
	}
	if err := access.DeleteCredentials(r.ctx, r.client, user, credentials); err != nil {
		return r.again(userPage, err)
	}
	return r.redirect("/users?done=user-deleted")
}

func addACLsPage(r *request) error {
	view := struct {
		Form       url.Values
		Types      []security.ResourceType
		Operations []security.Operation
	}{Form: r.PostForm, Types: resourceTypes}
	if view.Form == nil {
		view.Form = url.Values{"principal": {r.param("principal")}}
	}
	for op := security.All; op <= security.TwoPhaseCommit; op++ {
		view.Operations = append(view.Operations, op)
	}
	return r.render("add-acls", "Add ACLs", view)
}

// postedAccesses returns the operations and resources of the form that adds ACLs.
func (r *request) postedAccesses() ([]access.Access, error) {
	topic := security.Resource{Type: security.Topic, Name: r.field("topic")}
	switch r.field("role") {
	case "producer":
		accesses := access.ProducerRole.On(topic)
		if id := r.field("transactional-id"); id != "" {
			accesses = append(accesses, access.ProducerRole.On(security.Resource{Type: security.TransactionalID, Name: id})...)
		}
		return accesses, nil
	case "consumer":
		group := security.Resource{Type: security.Group, Name: r.field("group")}
		return slices.Concat(access.ConsumerRole.On(topic), access.ConsumerRole.On(group)), nil
	}
	resource := security.Resource{Type: security.ParseResourceType(r.field("type")), Name: r.field("name")}
	if !slices.Contains(resourceTypes, resource.Type) {
		return nil, invalid("the types of resources are %v", resourceTypes)
	}
	if resource.Type == security.Cluster {
		resource = security.TheCluster
	}
	operations := append([]security.Operation{security.All}, resource.Type.Operations()...)
	at := slices.IndexFunc(operations, func(op security.Operation) bool { return op.String() == r.field("operation") })
	if at < 0 {
		return nil, invalid("the operations on this resource are %v", operations)
	}
	return []access.Access{{Operation: operations[at], Resource: resource}}, nil
}

// postedACLs returns the ACLs that the form describes.
func (r *request) postedACLs() ([]acl.Entry, error) {
	accesses, err := r.postedAccesses()
	if err != nil {
		return nil, err
	}
	common := acl.Entry{
		Principal: principalOf(r.field("principal")), Host: cmp.Or(r.field("host"), metadata.ACLWildcard),
		PermissionType: metadata.ACLAllow, PatternType: metadata.ACLLiteral,
	}
	if r.field("permission") == "DENY" {
		common.PermissionType = metadata.ACLDeny
		// Every client needs DESCRIBE. Denying it along with producing would stop the user's consumers too, and the reverse.
		if role := r.field("role"); role == "producer" || role == "consumer" {
			accesses = slices.DeleteFunc(accesses, func(a access.Access) bool { return a.Operation == security.Describe })
		}
	}
	if r.field("pattern") == "PREFIXED" {
		common.PatternType = metadata.ACLPrefixed
	}
	entries, err := access.NewACLs(common, accesses)
	if err != nil {
		return nil, invalid("%v", err)
	}
	return entries, nil
}

func addACLs(r *request) error {
	entries, err := r.postedACLs()
	if err != nil {
		return r.again(addACLsPage, err)
	}
	question := confirmation{
		Title: "Add " + humanize.Plural(len(entries), "ACL") + "?", Button: "Add", Cancel: "/acls",
		Text: "ACLs apply at once, also to open connections. A DENY wins over any ALLOW.",
	}
	policy, _, err := access.ACLPolicy(r.ctx, r.client)
	if err != nil {
		return r.again(addACLsPage, err)
	}
	if policy.AllowIfNoACL {
		question.Text += " On this cluster a resource without ACLs is open to all, so its first ACL locks out everyone else."
	}
	for i := range entries {
		question.Items = append(question.Items, acl.Format(&entries[i]))
	}
	if ok, err := r.confirmed(question); !ok {
		return err
	}
	if created, err := access.CreateACLs(r.ctx, r.client, entries); err != nil {
		return r.again(addACLsPage, fmt.Errorf("%d of %d ACLs were added: %w", len(created), len(entries), err))
	}
	return r.redirect("/acls?done=acls-added&q=" + url.QueryEscape(entries[0].Principal))
}

// aclRow is an ACL in the list. Key names it in the form that removes it.
type aclRow struct {
	access.ACLView
	Key string
}

func newACLRow(entry acl.Entry) aclRow {
	view := access.ViewOfACL(entry)
	encoded, _ := json.Marshal(view) // strings always encode
	return aclRow{view, base64.RawURLEncoding.EncodeToString(encoded)}
}

// removeACL removes one listed ACL. The form has no filter, so it can never remove more than the question has shown.
func removeACL(r *request) error {
	entries, err := access.ListACLs(r.ctx, r.client, access.AllACLs)
	if err != nil {
		return err
	}
	key := r.field("acl")
	at := slices.IndexFunc(entries, func(e acl.Entry) bool { return newACLRow(e).Key == key })
	if at < 0 {
		return notFound("this ACL does not exist any more; nothing was changed")
	}
	back := "/acls?q=" + url.QueryEscape(r.param("q"))
	question := confirmation{
		Title: "Remove this ACL?", Button: "Remove", Cancel: back, Items: []string{acl.Format(&entries[at])},
		Text: "The change applies at once, also to open connections.",
	}
	policy, _, err := access.ACLPolicy(r.ctx, r.client)
	if err != nil {
		return err
	}
	if policy.AllowIfNoACL {
		question.Text += " On this cluster a resource that loses its last ACL is open to all."
	}
	if ok, err := r.confirmed(question); !ok {
		return err
	}
	if _, err := access.DeleteACLs(r.ctx, r.client, []access.ACLFilter{access.ExactACL(entries[at])}); err != nil {
		return err
	}
	return r.redirect(back + "&done=acl-removed")
}
