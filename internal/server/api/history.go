package api

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// historyTimeout bounds how long a stalled disk holds a request for the history.
const historyTimeout = 10 * time.Second

// readHistory serves call.History. The changes need the same permissions as a fetch from the events topic.
func (a *brokerAPI) readHistory(r *network.Request, period nodehistory.Period) (nodehistory.History, error) {
	ctx, cancel := context.WithTimeout(r.Context(), historyTimeout)
	defer cancel()
	h, err := a.History.Read(ctx, period)
	if err != nil {
		return h, err
	}
	if !permitsTopic(r, security.Read, events.Topic) {
		h.Changes, h.OlderChanges, h.Filtered = nil, 0, true
	}
	isHiddenTopic := func(c nodehistory.Count) bool { return !permitsTopic(r, security.Describe, c.Name) }
	isHiddenGroup := func(c nodehistory.Count) bool { return !permitsGroup(r, security.Describe, c.Name) }
	for i := range h.Samples {
		s := &h.Samples[i]
		names := len(s.Topics) + len(s.Lags)
		s.Topics = slices.DeleteFunc(s.Topics, isHiddenTopic)
		s.Lags = slices.DeleteFunc(s.Lags, isHiddenGroup)
		h.Filtered = h.Filtered || len(s.Topics)+len(s.Lags) < names
	}
	return h, nil
}

// readLogins serves call.Logins.
func (a *brokerAPI) readLogins(r *network.Request, period nodehistory.Period) ([]nodehistory.Login, error) {
	ctx, cancel := context.WithTimeout(r.Context(), historyTimeout)
	defer cancel()
	h, err := a.History.Read(ctx, period)
	return h.Logins.Sorted(), err
}
