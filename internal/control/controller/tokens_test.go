package controller

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestTokenLookupDoesNotComputeEveryHMAC(t *testing.T) {
	const tokens, owner = 200, "User:alice"
	k := newCluster(t, "delegation.token.secret.key=secret")
	k.start(1)
	var last TokenReply
	for range tokens {
		last = k.apply(k.c.CreateDelegationToken(k.at(), &kmsg.CreateDelegationTokenRequest{}, owner, owner)).
			Reply.(TokenReply)
	}
	renew := func() error {
		return k.c.RenewDelegationToken(k.at(), &kmsg.RenewDelegationTokenRequest{HMAC: last.HMAC}, owner).Err
	}
	// Each HMAC allocates.
	if n := testing.AllocsPerRun(1, func() { _ = renew() }); n >= tokens {
		t.Errorf("%v allocations with %d tokens", n, tokens)
	}

	img, at := k.c.Image(), k.at()
	k.c.CommittedTo(at.Next)
	removal := k.c.ExpireDelegationToken(at,
		&kmsg.ExpireDelegationTokenRequest{HMAC: last.HMAC, ExpiryPeriodMillis: -1}, owner, false).Records
	for name, restore := range map[string]func(){"Revert": k.c.Revert, "Load": func() { k.c.Load(img) }} {
		if err := k.c.Replay(at.Next, at.Next, 1, removal); err != nil || renew() == nil {
			t.Fatalf("the token was not removed: %v", err)
		}
		restore()
		if err := renew(); err != nil {
			t.Errorf("after %s: %v", name, err)
		}
	}
}

func TestAUsersTokensAreRemovedBeforeItsCredentialAndNeedNotFitOneBatch(t *testing.T) {
	k := newCluster(t, "delegation.token.secret.key=secret")
	k.must(k.c.AlterUserScramCredentials(k.at(), &kmsg.AlterUserSCRAMCredentialsRequest{
		Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{scramUp("a", 2, 4096)},
	}))
	for _, owner := range []string{"User:a", "User:other"} {
		k.must(k.c.CreateDelegationToken(k.at(), &kmsg.CreateDelegationTokenRequest{}, owner, owner))
	}
	deleteCredential := func(mechanism int8) Result {
		return k.c.AlterUserScramCredentials(k.at(), &kmsg.AlterUserSCRAMCredentialsRequest{
			Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{scramDown("a", mechanism)},
		})
	}
	if missing := deleteCredential(1); len(missing.Records) > 0 {
		t.Errorf("a failed deletion wrote %s, want nothing", kinds(missing.Records))
	}
	const want = "RemoveDelegationToken RemoveUserScramCredential NoOp" // the last record has the revoked password
	if r := deleteCredential(2); kinds(r.Records) != want || r.Atomic {
		t.Errorf("got %s, atomic: %t; want %s, not atomic", kinds(r.Records), r.Atomic, want)
	}
}
