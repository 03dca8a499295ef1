package authorization

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

// tenants is a node with the topics "open" and "secret", and the users alice and bob, who have no ACLs at first.
type tenants struct {
	*server
	node *stele
}

func newTenants(t *testing.T, settings ...string) tenants {
	m := &matrix{users: map[string][]grant{"alice": nil, "bob": nil}}
	n := startStele(t, append(m.settings(), settings...)...)
	c := tenants{n.server(t), n}
	admin[kmsg.Response](c.server, &kmsg.CreateTopicsRequest{
		Topics: []kmsg.CreateTopicsRequestTopic{newTopic("open"), newTopic("secret")},
	})
	for _, topic := range []string{"open", "secret"} {
		admin[kmsg.Response](c.server, produce(12, topic, [16]byte{}, nil))
	}
	return c
}

// allow grants a user an operation on a prefix, or on all resources if name is "*". It applies at once.
func (c tenants) allow(user string, g grant, name string) {
	acl := allowACL("User:"+user, g.op, g.kind, name)
	if name == "*" {
		acl.ResourcePatternType = kmsg.ACLResourcePatternTypeLiteral
	}
	if g.deny {
		acl.PermissionType = kmsg.ACLPermissionTypeDeny
	}
	admin[kmsg.Response](c.server, &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{acl}})
}

// expect sends a request of a user, and checks the first error in the response. want is nil for success.
func (c tenants) expect(user, clientID string, req kmsg.Request, want error) kmsg.Response {
	c.t.Helper()
	resp, err := c.send(wire.ScopeBroker, user, clientID, req)
	if err != nil {
		c.t.Fatal(err)
	}
	if err := firstError(resp); !errors.Is(err, want) {
		c.t.Errorf("%s of %s: got %v, want %v", kmsg.NameForKey(req.Key()), user, err, want)
	}
	return resp
}

func eventsRequest() kmsg.Request {
	return call.Events.RawRequest("{}")
}

// events returns the JSON text of the events that a user may see.
func (c tenants) events(user string) string {
	c.t.Helper()
	resp := c.expect(user, "", eventsRequest(), nil).(*kmsg.DescribeClusterResponse)
	return string(extension.TagCall.Get(&resp.UnknownTags))
}

// storedEvents returns the content of the events topic once it contains text.
func (c tenants) storedEvents(text string) (stored string) {
	c.events("admin") // creates the topic
	harness.Until(c.t, text+" in "+events.Topic, func() bool {
		req := fetch(12, -1, events.Topic, [16]byte{}).(*kmsg.FetchRequest)
		req.Topics[0].Partitions[0].PartitionMaxBytes = 10 << 20
		stored = string(admin[*kmsg.FetchResponse](c.server, req).Topics[0].Partitions[0].RecordBatches)
		return strings.Contains(stored, text)
	})
	return stored
}

func (c tenants) recorded(kind events.Kind) []*events.Event {
	recorded := c.node.Ledger().Read(time.Now(), events.ID{}, 100_000).Events
	return slices.DeleteFunc(recorded, func(e *events.Event) bool { return e.Kind != kind })
}

func TestEventsRevealOnlyWhatTheClientMayDescribe(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.storedEvents("secret")
	c.expect("alice", "", eventsRequest(), kerr.TopicAuthorizationFailed)
	c.allow("alice", onTopic(read), "*")
	c.allow("alice", grant{kmsg.ACLOperationAll, kmsg.ACLResourceTypeTopic, true}, "secret")
	admin[kmsg.Response](c.server, &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"any"}})
	admin[kmsg.Response](c.server, commit(9, "secret-group", "open", [16]byte{}))
	admin[kmsg.Response](c.server, &kmsg.DeleteGroupsRequest{Groups: []string{"secret-group"}})
	admin[kmsg.Response](c.server, &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "open",
		Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: new("123456789")}},
	}}})
	c.expect("bob", "", produce(12, "open", [16]byte{}, nil), kerr.TopicAuthorizationFailed)
	hidden := []string{`"topic":"secret"`, "secret-group", "123456789", "User:bob", "secret"}
	recorded := c.events("alice")
	harness.Contains(t, recorded, `"topic":"open"`)
	for _, text := range hidden {
		if strings.Contains(recorded, text) {
			t.Errorf("the events reveal %s", text)
		}
	}
	c.expect("alice", "", fetch(12, -1, events.Topic, [16]byte{}), kerr.TopicAuthorizationFailed)
	c.allow("alice", onCluster(describe), "")
	c.expect("alice", "", fetch(12, -1, events.Topic, [16]byte{}), nil)
	harness.Contains(t, c.events("alice"), hidden...)
}

func TestClientIDDoesNotPermitWritingInternalTopics(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.storedEvents("open")
	admin[kmsg.Response](c.server, &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"any"}})
	c.allow("alice", onTopic(write), "*")
	c.allow("bob", onCluster(clusterAction), "")
	for _, topic := range []string{"__consumer_offsets", events.Topic} {
		c.expect("alice", "__admin_client", produce(12, topic, [16]byte{}, nil), kerr.TopicAuthorizationFailed)
	}
	c.expect("bob", "__admin_client", produce(12, events.Topic, [16]byte{}, nil), nil) // as a broker does
}

func TestReplicaIDDoesNotRevealUncommittedOffsets(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	admin[kmsg.Response](c.server, &kmsg.FindCoordinatorRequest{CoordinatorType: 1, CoordinatorKeys: []string{"any"}})
	x := &target{}
	admin[kmsg.Response](c.server,
		&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{newTopic(x.topic())}})
	producer := admin[*kmsg.InitProducerIDResponse](c.server, initProducer(new(x.txn())))
	x.producer, x.epoch = producer.ProducerID, producer.ProducerEpoch
	admin[kmsg.Response](c.server, produce(12, x.topic(), x.id, x))
	c.allow("alice", onTopic(describe), x.topic())
	for _, replica := range []int32{2, -2, -3} {
		for user, want := range map[string]int64{"alice": 0, "admin": 1} { // the last stable offset, and the log end
			req := listOffsets(replica)(x).(*kmsg.ListOffsetsRequest)
			req.IsolationLevel = 1
			got := c.expect(user, "", req, nil).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
			if got.Offset != want {
				t.Errorf("%s as replica %d: offset %d, want %d", user, replica, got.Offset, want)
			}
		}
	}
}

func TestFetchSessionEnforcesARevocationAndItsOwner(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onTopic(read), "open")
	c.allow("bob", onTopic(read), "open")
	req := fetch(12, -1, "open", [16]byte{}).(*kmsg.FetchRequest)
	req.SessionEpoch = 0
	req.SessionID = c.expect("alice", "", req, nil).(*kmsg.FetchResponse).SessionID
	req.SessionEpoch, req.Topics = 1, nil
	c.expect("bob", "", req, kerr.FetchSessionIDNotFound)
	c.allow("alice", grant{read, kmsg.ACLResourceTypeTopic, true}, "open")
	c.expect("alice", "", req, kerr.TopicAuthorizationFailed)
}

func TestRegexSubscriptionSkipsHiddenTopicsWithoutADenial(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onTopic(read), "open")
	c.allow("alice", onGroup(read), "g")
	admin[kmsg.Response](c.server, &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"g"}})
	admin[kmsg.Response](c.server, commit(9, "other", "secret", [16]byte{}))
	req := &kmsg.ConsumerGroupHeartbeatRequest{
		Group: "g", MemberID: "m", RebalanceTimeoutMillis: 60_000, SubscribedTopicRegex: new(".*"),
		Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
	harness.Until(t, "an assignment", func() bool {
		resp := c.expect("alice", "", req, nil).(*kmsg.ConsumerGroupHeartbeatResponse)
		req.MemberEpoch = resp.MemberEpoch
		if resp.Assignment == nil || len(resp.Assignment.Topics) == 0 {
			return false
		}
		if open, _ := c.node.Image().Topic("open"); len(resp.Assignment.Topics) != 1 ||
			resp.Assignment.Topics[0].TopicID != open.ID {
			t.Errorf("assigned %+v", resp.Assignment.Topics)
		}
		return true
	})
	for _, listing := range []kmsg.Request{
		&kmsg.MetadataRequest{IncludeTopicAuthorizedOperations: true}, &kmsg.ListGroupsRequest{},
		&kmsg.DescribeTopicPartitionsRequest{ResponsePartitionLimit: 100},
		&kmsg.DescribeClusterRequest{EndpointType: 1, IncludeClusterAuthorizedOperations: true},
	} {
		c.expect("alice", "", listing, nil)
	}
	for _, e := range c.recorded(events.Denied) {
		t.Errorf("a filter was audited: %s", e.Cause)
	}
}

func TestDenialsAreAuditedAndCannotDisplaceOtherEvents(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	for i := range 1500 {
		c.expect("alice", "", produce(12, fmt.Sprint("flood-", i), [16]byte{}, nil), kerr.TopicAuthorizationFailed)
	}
	c.allow("bob", grant{write, kmsg.ACLResourceTypeTopic, true}, "sec")
	c.expect("bob", "app", produce(12, "secret", [16]byte{}, nil), kerr.TopicAuthorizationFailed)
	denials := c.recorded(events.Denied)
	logged := strings.Count(c.node.log.String(), `msg="access denied"`)
	if len(denials) > 50 || logged > 50 {
		t.Errorf("%d events and %d log lines", len(denials), logged)
	}
	last := denials[len(denials)-1]
	if got, want := events.Decode[events.DenialInfo](last), (events.DenialInfo{
		Principal: "User:bob", Host: "127.0.0.1", Operation: "WRITE", ResourceType: "TOPIC", Resource: "secret",
		API: "Produce", Listener: "PLAINTEXT", ACL: "DENY User:bob WRITE on TOPIC sec (prefixed) from 127.0.0.0/8",
	}); got != want || last.Reason != events.DenyACL || last.Actor != "client app at 127.0.0.1" {
		t.Errorf("the other client's denial is %+v", last)
	}
	if counts, lost := c.node.Ledger().Counts(); counts[events.Denied] != 1501 || lost != 0 {
		t.Errorf("%d denials counted, %d events lost", counts[events.Denied], lost)
	}
	if strings.Contains(c.storedEvents(string(events.ACLCreated)), "flood-") {
		t.Error("denials use up the retention of the events topic")
	}
}

func TestAccessChangesAreAuditedWithoutSecrets(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onCluster(alter), "")
	c.allow("alice", onCluster(alterConfigs), "")
	const secret = "0123456789-secret-0123456789-abc"
	c.expect("alice", "", &kmsg.AlterUserSCRAMCredentialsRequest{
		Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
			{Name: "carol", Mechanism: 1, Iterations: 4096, Salt: []byte(secret), SaltedPassword: []byte(secret)},
		},
	}, nil)
	c.expect("alice", "", &kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{{
		Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: new("carol")}, {Type: "client-id"}},
		Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "producer_byte_rate", Value: 10_000_000}},
	}}}, nil)
	token := c.expect("alice", "", &kmsg.CreateDelegationTokenRequest{MaxLifetimeMillis: -1}, nil)
	c.expect("alice", "", &kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{
		{ResourceType: 1, ResourcePatternType: 1, Operation: alter, PermissionType: 1},
	}}, nil)
	var got []string
	for _, e := range slices.Concat(c.recorded(events.Access)[2:], c.recorded(events.Token)) {
		harness.Contains(t, e.Cause+e.Actor, "User:alice", "127.0.0.1")
		stable := maps.Clone(e.Details) // the node still reads the original, to write its history
		delete(stable, "expiryTimestamp")
		details, _ := json.Marshal(stable)
		got = append(got, fmt.Sprintf("%s %s", e.Reason, details))
	}
	if want := []string{
		`credential-set {"mechanism":"SCRAM-SHA-256","user":"carol"}`,
		`quota-changed {"entity":"client-id=\u003cdefault\u003e,user=carol",` +
			`"quota":"producer_byte_rate","value":"10000000"}`,
		`acl-deleted {"acl":"ALLOW User:alice ALTER on CLUSTER kafka-cluster from 127.0.0.0/8"}`,
		`token-created {"host":"127.0.0.1","owner":"User:alice","principal":"User:alice","tokenId":"` +
			token.(*kmsg.CreateDelegationTokenResponse).TokenID + `"}`,
	}; !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if strings.Contains(c.node.log.String(), secret) {
		t.Error("the log contains a credential")
	}
}

func TestACLFiltersByPatternType(t *testing.T) {
	// MATCH finds the literal, prefixed and wildcard ACLs that apply to a name. ANY and the exact pattern types compare
	// names. DeleteAcls returns each removed ACL, and a filter that matches nothing is not an error.
	t.Parallel()
	c := newTenants(t)
	const (
		anything, match   = kmsg.ACLResourcePatternTypeAny, kmsg.ACLResourcePatternTypeMatch
		literal, prefixed = kmsg.ACLResourcePatternTypeLiteral, kmsg.ACLResourcePatternTypePrefixed
	)
	acls := &kmsg.CreateACLsRequest{}
	for name, pattern := range map[string]kmsg.ACLResourcePatternType{"ab": literal, "a": prefixed, "*": literal} {
		acl := allowACL("User:alice", read, kmsg.ACLResourceTypeTopic, name)
		acl.ResourcePatternType = pattern
		acls.Creations = append(acls.Creations, acl)
	}
	for _, f := range []struct {
		name    *string
		pattern kmsg.ACLResourcePatternType
		want    string
	}{
		{new("ab"), literal, "ab"}, {new("ab"), prefixed, ""}, {new("a"), prefixed, "a"}, {new("ab"), anything, "ab"},
		{new("a"), anything, "a"}, {new("ab"), match, "* a ab"}, {nil, anything, "* a ab"}, {nil, literal, "* ab"},
	} {
		for _, principal := range []*string{nil, new("User:alice")} {
			admin[kmsg.Response](c.server, acls)
			resp, err := c.send(wire.ScopeController, "admin", "", &kmsg.DescribeACLsRequest{
				ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: f.name, ResourcePatternType: f.pattern,
				Principal: principal, Operation: 1, PermissionType: 1,
			})
			if err != nil {
				t.Fatal(err)
			}
			var described, deleted []string
			for _, r := range resp.(*kmsg.DescribeACLsResponse).Resources {
				described = append(described, slices.Repeat([]string{r.ResourceName}, len(r.ACLs))...)
			}
			results := admin[*kmsg.DeleteACLsResponse](c.server, &kmsg.DeleteACLsRequest{
				Filters: []kmsg.DeleteACLsRequestFilter{
					{
						ResourceType: kmsg.ACLResourceTypeGroup, ResourcePatternType: anything,
						Operation: 1, PermissionType: 1,
					},
					{
						ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: f.name, ResourcePatternType: f.pattern,
						Principal: principal, Operation: 1, PermissionType: 1,
					},
				},
			}).Results
			for _, acl := range results[1].MatchingACLs {
				deleted = append(deleted, acl.ResourceName)
			}
			if strings.Join(described, " ") != f.want || !slices.Equal(deleted, described) ||
				len(results[0].MatchingACLs) > 0 {
				t.Errorf("%v filter for %q: described %v, deleted %v", f.pattern, f.want, described, deleted)
			}
		}
	}
}

func TestIdempotenceNeedsWriteOnSomeTopic(t *testing.T) {
	// InitProducerId without a transactional id is allowed if the user may write at least one topic, which need not
	// exist. A transactional id needs its own ACL.
	t.Parallel()
	c := newTenants(t)
	c.expect("alice", "", initProducer(nil), kerr.ClusterAuthorizationFailed)
	c.allow("alice", onTopic(write), "future")
	c.expect("alice", "", initProducer(nil), nil)
	c.expect("alice", "", initProducer(new("x")), kerr.TransactionalIDAuthorizationFailed)
	c.allow("alice", grant{write, kmsg.ACLResourceTypeTopic, true}, "fut")
	c.expect("alice", "", initProducer(nil), kerr.ClusterAuthorizationFailed)
}
