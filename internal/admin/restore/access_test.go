package restore_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func readingOrders() *kadm.ACLBuilder {
	return kadm.NewACLs().Topics("orders").Operations(kadm.OpRead).ResourcePatternType(kadm.ACLPatternLiteral)
}

func allow(user string) *kadm.ACLBuilder {
	return readingOrders().Allow("User:" + user).AllowHosts("*")
}
func deny(user string) *kadm.ACLBuilder { return readingOrders().Deny("User:" + user).DenyHosts("*") }

// aclsOf returns the ACLs on orders, such as "ALLOW shop, DENY leaver".
func aclsOf(c *virtual.Trio) string {
	results, err := c.Admin.DescribeACLs(c.T.Context(), readingOrders().Allow().AllowHosts().Deny().DenyHosts())
	c.Must(err)
	var all []string
	for _, result := range results {
		for _, acl := range result.Described {
			all = append(all, fmt.Sprint(acl.Permission, " ", strings.TrimPrefix(acl.Principal, "User:")))
		}
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}

func TestARestoreToAnEarlierPointGrantsNothingThatWasRevokedLater(t *testing.T) {
	const asAtThePoint = "ALLOW leaver, ALLOW shop, DENY pardoned"
	for name, test := range map[string]struct {
		options       restore.Options
		setting       string
		want, warning string
	}{
		"the cluster": {want: "ALLOW shop, DENY intruder, DENY pardoned", warning: "User:intruder, User:leaver; if that loss was a mistake"},
		"the cluster, to undo the revocations": {
			options: restore.Options{WithRevokedACLs: true}, want: asAtThePoint, warning: "get back permissions",
		},
		"a cluster in which a topic without ACLs is open": {
			setting: "allow.everyone.if.no.acl.found=true", want: asAtThePoint, warning: "get back permissions",
		},
		"a topic": {
			options: restore.Options{Topics: []string{"orders"}, Replace: true}, want: "ALLOW newcomer, ALLOW shop, DENY intruder",
		},
	} {
		t.Run(name, func(t *testing.T) {
			withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
				create := func(acls ...*kadm.ACLBuilder) {
					for _, acl := range acls {
						_, err := c.Admin.CreateACLs(t.Context(), acl)
						c.Must(err)
					}
				}
				create(allow("shop"), allow("leaver"), deny("pardoned"))
				takePoint(c, "earlier")
				create(allow("newcomer"), deny("intruder"))
				for _, acl := range []*kadm.ACLBuilder{deny("pardoned"), allow("leaver")} {
					_, err := c.Admin.DeleteACLs(t.Context(), acl)
					c.Must(err)
				}
				<-time.After(5 * time.Second) // far less than the backup interval
				options := test.options
				options.Point, options.Progress = "earlier", func(string, int, int) {}
				if !options.Copies() {
					c.LoseAllDisks()
				}
				planned, err := restore.Plan(t.Context(), c.Client, bucketOf(c), options)
				c.Must(err)
				c.Must(planned.Run(t.Context()))
				if got := aclsOf(c); got != test.want {
					t.Errorf("got the ACLs %q, want %q", got, test.want)
				}
				harness.Contains(t, fmt.Sprint(planned.Warnings), test.warning)
			}, strings.Fields(test.setting)...)
		})
	}
}

func TestARestoreToAnEarlierPointKeepsTheAccessThatOnlyChangedItsEntry(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		byPrefix := func(user string) *kadm.ACLBuilder { return allow(user).ResourcePatternType(kadm.ACLPatternPrefixed) }
		replace := func(old, replacement *kadm.ACLBuilder) {
			_, err := c.Admin.CreateACLs(t.Context(), replacement)
			c.Must(err)
			_, err = c.Admin.DeleteACLs(t.Context(), old)
			c.Must(err)
		}
		replace(allow("nobody"), allow("widened"))
		replace(allow("nobody"), byPrefix("narrowed"))
		takePoint(c, "earlier")
		replace(allow("widened"), byPrefix("widened"))
		replace(byPrefix("narrowed"), allow("narrowed"))
		takePoint(c, "later")
		c.LoseAllDisks()
		planned, err := restore.Plan(t.Context(), c.Client, bucketOf(c), restore.Options{Point: "earlier", Progress: func(string, int, int) {}})
		c.Must(err)
		c.Must(planned.Run(t.Context()))
		if got, want := aclsOf(c), "ALLOW narrowed, ALLOW widened"; got != want {
			t.Errorf("got the ACLs %q on the topic itself, want %q", got, want)
		}
	})
}
