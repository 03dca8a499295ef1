package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// describeLagHistory serves call.LagHistory. It requires DESCRIBE on the group and its topics.
func (a *brokerAPI) describeLagHistory(r *network.Request, group string) (extension.LagHistory, error) {
	if !authorizeGroup(r, security.Describe, group) {
		return extension.LagHistory{}, kerr.GroupAuthorizationFailed
	}
	points, topics := a.Lag.History(group)
	// The client has not asked for these topics, so this is no denial to audit: OffsetFetch omits them silently too.
	if slices.ContainsFunc(topics, func(topic string) bool { return !permitsTopic(r, security.Describe, topic) }) {
		return extension.LagHistory{Denied: true}, nil
	}
	return extension.LagHistory{Points: points}, nil
}
