package controller

import (
	"fmt"
	"maps"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestAPasswordThatChangesOftenDoesNotDisplaceTheRevokedPasswordsOfOthers(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	set := func(user string, version int) {
		upsertion := scramUp(user, scramSHA512, 4096)
		upsertion.SaltedPassword = fmt.Append(nil, "password ", version)
		request := kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{upsertion}}
		k.must(k.c.AlterUserScramCredentials(k.at(), &request))
	}
	set("leaver", 0)
	set("leaver", 1)
	for version := range maxRevoked + 1 {
		set("hourly", version)
	}
	counts := map[string]int{}
	for _, revoked := range k.c.Image().ClusterState().Revoked {
		counts[revoked.User]++
	}
	if want := map[string]int{"leaver": 1, "hourly": maxRevokedOfUser}; !maps.Equal(counts, want) {
		t.Errorf("the cluster remembers %v revoked passwords, want %v", counts, want)
	}
}
