package api

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// Comparing each owner with each renewer would take several minutes; a linear pass takes milliseconds.
func TestDescribeTokensDoesNotCompareEveryOwnerWithEveryRenewer(t *testing.T) {
	t.Parallel()
	const n = 300_000
	delta := metadata.NewDelta(metadata.EmptyImage())
	token := &metadata.DelegationTokenRecord{Owner: "User:o", Renewers: slices.Repeat([]string{"User:r"}, n)}
	if err := delta.Replay(token, 0); err != nil {
		t.Fatal(err)
	}
	req := &kmsg.DescribeDelegationTokenRequest{
		Owners: slices.Repeat([]kmsg.DescribeDelegationTokenRequestOwner{{PrincipalType: "User", PrincipalName: "x"}}, n),
	}
	var r network.Request
	r.Principal = security.Principal{Type: "User", Name: "o"}
	done := make(chan *kmsg.DescribeDelegationTokenResponse, 1)
	go func() { done <- describedTokens(&r, req, delta.Apply(0, 1), "secret") }()
	select {
	case resp := <-done:
		if resp.ErrorCode != 0 || len(resp.TokenDetails) != 0 {
			t.Errorf("error code %d and %d tokens", resp.ErrorCode, len(resp.TokenDetails))
		}
	case <-time.After(20 * time.Second):
		t.Error("the request is still being handled")
	}
}
