package controller

import (
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/base/saturate"
)

// Client identifies the requester for the controller mutation quota (KIP-599). Each created or deleted partition costs
// one token.
type Client struct {
	User, ID string
	// Strict rejects mutations beyond the quota. Otherwise they succeed and the client is throttled.
	Strict bool
}

func newMutationMeters(static *config.Broker) *quota.Meters {
	return quota.NewMeters(saturate.Duration(static.Long(config.ControllerQuotaWindowNum),
		static.Duration(config.ControllerQuotaWindowSizeSeconds)))
}

// charge deducts partition mutations from the client's quota, even if the request is validate-only or fails later.
func (o *op) charge(partitions int) *Error {
	if o.client == nil {
		return nil // the request has no client to charge
	}
	// A quota takes effect only once it is committed.
	q := quota.ForClient(o.c.Committed(), quota.Mutations, o.client.User, o.client.ID)
	if !q.Applies() {
		return nil
	}
	// A strict client is rejected only while it is in debt. One large request may thus exceed the quota, or it could
	// never succeed.
	if _, delay := o.c.mutations.Balance(o.now, &q); o.client.Strict && delay > 0 {
		o.throttle = max(o.throttle, delay)
		return &Error{Err: ErrThrottlingQuotaExceeded}
	}
	delay := o.c.mutations.Charge(o.now, &q, float64(partitions), 0, false)
	if !o.client.Strict {
		// Older request versions cannot be rejected with this error, so the client is delayed instead (KIP-599).
		o.throttle = max(o.throttle, delay)
	}
	return nil
}
