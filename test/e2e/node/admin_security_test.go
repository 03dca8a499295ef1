package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

func topicACL(topic string) kmsg.CreateACLsRequestCreation {
	one := kmsg.NewCreateACLsRequestCreation()
	one.ResourceType, one.ResourceName, one.Principal, one.Host, one.Operation, one.PermissionType =
		2, topic, "User:a", "*", 3, 3
	return one
}

func TestACLAPIsAreDisabledWithoutAnAuthorizer(t *testing.T) {
	// Without an authorizer, the ACL APIs return SECURITY_DISABLED with Kafka's message on both listeners. An UNKNOWN
	// element in a filter or ACL closes the connection.
	t.Parallel()
	n := start(t)
	for name, dial := range map[string]func() *client{
		"broker": func() *client { return n.dial(t) }, "controller": func() *client { return n.controller(t) },
	} {
		c := dial()
		describe := kmsg.NewPtrDescribeACLsRequest()
		describe.ResourceType, describe.ResourcePatternType, describe.Operation, describe.PermissionType = 1, 1, 1, 1
		if got := do[*kmsg.DescribeACLsResponse](c, 3, describe); got.ErrorCode != 54 ||
			deref(got.ErrorMessage) != "No Authorizer is configured on the broker" {
			t.Errorf("%s: describe: %+v", name, got)
		}
		create := kmsg.NewPtrCreateACLsRequest()
		if got := do[*kmsg.CreateACLsResponse](c, 3, create); len(got.Results) != 0 {
			t.Errorf("%s: create nothing: %+v", name, got)
		}
		create.Creations = []kmsg.CreateACLsRequestCreation{topicACL("t"), topicACL("u")}
		if got := do[*kmsg.CreateACLsResponse](c, 3, create); len(got.Results) != 2 || got.Results[1].ErrorCode != 54 ||
			deref(got.Results[0].ErrorMessage) != "No Authorizer is configured." {
			t.Errorf("%s: create: %+v", name, got)
		}
		remove := kmsg.NewPtrDeleteACLsRequest()
		filter := kmsg.NewDeleteACLsRequestFilter()
		filter.ResourceType, filter.ResourcePatternType, filter.Operation, filter.PermissionType = 1, 1, 1, 1
		remove.Filters = append(remove.Filters, filter)
		if got := do[*kmsg.DeleteACLsResponse](c, 3, remove); len(got.Results) != 1 || got.Results[0].ErrorCode != 54 {
			t.Errorf("%s: delete: %+v", name, got)
		}
		describe.PermissionType, create.Creations[0].ResourceType, remove.Filters[0].Operation = 0, 0, 0
		for _, req := range []kmsg.Request{describe, create, remove} {
			c := dial()
			c.send(3, req)
			c.closed()
		}
	}
}

func TestScramCredentialsSurviveARestart(t *testing.T) {
	// SCRAM credentials can be set and described on both listeners and survive a restart. Responses have one result per
	// user and no salts or keys.
	t.Parallel()
	n := start(t)
	c, controller := n.dial(t), n.controller(t)
	up := func(user string, mechanism int8, iterations int32) kmsg.AlterUserSCRAMCredentialsRequestUpsertion {
		return kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
			Name: user, Mechanism: mechanism, Iterations: iterations, Salt: []byte("s"), SaltedPassword: []byte("p"),
		}
	}
	alter := func(
		c *client, ups []kmsg.AlterUserSCRAMCredentialsRequestUpsertion,
		downs ...kmsg.AlterUserSCRAMCredentialsRequestDeletion,
	) string {
		req := kmsg.NewPtrAlterUserSCRAMCredentialsRequest()
		req.Upsertions, req.Deletions = ups, downs
		out := ""
		for _, r := range do[*kmsg.AlterUserSCRAMCredentialsResponse](c, 0, req).Results {
			out += fmt.Sprintf("%s:%d ", r.User, r.ErrorCode)
		}
		return out
	}
	describe := func(c *client, users ...string) string {
		req := kmsg.NewPtrDescribeUserSCRAMCredentialsRequest()
		for _, user := range users {
			req.Users = append(req.Users, kmsg.DescribeUserSCRAMCredentialsRequestUser{Name: user})
		}
		resp := do[*kmsg.DescribeUserSCRAMCredentialsResponse](c, 0, req)
		if resp.ErrorCode != 0 {
			t.Fatalf("%+v", resp)
		}
		out := ""
		for _, r := range resp.Results {
			out += fmt.Sprintf("%s:%d", r.User, r.ErrorCode)
			for _, info := range r.CredentialInfos {
				out += fmt.Sprintf("/%d-%d", info.Mechanism, info.Iterations)
			}
			out += " "
		}
		return out
	}
	type ups = []kmsg.AlterUserSCRAMCredentialsRequestUpsertion
	if got := alter(c, ups{
		up("a", 1, 4096), up("b", 2, 4095), up("c", 7, 4096), up("", 1, 4096), up("d", 1, 4096), up("d", 2, 4096),
	},
		kmsg.AlterUserSCRAMCredentialsRequestDeletion{Name: "e", Mechanism: 1}); got != "e:91 a:0 b:93 c:33 :93 d:92 " {
		t.Error(got)
	}
	if got := alter(controller, ups{up("b", 2, 16384)}) + alter(controller, ups{up("a", 2, 8192)}); got != "b:0 a:0 " {
		t.Error(got)
	}
	const want = "a:0/1-4096/2-8192 b:0/2-16384 "
	check := func(when string) {
		t.Helper()
		await(t, func() error {
			got := describe(c)
			return harness.Expect(got == want, "%s: the broker shows %s, want %s", when, got, want)
		})
		if got := describe(controller); got != want {
			t.Errorf("%s: the controller shows %s", when, got)
		}
		if got := describe(c, "zz", "b", "b"); got != "zz:91 b:92 " {
			t.Error(got)
		}
	}
	check("set")
	n.Kill()
	n.Run(t)
	c, controller = n.dial(t), n.controller(t)
	check("after a kill")
	if got := alter(c, nil, kmsg.AlterUserSCRAMCredentialsRequestDeletion{Name: "b", Mechanism: 2}); got != "b:0 " {
		t.Error(got)
	}
}

func TestTokenRequestsAreRejectedOnAPlainListener(t *testing.T) {
	// On PLAINTEXT listeners, every delegation token request returns DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, with or
	// without a secret key, and reports owner and requester as Kafka does.
	t.Parallel()
	n := start(t, "delegation.token.secret.key=secret")
	for name, c := range map[string]*client{"broker": n.dial(t), "controller": n.controller(t)} {
		create := kmsg.NewPtrCreateDelegationTokenRequest()
		create.OwnerPrincipalType, create.OwnerPrincipalName, create.MaxLifetimeMillis =
			new("User"), new("bob"), -1
		if got := do[*kmsg.CreateDelegationTokenResponse](c, 3, create); got.ErrorCode != 64 ||
			got.PrincipalName != "bob" || got.TokenRequesterPrincipalName != "ANONYMOUS" || got.ExpiryTimestamp != -1 {
			t.Errorf("%s: create: %+v", name, got)
		}
		if got := do[*kmsg.RenewDelegationTokenResponse](c, 2,
			kmsg.NewPtrRenewDelegationTokenRequest()); got.ErrorCode != 64 || got.ExpiryTimestamp != -1 {
			t.Errorf("%s: renew: %+v", name, got)
		}
		if got := do[*kmsg.ExpireDelegationTokenResponse](c, 2,
			kmsg.NewPtrExpireDelegationTokenRequest()); got.ErrorCode != 64 || got.ExpiryTimestamp != -1 {
			t.Errorf("%s: expire: %+v", name, got)
		}
		if got := do[*kmsg.DescribeDelegationTokenResponse](c, 3,
			kmsg.NewPtrDescribeDelegationTokenRequest()); got.ErrorCode != 64 || len(got.TokenDetails) != 0 {
			t.Errorf("%s: describe: %+v", name, got)
		}
	}
}

func TestUnregisterControllerOfOneNode(t *testing.T) {
	// On both listeners, UnregisterController returns INVALID_REQUEST for the active controller and
	// CONTROLLER_ID_NOT_REGISTERED for an unknown one.
	t.Parallel()
	n := start(t)
	for name, c := range map[string]*client{"broker": n.dial(t), "controller": n.controller(t)} {
		for id, want := range map[int32]int16{1: 42, 77: 136} {
			req := kmsg.NewPtrUnregisterControllerRequest()
			req.ControllerID = id
			if got := do[*kmsg.UnregisterControllerResponse](c, 0, req); got.ErrorCode != want ||
				deref(got.ErrorMessage) == "" {
				t.Errorf("%s: controller %d: %+v", name, id, got)
			}
		}
	}
}

func TestMutationQuotaOverTheWire(t *testing.T) {
	// Beyond the controller mutation quota (KIP-599), CreateTopics v6 and later returns THROTTLING_QUOTA_EXCEEDED and
	// mutes the connection for the throttle time. Older versions succeed but are throttled. Other clients are
	// unaffected.
	t.Parallel()
	n := start(t)
	admin := n.dial(t)
	limit := []quota{{"controller_mutation_rate", 2}}
	if codes := admin.alterQuotas(1, false, quotaChange{who("client-id", "slow-broker"), limit},
		quotaChange{who("client-id", "slow-controller"), limit}); !slices.Equal(codes, []int16{0, 0}) {
		t.Fatal(codes)
	}
	create := func(c *client, version int16, name string, partitions int32) (code int16, throttle int32) {
		resp := do[*kmsg.CreateTopicsResponse](c, version,
			createRequest(false, topicSpec{name: name, partitions: partitions}))
		return resp.Topics[0].ErrorCode, resp.ThrottleMillis
	}
	for name, dial := range map[string]func() *client{
		"broker": func() *client { return n.dial(t) }, "controller": func() *client { return n.controller(t) },
	} {
		slow := dial()
		slow.conn.ClientID = "slow-" + name
		// The token bucket holds at most 22, so this exceeds it by at least three.
		if code, _ := create(slow, 7, "q-"+name, 25); code != 0 {
			t.Errorf("%s: from a full bucket: %d", name, code)
		}
		since := time.Now() // throttling starts before the response arrives
		code, throttle := create(slow, 7, "q-refused-"+name, 1)
		if code != 89 || throttle <= 0 || throttle > 1600 {
			t.Errorf("%s: in debt: %d, wait %d ms", name, code, throttle)
		}
		if code, throttle := create(slow, 5, "q-old-"+name, 25); code != 0 || throttle < 11000 {
			t.Errorf("%s: an old version: %d, wait %d ms", name, code, throttle)
		}
		if waited := time.Since(since); waited < time.Duration(throttle)*time.Millisecond {
			t.Errorf("%s: read again after %v, told to wait %d ms", name, waited, throttle)
		}
		if code, throttle := create(dial(), 7, "q-other-"+name, 25); code != 0 || throttle != 0 {
			t.Errorf("%s: another client: %d, wait %d ms", name, code, throttle)
		}
	}
}
