package controller

import (
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/quota"
	"github.com/stelelog/stele/internal/saturate"
)

// Client identifies the requester for the controller mutation quota (KIP-599). Each created or deleted partition costs
// one token.
type Client struct {
	User, ID string
	// Strict rejects mutations beyond the quota. Otherwise they succeed and the client is throttled.
	Strict bool
}

// mutationRate is the quota's key.
const mutationRate = "controller_mutation_rate"

// idleBuckets is the bucket count at which idle buckets are evicted.
const idleBuckets = 1000

// mutationQuota resolves a client's quota in Kafka's precedence order and returns its bucket name. Under a default
// quota, each user or client ID has its own bucket.
func mutationQuota(img *metadata.Image, client *Client) (rate float64, name string, limited bool) {
	user, id := metadata.QuotaEntity{EntityType: "user", EntityName: &client.User},
		metadata.QuotaEntity{EntityType: "client-id", EntityName: &client.ID}
	anyUser, anyID := metadata.QuotaEntity{EntityType: "user"}, metadata.QuotaEntity{EntityType: "client-id"}
	type entity = []metadata.QuotaEntity
	for _, candidate := range []struct{ quota, counted entity }{
		{entity{user, id}, entity{user, id}}, {entity{user, anyID}, entity{user, id}}, {entity{user}, entity{user}},
		{entity{anyUser, id}, entity{user, id}}, {entity{anyUser, anyID}, entity{user, id}},
		{entity{anyUser}, entity{user}},
		{entity{id}, entity{id}}, {entity{anyID}, entity{id}},
	} {
		if rate, ok := img.ClientQuota(candidate.quota, mutationRate); ok {
			return rate, metadata.QuotaKey(candidate.counted), true
		}
	}
	return 0, "", false
}

// bucket returns the client's refilled bucket, or false if it has no quota.
func (c *Controller) bucket(now time.Time, client *Client) (b *quota.Bucket, limited bool) {
	img := c.Committed()
	if img.ClientQuotas().Len() == 0 {
		return nil, false
	}
	rate, name, limited := mutationQuota(img, client)
	if !limited {
		return nil, false
	}
	most := rate * float64(c.opt.Static.Int("controller.quota.window.num")) * c.opt.Static.Duration(
		"controller.quota.window.size.seconds").Seconds()
	b = c.buckets[name]
	if b == nil {
		if len(c.buckets) >= idleBuckets {
			c.forgetBuckets(now)
		}
		b = &quota.Bucket{}
		c.buckets[name] = b
	}
	b.Refill(now, rate, most)
	return b, true
}

// forgetBuckets evicts the buckets that have no debt and have been idle for a full quota window.
func (c *Controller) forgetBuckets(now time.Time) {
	window := saturate.Duration(c.opt.Static.Long("controller.quota.window.num"),
		c.opt.Static.Duration("controller.quota.window.size.seconds"))
	for name, b := range c.buckets {
		if b.Tokens() >= 0 && now.Sub(b.LastRefill()) > window {
			delete(c.buckets, name)
		}
	}
}

// charge deducts partition mutations from the client's quota, even if the request is validate-only or fails later.
func (o *op) charge(partitions int) *Error {
	if o.client == nil {
		return nil
	}
	b, limited := o.c.bucket(o.now, o.client)
	if !limited {
		return nil
	}
	if o.client.Strict && b.Tokens() < 0 {
		o.throttle = max(o.throttle, b.Delay())
		return &Error{Err: ErrThrottlingQuotaExceeded}
	}
	b.Take(float64(partitions))
	if !o.client.Strict && b.Tokens() < 0 {
		o.throttle = max(o.throttle, b.Delay())
	}
	return nil
}
