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
	return quota.NewMeters(saturate.Duration(static.Long("controller.quota.window.num"),
		static.Duration("controller.quota.window.size.seconds")))
}

// charge deducts partition mutations from the client's quota, even if the request is validate-only or fails later.
func (o *op) charge(partitions int) *Error {
	if o.client == nil {
		return nil
	}
	q := quota.ForClient(o.c.Committed(), quota.Mutations, o.client.User, o.client.ID)
	if !q.Applies() {
		return nil
	}
	if _, delay := o.c.mutations.Balance(o.now, &q); o.client.Strict && delay > 0 {
		o.throttle = max(o.throttle, delay)
		return &Error{Err: ErrThrottlingQuotaExceeded}
	}
	if delay := o.c.mutations.Charge(o.now, &q, float64(partitions), 0, false); !o.client.Strict {
		o.throttle = max(o.throttle, delay)
	}
	return nil
}
