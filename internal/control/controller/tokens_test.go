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
		&kmsg.ExpireDelegationTokenRequest{HMAC: last.HMAC, ExpiryPeriodMillis: -1}, owner).Records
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
