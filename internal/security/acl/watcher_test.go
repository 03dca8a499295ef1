package acl

import (
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

func TestOnlyABrokerGainsFromTheWatchersClientIDAndOnlyForQueries(t *testing.T) {
	t.Parallel()
	authorizer := authorizerWith(t, 1, func(int) *Entry {
		entry := allow("User:broker", security.ClusterAction, security.TheCluster.Name)
		entry.ResourceType = int8(security.TheCluster.Type)
		return entry
	})
	for _, c := range []struct {
		principal, clientID string
		op                  security.Operation
		want                bool
	}{
		{"User:broker", extension.WatcherClientID, security.Describe, true},
		{"User:broker", extension.WatcherClientID, security.DescribeConfigs, true},
		{"User:broker", extension.WatcherClientID, security.Read, false},
		{"User:broker", extension.WatcherClientID, security.Delete, false},
		{"User:broker", "other", security.Describe, false},
		{"User:tenant", extension.WatcherClientID, security.Describe, false},
	} {
		ctx := security.RequestContext{Principal: security.ParsePrincipal(c.principal), ClientID: c.clientID, Silent: true}
		if got := authorizer.Authorize(ctx, c.op, topic("orders")); got != c.want {
			t.Errorf("%s as %s may %s a topic: %t, want %t", c.principal, c.clientID, c.op, got, c.want)
		}
	}
}
