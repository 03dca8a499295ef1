package quorumrecovery

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func password(user, key string) *metadata.UserScramCredentialRecord {
	return &metadata.UserScramCredentialRecord{Name: user, Mechanism: 2, StoredKey: []byte(key)}
}

func grant(id byte, user string) *metadata.AccessControlEntryRecord {
	return &metadata.AccessControlEntryRecord{
		ID: kafka.UUID{5, id}, ResourceType: 2, ResourceName: "orders", PatternType: metadata.ACLLiteral, Principal: "User:" + user,
		Host: "*", Operation: 3, PermissionType: metadata.ACLAllow,
	}
}

// describeAccess returns the users with their passwords, the principals with ACLs, the owners of tokens, the applications and the
// number of revoked passwords.
func describeAccess(img *metadata.Image) string {
	var users, principals, owners, applications []string
	for _, c := range img.ScramCredentials().All() {
		users = append(users, c.Name+"="+string(c.StoredKey))
	}
	for _, acl := range img.Access().ACLs {
		principals = append(principals, strings.TrimPrefix(acl.Principal, "User:"))
	}
	for id := range img.DelegationTokens().All() {
		owners = append(owners, id)
	}
	for name := range img.Access().Applications {
		applications = append(applications, name)
	}
	slices.Sort(applications)
	return fmt.Sprint(users, principals, owners, applications, len(img.ClusterState().Revoked))
}

func TestARecoveryWithoutABackupWarnsThatRevokedAccessCanComeBack(t *testing.T) {
	for name, records := range map[string][]metadata.Record{
		"a user": {password("shop", "a")}, "an ACL": {grant(1, "shop")}, "no access": nil,
	} {
		plan, _ := recovered(t, options(surviving(t, records...), map[int32][]Replica{1: {orders(5, 10)}}))
		warns := strings.Contains(strings.Join(plan.Warnings, "\n"), "no backup was read")
		if want := len(records) > 0; warns != want {
			t.Errorf("with %s, got the warnings %q; want one about revoked access: %t", name, plan.Warnings, want)
		}
	}
}

func TestAccessComesFromTheLatestRestorePointOnlyIfThatIsNewer(t *testing.T) {
	const (
		asOnTheDisk  = "[leaver=a node=b shop=leaked] [leaver shop] [leaver node shop] [leaver] 0"
		asInThePoint = "[joiner=c node=b shop=new] [joiner shop] [node] [joiner] 1"
	)
	records := []metadata.Record{
		password("leaver", "a"), password("node", "b"), password("shop", "leaked"), grant(1, "leaver"), grant(2, "shop"),
		&metadata.ConfigRecord{ResourceType: metadata.ResourceBroker, Name: config.ApplicationSetting("leaver"), Value: new("{}")},
		metadata.ClusterState{Incarnation: 1}.Record(),
	}
	for _, user := range []string{"leaver", "node", "shop"} {
		records = append(records, &metadata.DelegationTokenRecord{TokenID: user, Owner: "User:" + user})
	}
	for name, test := range map[string]struct {
		change   func(*RestorePoint)
		want     string
		warnings []string
	}{
		"a later offset": {func(*RestorePoint) {}, asInThePoint, []string{
			"restore point 1-7", "adds ACLs of User:joiner\n", "removes ACLs of User:leaver\n", "adds the users joiner\n",
			"deletes the users leaver\n", "changes the passwords of shop\n", "removes the applications leaver\n",
		}},
		"the same offset":        {func(p *RestorePoint) { p.Position.EndOffset = 100 }, asOnTheDisk, nil},
		"a later quorum epoch":   {func(p *RestorePoint) { p.Position = metadata.Copy{Epoch: 4, EndOffset: 98} }, asInThePoint, nil},
		"a later store epoch":    {func(p *RestorePoint) { p.StoreEpoch, p.Position = 2, metadata.Copy{EndOffset: 9} }, asInThePoint, nil},
		"an earlier store epoch": {func(p *RestorePoint) { p.StoreEpoch = 0 }, asOnTheDisk, nil},
		"an earlier cluster":     {func(p *RestorePoint) { p.Time -= 2 * maxClockSkew.Milliseconds() }, asOnTheDisk, nil},
		"an unreadable bucket": {
			func(p *RestorePoint) { *p = RestorePoint{Failure: "access denied"} }, asOnTheDisk,
			[]string{"access denied", "stele apply --prune"},
		},
		"a backup without users": {
			func(p *RestorePoint) { p.Credentials, p.Revoked = nil, nil },
			"[leaver=a node=b shop=leaked] [joiner shop] [leaver node shop] [joiner] 0", []string{"the backup has no users"},
		},
		"a password that the node's settings lack": {
			func(p *RestorePoint) { p.Credentials[1] = password("node", "later") }, asInThePoint, []string{"as node with a password"},
		},
		"a deleted user that the node's settings need": {
			func(p *RestorePoint) { p.Credentials = slices.Delete(p.Credentials, 1, 2) }, asInThePoint, []string{"as node with a password"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := options(surviving(t, records...), map[int32][]Replica{1: {orders(5, 10)}})
			o.AdmitsNode = func(c *metadata.UserScramCredentialRecord) bool { return c.Name == "node" && c.Accepts([]byte("b")) }
			o.RestorePoint = &RestorePoint{
				ID: "1-7", Time: reportTime.UnixMilli(), StoreEpoch: 1, Position: metadata.Copy{Epoch: 3, EndOffset: 101},
				ACLs:        []*metadata.AccessControlEntryRecord{grant(3, "joiner"), grant(4, "shop")},
				Credentials: []*metadata.UserScramCredentialRecord{password("joiner", "c"), password("node", "b"), password("shop", "new")},
				Revoked:     []extension.RevokedPassword{{User: "shop"}},
				Settings:    map[string]string{config.ApplicationSetting("joiner"): "{}", "log.retention.ms": "1"},
			}
			test.change(o.RestorePoint)
			plan, img := recovered(t, o)
			if got := describeAccess(img); got != test.want {
				t.Errorf("got the access %s, want %s", got, test.want)
			}
			if settings := img.Config(metadata.ConfigResource{Type: metadata.ResourceBroker}); len(settings) != 1 {
				t.Errorf("got the settings %v, want only an application", settings)
			}
			warnings := strings.Join(plan.Warnings, "\n") + "\n"
			for _, want := range test.warnings {
				if !strings.Contains(warnings, want) {
					t.Errorf("want %q in the warnings:\n%s", want, warnings)
				}
			}
		})
	}
}
