package acl

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
)

var (
	alice    = security.Principal{Type: "User", Name: "alice"}
	loopback = netip.MustParseAddr("127.0.0.1")
)

// allow returns an ACL on topics. A name that ends in "+" is a prefix.
func allow(principal string, op security.Operation, name string) *Entry {
	e := &Entry{
		ResourceType: int8(security.Topic), PatternType: metadata.ACLLiteral, Principal: principal, Host: "*",
		Operation: int8(op), PermissionType: metadata.ACLAllow,
	}
	var prefixed bool
	e.ResourceName, prefixed = strings.CutSuffix(name, "+")
	if prefixed {
		e.PatternType = metadata.ACLPrefixed
	}
	return e
}

func deny(principal string, op security.Operation, name string) *Entry {
	e := allow(principal, op, name)
	e.PermissionType = metadata.ACLDeny
	return e
}

func indexOf(entries ...*Entry) (index metadata.ACLIndex) {
	for _, e := range entries {
		index = index.With(e)
	}
	return index
}

func topic(name string) security.Resource { return security.Resource{Type: security.Topic, Name: name} }

func TestLongerPrefixesDoNotHideShorterOnes(t *testing.T) {
	// Every matching prefix counts, whatever longer prefixes exist, and a DENY on a prefix wins over every ALLOW.
	t.Parallel()
	var index metadata.ACLIndex
	for _, step := range []struct {
		add     []*Entry
		allowed string
	}{
		{[]*Entry{
			allow("User:alice", security.Read, "f+"), allow("User:bob", security.Read, "fooa+"),
			allow("User:alice", security.Write, "foobar+"), allow("User:bob", security.Read, "foo"),
		}, "foobar foob foo f"},
		{[]*Entry{deny("User:alice", security.Read, "foo+")}, "f"},
		{[]*Entry{allow("User:alice", security.Read, "*")}, "f g"},
	} {
		for _, e := range step.add {
			index = index.With(e)
		}
		allowed := slices.DeleteFunc(strings.Fields("foobar foob foo f g"), func(name string) bool {
			return !Policy{}.Decide(index, alice, loopback, security.Read, topic(name)).Allowed()
		})
		if got := strings.Join(allowed, " "); got != step.allowed {
			t.Errorf("after %s: allowed %q, want %q", Format(step.add[0]), got, step.allowed)
		}
	}
}

func TestWriteOnAnyTopicRespectsDenies(t *testing.T) {
	// An idempotent producer needs WRITE on at least one topic that no DENY covers.
	t.Parallel()
	const self, w = "User:alice", security.Write
	elsewhere := allow(self, w, "t")
	elsewhere.Host = "10.0.0.1"
	for i, c := range []struct {
		entries []*Entry
		want    bool
	}{
		{nil, false},
		{[]*Entry{allow(self, w, "t")}, true},
		{[]*Entry{allow("User:*", security.All, "t+")}, true},
		{[]*Entry{allow(self, security.Read, "t"), allow("User:bob", w, "t"), elsewhere}, false},
		{[]*Entry{allow(self, w, "t"), deny(self, w, "t")}, false},
		{[]*Entry{allow(self, w, "t+"), deny(self, w, "t")}, true},
		{[]*Entry{allow(self, w, "t+"), deny(self, w, "tt+")}, true},
		{[]*Entry{allow(self, w, "tt+"), deny("User:*", security.All, "t+")}, false},
		{[]*Entry{allow(self, w, "*"), deny(self, w, "t+")}, true},
		{[]*Entry{allow(self, w, "t"), allow(self, w, "*"), deny(self, w, "*")}, false},
		{[]*Entry{allow(self, w, "t"), allow(self, w, "u"), deny(self, w, "t")}, true},
	} {
		if got := (Policy{}).AllowsAny(indexOf(c.entries...), alice, loopback, w, security.Topic); got != c.want {
			t.Errorf("case %d: %t, want %t", i, got, c.want)
		}
	}
}

func TestHostsMatchAsAddresses(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ host, matches, differs string }{
		{"10.1.2.3", "10.1.2.3", "10.1.2.30"},
		{"10.1.2.3", "::ffff:10.1.2.3", "::a01:203"},
		{"0:0:0:0:0:0:0:1", "::1", "127.0.0.1"}, // Java's form
		{"2001:DB8::1", "2001:db8::1", "2001:db8::2"},
		{"10.1.2.77/23", "10.1.3.255", "10.1.4.0"},
		{"10.1.2.3/32", "10.1.2.3", "10.1.2.2"},
		{"0.0.0.0/0", "200.0.0.1", "::1"},
		{"::/0", "2001:db8::1", "10.0.0.1"},
		{"2001:db8::/33", "2001:db8:7fff::", "2001:db8:8000::"},
		{"::ffff:10.0.0.0/104", "10.9.9.9", "11.0.0.0"},
		{"localhost", "", "127.0.0.1"},
		{"10.0.0.*", "", "10.0.0.1"},
	} {
		e := allow("User:alice", security.Read, "t")
		e.Host = c.host
		for client, want := range map[string]bool{c.matches: c.matches != "", c.differs: false} {
			address, _ := netip.ParseAddr(client)
			if got := (Policy{}).Decide(indexOf(e), alice, address, security.Read, topic("t")); got.Allowed() != want {
				t.Errorf("host %s, client %q: %s", c.host, client, got.Basis)
			}
		}
	}
}

// scan is the specification of Decide, as a scan of all ACLs.
func scan(
	entries []*Entry, allowIfNoACL bool, who security.Principal, from netip.Addr, op security.Operation,
	on security.Resource,
) Basis {
	implied := map[security.Operation][]security.Operation{
		security.Describe:        {security.Read, security.Write, security.Delete, security.Alter},
		security.DescribeConfigs: {security.AlterConfigs},
	}
	covered, allowed := false, false
	for _, e := range entries {
		if e.ResourceType != int8(on.Type) ||
			(e.PatternType == metadata.ACLPrefixed && !strings.HasPrefix(on.Name, e.ResourceName)) ||
			(e.PatternType == metadata.ACLLiteral && e.ResourceName != on.Name && e.ResourceName != "*") {
			continue
		}
		covered = true
		network, _ := netip.ParsePrefix(e.Host)
		if (e.Principal != who.String() && e.Principal != "User:*") ||
			(e.Host != "*" && e.Host != from.String() && !network.Contains(from)) {
			continue
		}
		named := security.Operation(e.Operation)
		exact := named == op || named == security.All
		if e.PermissionType == metadata.ACLDeny && exact {
			return DenyACL
		}
		allowed = allowed || (e.PermissionType == metadata.ACLAllow && (exact || slices.Contains(implied[op], named)))
	}
	switch {
	case allowed:
		return AllowACL
	case allowIfNoACL && !covered:
		return NoResourceACL
	}
	return NoAllowACL
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// Random additions and removals must give the decisions of a scan, and must not change earlier images.
func TestDecisionsEqualAScanOfAllACLs(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	name := func() (name string) {
		for range 1 + r.IntN(3) {
			name += pick(r, "a", "a", "b", "*", "\xff")
		}
		return name
	}
	principals := []security.Principal{alice, {Type: "User", Name: "alicea"}, {Type: "Group", Name: "*"}, Everyone}
	type state struct {
		image   *metadata.Image
		entries []*Entry
	}
	states, seen := []state{{image: metadata.EmptyImage()}}, map[Basis]int{}
	for offset := range int64(3000) {
		last := states[len(states)-1]
		next := state{entries: slices.Clone(last.entries)}
		var change metadata.Record
		if i := r.IntN(80); i < len(next.entries) {
			change = &metadata.RemoveAccessControlEntryRecord{ID: next.entries[i].ID}
			next.entries = slices.Delete(next.entries, i, i+1)
		} else {
			e := &Entry{
				ID: kafka.UUID{1, byte(offset), byte(offset >> 8)}, ResourceType: int8(2 + r.IntN(2)),
				ResourceName: name(), PatternType: pick(r, metadata.ACLLiteral, metadata.ACLPrefixed),
				Principal: pick(r, principals...).String(), Host: pick(r, "*", "*", "10.0.0.1", "10.0.0.0/31", "::1"),
				Operation:      int8(2 + r.IntN(10)),
				PermissionType: pick(r, metadata.ACLAllow, metadata.ACLAllow, metadata.ACLDeny),
			}
			change, next.entries = e, append(next.entries, e)
		}
		delta := metadata.NewDelta(last.image)
		if err := delta.Replay(change, offset); err != nil {
			t.Fatal(err)
		}
		next.image = delta.Apply(offset, 0)
		states = append(states, next)
		for range 20 {
			s, policy := pick(r, next, pick(r, states...)), Policy{AllowIfNoACL: r.IntN(2) == 0}
			who, from := pick(r, principals...), netip.MustParseAddr(pick(r, "10.0.0.0", "10.0.0.1", "10.0.0.2", "::1"))
			op := security.Operation(3 + r.IntN(9))
			on := security.Resource{Type: security.ResourceType(2 + r.IntN(2)), Name: name()}
			got := policy.Decide(s.image.ACLIndex(), who, from, op, on)
			if want := scan(s.entries, policy.AllowIfNoACL, who, from, op, on); got.Basis != want {
				t.Fatalf("offset %d: %s from %s, %s on %+v: %s, want %s", offset, who, from, op, on, got.Basis, want)
			}
			seen[got.Basis]++
		}
	}
	if len(seen) != 4 {
		t.Errorf("not every outcome occurred: %v", seen)
	}
}

func TestOnlySuperUsersAreAllowedUntilTheACLsAreLoaded(t *testing.T) {
	t.Parallel()
	var image *metadata.Image
	var audited []Basis
	a := &Authorizer{
		Policy: Policy{SuperUsers: map[security.Principal]bool{alice: true}, AllowIfNoACL: true},
		Image:  func() *metadata.Image { return image },
		OnDenied: func(_ security.RequestContext, _ security.Operation, _ security.Resource, d Decision) {
			audited = append(audited, d.Basis)
		},
	}
	check := func(ctx security.RequestContext, want bool) {
		t.Helper()
		if a.Authorize(ctx, security.Write, topic("t")) != want || a.Ready(ctx.Principal) != want ||
			a.AuthorizeAny(ctx, security.Write, security.Topic) != want {
			t.Errorf("%s, loaded %t: want %t", ctx.Principal, image != nil, want)
		}
	}
	check(security.RequestContext{Principal: alice}, true)
	check(security.RequestContext{Principal: security.Anonymous}, false)
	check(security.RequestContext{Principal: security.Anonymous, Silent: true}, false)
	image = metadata.EmptyImage()
	check(security.RequestContext{Principal: security.Anonymous}, true)
	if !slices.Equal(audited, []Basis{NotLoaded}) {
		t.Errorf("audited %v", audited)
	}
}

// layouts generate the i-th ACL of a cluster. In each, ACL 0 allows request to write to requested.
var layouts = map[string]func(i int) *Entry{
	"topics":     func(i int) *Entry { return allow("User:app-0", security.Write, fmt.Sprint("orders.eu.", i)) },
	"prefixes":   func(i int) *Entry { return allow("User:*", security.Write, fmt.Sprint("orders.eu.", i, "+")) },
	"principals": func(i int) *Entry { return allow(fmt.Sprint("User:app-", i), security.Write, "orders.eu.0") },
	"hosts": func(i int) *Entry {
		e := allow("User:app-0", security.Write, "orders.eu.0")
		e.Host = net.IPv4(10, byte(i>>16), byte(i>>8), byte(i)).String()
		return e
	},
}

var (
	request = security.RequestContext{
		Principal: security.Principal{Type: "User", Name: "app-0"}, ClientAddr: net.IPv4(10, 0, 0, 0),
	}
	requested = topic("orders.eu.0")
)

func authorizerWith(t testing.TB, n int, layout func(int) *Entry) *Authorizer {
	delta := metadata.NewDelta(metadata.EmptyImage())
	for i := range n {
		e := layout(i)
		e.ID = kafka.UUID{1, byte(i), byte(i >> 8), byte(i >> 16)}
		if err := delta.Replay(e, int64(i)); err != nil {
			t.Fatal(err)
		}
	}
	image := delta.Apply(int64(n), 0)
	return &Authorizer{Image: func() *metadata.Image { return image }}
}

func TestAllowedRequestDoesNotAllocate(t *testing.T) {
	for name, layout := range layouts {
		a := authorizerWith(t, 1000, layout)
		if n := testing.AllocsPerRun(100, func() { a.Authorize(request, security.Write, requested) }); n != 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
}

func BenchmarkAuthorize(b *testing.B) {
	for _, name := range []string{"topics", "prefixes", "principals", "hosts"} {
		for _, n := range []int{1, 100_000} {
			b.Run(fmt.Sprint(name, "/", n), func(b *testing.B) {
				a := authorizerWith(b, n, layouts[name])
				b.ReportAllocs()
				for b.Loop() {
					a.Authorize(request, security.Write, requested)
				}
			})
		}
	}
}

func BenchmarkAddOneACLTo100000(b *testing.B) {
	index := authorizerWith(b, 100_000, layouts["topics"]).Image().ACLIndex()
	e := layouts["topics"](123_456)
	b.ReportAllocs()
	for b.Loop() {
		index.With(e)
	}
}
