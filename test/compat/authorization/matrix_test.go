package authorization

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/test/harness"
)

const recording = "testdata/kafka.txt"

// A grant is an ACL on all resources of one type that the matrix uses.
type grant struct {
	op   kmsg.ACLOperation
	kind kmsg.ACLResourceType
	deny bool
}

func (g grant) String() string { return fmt.Sprintf("%v on %v", g.op, g.kind) }

// prefixes has the common prefix of the names of each resource type.
var prefixes = map[kmsg.ACLResourceType]string{
	kmsg.ACLResourceTypeTopic: "topic-", kmsg.ACLResourceTypeGroup: "group-", kmsg.ACLResourceTypeUser: "User:owner-",
	kmsg.ACLResourceTypeTransactionalId: "txn-",
}

// A target is the set of resources that one row uses on one listener. Its methods return the names, and record that the
// resources must be created.
type target struct {
	row     row
	scope   wire.Scope
	number  int
	missing bool

	usesTopic, usesGroup, usesTxn, usesOwner bool

	id       [16]byte
	producer int64
	epoch    int16
}

func (x *target) name(prefix string, used *bool) string {
	*used = true
	return fmt.Sprintf("%s%03d", prefix, x.number)
}

func (x *target) topic() string { return x.name("topic-", &x.usesTopic) }
func (x *target) group() string { return x.name("group-", &x.usesGroup) }
func (x *target) txn() string   { return x.name("txn-", &x.usesTxn) }
func (x *target) owner() string { return x.name("owner-", &x.usesOwner) }

func (x *target) topicID() [16]byte {
	x.topic()
	return cmp.Or(x.id, [16]byte{1, 2, 3})
}

// A cell is one request of the matrix.
type cell struct {
	*target
	client string
	grants []grant
	user   string // empty if unauthenticated
	denied bool   // the request must have no effect
}

func (c cell) key() string {
	api, _ := wire.Lookup(c.row.request(c.target).Key())
	listener, state := "broker", "existing"
	if c.scope == wire.ScopeController {
		listener = "controller"
	}
	if c.missing {
		state = "missing"
	}
	return strings.Join([]string{strings.TrimSpace(api.Name + " " + c.row.variant), listener, state, c.client}, " | ")
}

func (x *target) cells() []cell {
	needs := x.row.needs
	cells := []cell{{target: x, client: "unauthenticated", denied: true}}
	if len(needs) > 0 {
		cells = append(cells, cell{target: x, client: "no ACL", denied: true})
	}
	var weaker []grant
	for _, need := range needs {
		grants := append(slices.Clone(needs), grant{need.op, need.kind, true})
		cells = append(cells, cell{target: x, client: "DENY " + need.String(), grants: grants, denied: true})
		weaker = append(weaker, grant{op: describe, kind: need.kind})
	}
	if !slices.Equal(weaker, needs) {
		cells = append(cells, cell{target: x, client: "only DESCRIBE", grants: weaker, denied: true})
	}
	return append(cells, cell{target: x, client: "needed ACLs", grants: needs})
}

// A matrix holds all cells, and one user for each distinct list of ACLs.
type matrix struct {
	targets []*target
	cells   []cell
	users   map[string][]grant
}

func newMatrix() *matrix {
	m, names := &matrix{users: map[string][]grant{}}, map[string]string{}
	for _, r := range rows() {
		probe := &target{}
		api, _ := wire.Lookup(r.request(probe).Key())
		for _, scope := range []wire.Scope{wire.ScopeBroker, wire.ScopeController} {
			for _, missing := range []bool{false, true} {
				named := probe.usesTopic || probe.usesGroup || probe.usesTxn
				if cmp.Or(r.only, api.Scopes)&scope != 0 && (named || !missing) {
					x := &target{row: r, scope: scope, missing: missing, number: len(m.targets)}
					r.request(x)
					m.targets, m.cells = append(m.targets, x), append(m.cells, x.cells()...)
				}
			}
		}
	}
	for i := range m.cells {
		if c := &m.cells[i]; c.client != "unauthenticated" {
			key := fmt.Sprintf("%#v", c.grants)
			names[key] = cmp.Or(names[key], fmt.Sprint("u", len(m.users)))
			c.user, m.users[names[key]] = names[key], c.grants
		}
	}
	return m
}

// settings returns the configuration of both servers. A user's password is its name.
func (m *matrix) settings() []string {
	jaas := `org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="admin" ` +
		`user_admin="admin"`
	for _, user := range slices.Sorted(maps.Keys(m.users)) {
		jaas += fmt.Sprintf(` user_%s="%[1]s"`, user)
	}
	return []string{
		"authorizer.class.name=" + config.StandardAuthorizer, "super.users=User:admin",
		"listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
		"inter.broker.listener.name=PLAINTEXT", "sasl.enabled.mechanisms=PLAIN",
		"sasl.mechanism.inter.broker.protocol=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
		"listener.name.plaintext.plain.sasl.jaas.config=" + jaas + ";",
		"listener.name.controller.plain.sasl.jaas.config=" + jaas + ";",
		"connection.failed.authentication.delay.ms=0", "delegation.token.secret.key=secret",
		"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
		"group.initial.rebalance.delay.ms=0", "log.index.size.max.bytes=4096",
	}
}

// A server is a running Kafka or Stele node.
type server struct {
	t     *testing.T
	addrs map[wire.Scope]string
	conns map[string]*rpc.Conn // by user and address
}

func newServer(t *testing.T, broker, controller string) *server {
	return &server{
		t: t, addrs: map[wire.Scope]string{wire.ScopeBroker: broker, wire.ScopeController: controller},
		conns: map[string]*rpc.Conn{},
	}
}

func (s *server) dial(ctx context.Context, scope wire.Scope, user, clientID string) *rpc.Conn {
	conn := harness.Connect(ctx, s.t, s.addrs[scope], clientID)
	if user == "" {
		return conn
	}
	for _, req := range []kmsg.Request{
		&kmsg.SASLHandshakeRequest{Mechanism: "PLAIN"},
		&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00" + user + "\x00" + user)},
	} {
		resp, err := conn.Request(ctx, req)
		if err = cmp.Or(err, firstError(resp)); err != nil {
			s.t.Fatalf("login of %s: %v", user, err)
		}
	}
	return conn
}

// send sends req in its version, or in the newest one if that is 0.
func (s *server) send(scope wire.Scope, user, clientID string, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	defer cancel()
	key := fmt.Sprint(user, " ", clientID, " ", scope)
	conn := s.conns[key]
	if conn == nil {
		conn = s.dial(ctx, scope, user, clientID)
	}
	resp, err := conn.RequestVersion(ctx, req, cmp.Or(req.GetVersion(), -1))
	if ctx.Err() != nil {
		s.t.Fatalf("no response to %+v", req)
	}
	authenticates := req.Key() == int16(kmsg.SASLHandshake) || req.Key() == int16(kmsg.SASLAuthenticate)
	s.conns[key] = conn
	if err != nil || user == "" || authenticates {
		conn.Close()
		delete(s.conns, key)
	}
	return resp, err
}

// admin repeats a super user's request until it succeeds.
func admin[R kmsg.Response](s *server, req kmsg.Request) (resp R) {
	s.t.Helper()
	harness.Eventually(s.t, time.Minute, 10*time.Millisecond, func() error {
		got, err := s.send(wire.ScopeBroker, "admin", "", req)
		if err = cmp.Or(err, firstError(got)); err != nil {
			return fmt.Errorf("%T: %w", req, err)
		}
		resp = got.(R)
		return nil
	})
	return resp
}

// prepare creates the ACLs and then the existing resources. A broker that serves the latter has also applied the ACLs.
func (m *matrix) prepare(s *server) {
	acls, topics := &kmsg.CreateACLsRequest{}, &kmsg.CreateTopicsRequest{TimeoutMillis: 30_000}
	for user, grants := range m.users {
		for _, g := range grants {
			acl := allowACL("User:"+user, g.op, g.kind, prefixes[g.kind])
			if g.deny {
				acl.PermissionType = kmsg.ACLPermissionTypeDeny
			}
			acls.Creations = append(acls.Creations, acl)
		}
	}
	admin[kmsg.Response](s, acls)
	admin[kmsg.Response](s, &kmsg.CreateDelegationTokenRequest{
		OwnerPrincipalType: new("User"), OwnerPrincipalName: new("owner-of-a-token"), MaxLifetimeMillis: -1,
	})
	admin[kmsg.Response](s, initProducer(nil)) // waits for the broker's first block of producer ids
	existing := slices.DeleteFunc(slices.Clone(m.targets), func(x *target) bool { return x.missing })
	topics.Topics = append(topics.Topics, newTopic("committed"))
	for _, x := range existing {
		if x.usesTopic {
			topics.Topics = append(topics.Topics, newTopic(x.topic()))
		}
	}
	ids := map[string][16]byte{}
	for _, created := range admin[*kmsg.CreateTopicsResponse](s, topics).Topics {
		ids[created.Topic] = created.TopicID
	}
	for kind := range int8(2) {
		admin[kmsg.Response](s, &kmsg.FindCoordinatorRequest{CoordinatorType: kind, CoordinatorKeys: []string{"any"}})
	}
	for _, x := range existing {
		committed := "committed"
		if x.usesTopic {
			x.id, committed = ids[x.topic()], x.topic()
			admin[kmsg.Response](s, produce(12, x.topic(), x.id, nil))
		}
		if x.usesGroup {
			admin[kmsg.Response](s, commit(9, x.group(), committed, x.id))
		}
		if x.usesTxn {
			resp := admin[*kmsg.InitProducerIDResponse](s, initProducer(new(x.txn())))
			x.producer, x.epoch = resp.ProducerID, resp.ProducerEpoch
		}
	}
}

// run sends the denied or the allowed requests, and adds their summaries to results.
func (m *matrix) run(s *server, denied bool, results map[string]string) {
	for _, c := range m.cells {
		if c.denied == denied {
			results[c.key()] = "connection closed"
			if resp, err := s.send(c.scope, c.user, c.row.clientID, c.row.request(c.target)); err == nil {
				results[c.key()] = c.summary(resp)
			}
		}
	}
}

// summary describes a response by its structure, error codes and authorized operations, and by which of the target's
// names it reveals.
func (x *target) summary(resp kmsg.Response) string {
	text := structure(reflect.ValueOf(resp).Elem())
	var revealed []string
	visit(reflect.ValueOf(resp), "", func(field string, v reflect.Value) {
		for _, kind := range []string{"topic", "group", "txn"} {
			if v.Kind() == reflect.String && field != "ErrorMessage" &&
				v.String() == fmt.Sprintf("%s-%03d", kind, x.number) {
				revealed = append(revealed, kind)
			}
		}
	})
	if slices.Sort(revealed); len(revealed) > 0 {
		text += " names " + strings.Join(slices.Compact(revealed), ",")
	}
	return text
}

// structure formats a message as its error codes and nonempty lists, with equal entries of a list merged.
func structure(v reflect.Value) string {
	var parts []string
	for field, value := range v.Fields() {
		switch {
		case strings.HasSuffix(field.Name, "ErrorCode") && value.Int() != 0:
			name := kerr.TypedErrorForCode(int16(value.Int())).Message
			parts = append(parts, strings.TrimPrefix(field.Name+"="+name, "ErrorCode="))
		case strings.HasSuffix(field.Name, "AuthorizedOperations") && value.Int() != math.MinInt32:
			parts = append(parts, fmt.Sprintf("operations=%#x", value.Int()))
		case value.Kind() == reflect.Slice && value.Len() > 0 && value.Index(0).Kind() == reflect.Struct:
			entries := map[string]bool{}
			for _, entry := range value.Seq2() {
				entries[structure(entry)] = true
			}
			parts = append(parts, field.Name+"["+strings.Join(slices.Sorted(maps.Keys(entries)), ", ")+"]")
		}
	}
	return cmp.Or(strings.Join(parts, " "), "ok")
}

// visit calls f with every scalar in a message and the name of its field.
func visit(v reflect.Value, field string, f func(field string, v reflect.Value)) {
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			visit(value, field.Name, f)
		}
	case reflect.Slice:
		for _, entry := range v.Seq2() {
			visit(entry, field, f)
		}
	default:
		f(field, v)
	}
}

func firstError(resp kmsg.Response) (err error) {
	visit(reflect.ValueOf(resp), "", func(field string, v reflect.Value) {
		if field == "ErrorCode" && err == nil {
			err = kerr.ErrorForCode(int16(v.Int()))
		}
	})
	return err
}

// format returns one line for each cell.
func (m *matrix) format(results map[string]string) string {
	var text strings.Builder
	for _, c := range m.cells {
		fmt.Fprintf(&text, "%s: %s\n", c.key(), results[c.key()])
	}
	return text.String()
}

func parse(text string) map[string]string {
	results := map[string]string{}
	for line := range strings.Lines(text) {
		key, summary, _ := strings.Cut(strings.TrimSpace(line), ": ")
		results[key] = summary
	}
	return results
}
