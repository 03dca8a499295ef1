package activity

import (
	"maps"
	"slices"
	"time"
)

// maxEstablished bounds Health.Established.
const maxEstablished = 500

// established has the time at which each principal on a host last wrote or read records.
type established map[origin]time.Time

// note adds a client if the requests in b have written or read records.
func (e established) note(client Client, b *buffered) {
	hasRecords := b.counts.BytesIn > 0 || b.counts.BytesOut > 0
	if b.topic == "" || !hasRecords || b.lastServed.IsZero() {
		return
	}
	e[origin{client.Principal, client.Host}] = b.lastServed
	if len(e) > maxEstablished {
		// Half are forgotten at once, so that a broker with more clients than fit does not search for each of them.
		oldestFirst := slices.SortedFunc(maps.Keys(e), func(a, b origin) int { return e[a].Compare(e[b]) })
		for _, from := range oldestFirst[:maxEstablished/2] {
			delete(e, from)
		}
	}
}

// hostsByPrincipal returns Health.Established.
func (e established) hostsByPrincipal() map[string][]string {
	hosts := map[string][]string{}
	for from := range e {
		hosts[from.principal] = append(hosts[from.principal], from.host)
	}
	for _, list := range hosts {
		slices.Sort(list)
	}
	return hosts
}
