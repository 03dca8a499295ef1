package node

import (
	"context"
	"net"
	"net/netip"
	"sync"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/network"
)

// quotaOptions reads client quotas from the node's latest metadata image, so that a change applies to the next request.
func (n *shared) quotaOptions() network.QuotaOptions {
	window := n.config.Duration(config.QuotaWindowSizeSeconds)
	n.quotaHosts.ctx, n.quotaHosts.cancel = context.WithCancel(context.Background())
	n.onStop(n.quotaHosts.stop)
	return network.QuotaOptions{
		Host:   n.quotaHosts.nameOf,
		Window: window,
		// Kafka averages a rate over at least the complete windows, which allows a burst of this length.
		Burst: saturate.Duration(max(1, n.config.Long(config.QuotaWindowNum)-1), window),
		Rules: func() quota.Rules {
			if newest := n.image.Load(); newest != nil {
				if image := (*newest)(); image.ClientQuotas().Len() > 0 {
					return image
				}
			}
			return nil
		},
	}
}

// quotaHosts resolves the host names in quotas of type ip. As in Kafka, a name is resolved when its quota is set and
// when the broker starts.
type quotaHosts struct {
	ctx     context.Context
	cancel  context.CancelFunc
	lookups sync.WaitGroup
	names   sync.Map // host name by IP address
}

func (h *quotaHosts) nameOf(ip string) string {
	name, _ := h.names.Load(ip)
	text, _ := name.(string)
	return text
}

func (h *quotaHosts) stop() {
	h.cancel()
	h.lookups.Wait()
}

// resolveQuotaHosts looks up the names that delta changed, or all if it is nil. It does not wait, because a slow DNS
// server must not delay metadata.
func (n *shared) resolveQuotaHosts(image *metadata.Image, delta *metadata.Delta) {
	if delta != nil && len(delta.Quotas) == 0 {
		return
	}
	var hosts []string
	for key, q := range image.ClientQuotas().All() {
		if e := q.Entity; len(e) == 1 && e[0].EntityType == "ip" && e[0].EntityName != nil &&
			(delta == nil || delta.Quotas[key]) {
			if _, err := netip.ParseAddr(*e[0].EntityName); err != nil {
				hosts = append(hosts, *e[0].EntityName)
			}
		}
	}
	h := &n.quotaHosts
	h.lookups.Go(func() {
		for _, host := range hosts {
			addrs, err := net.DefaultResolver.LookupIPAddr(h.ctx, host)
			if err != nil && h.ctx.Err() == nil {
				n.logger.Warn("connection quota ignored: cannot resolve its host; set it for an IP address instead",
					"host", host, "cause", err)
			}
			for _, addr := range addrs {
				h.names.Store(addr.IP.String(), host)
			}
		}
	})
}
