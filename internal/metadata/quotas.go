package metadata

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/quota"
)

// ClientQuota holds the immutable quotas of one entity.
type ClientQuota struct {
	// Entity is sorted by type; a nil name is the default entity.
	Entity []QuotaEntity
	values Map[string, float64]
}

// Values returns the quotas by key.
func (q *ClientQuota) Values() Map[string, float64] { return q.values }

// QuotaKey returns a canonical map key for entity, independent of component order.
func QuotaKey(entity []QuotaEntity) string {
	var b strings.Builder
	for _, e := range sortedEntity(entity) {
		b.WriteString(e.EntityType)
		if e.EntityName == nil {
			b.WriteString("\x00d")
		} else {
			b.WriteString("\x00n")
			b.WriteString(*e.EntityName)
		}
		b.WriteString("\x00\x00")
	}
	return b.String()
}

func sortedEntity(entity []QuotaEntity) []QuotaEntity {
	out := make([]QuotaEntity, len(entity))
	for i, e := range entity {
		out[i] = QuotaEntity{EntityType: e.EntityType, EntityName: e.EntityName}
	}
	slices.SortFunc(out, func(a, b QuotaEntity) int { return strings.Compare(a.EntityType, b.EntityType) })
	return out
}

// ClientQuotas returns all quotas, keyed by QuotaKey.
func (i *Image) ClientQuotas() Map[string, *ClientQuota] { return i.quotas }

// ClientQuota returns one quota of an entity.
func (i *Image) ClientQuota(entity []QuotaEntity, key string) (float64, bool) {
	q, ok := i.quotas.Get(QuotaKey(entity))
	if !ok {
		return 0, false
	}
	return q.values.Get(key)
}

func (d *Delta) replayQuota(r *ClientQuotaRecord) {
	i := &d.next
	key := QuotaKey(r.Entity)
	d.Quotas[key] = true
	changed := ClientQuota{Entity: sortedEntity(r.Entity), values: newOrderedMap[string, float64]()}
	if old, ok := i.quotas.Get(key); ok {
		changed = *old
	}
	if r.Remove {
		changed.values = changed.values.Delete(r.Key)
	} else {
		changed.values = changed.values.Set(r.Key, r.Value)
	}
	if changed.values.Len() == 0 {
		i.quotas = i.quotas.Delete(key)
	} else {
		i.quotas = i.quotas.Set(key, &changed)
	}
	i.indexQuota(&changed)
}

// QuotaLimits returns the quotas that are set on an entity, without allocating. It implements quota.Rules.
func (i *Image) QuotaLimits(entity quota.Entity) quota.Limits {
	limits, _ := i.quotaLimits.Get(entity)
	return limits
}

// indexQuota updates quotaLimits after a change to q.
func (i *Image) indexQuota(q *ClientQuota) {
	var entity quota.Entity
	for _, e := range q.Entity {
		component := quota.Component{Match: quota.Default}
		if e.EntityName != nil {
			component = quota.Component{Match: quota.Exact, Name: *e.EntityName}
		}
		switch e.EntityType {
		case "user":
			entity.User = component
		case "client-id":
			entity.ClientID = component
		case "ip":
			if addr, err := netip.ParseAddr(component.Name); err == nil {
				component.Name = addr.Unmap().WithZone("").String()
			}
			entity.IP = component
		default:
			return
		}
	}
	var limits quota.Limits
	for kind := range quota.Kinds {
		limits[kind], _ = q.values.Get(kind.String())
	}
	if q.values.Len() == 0 {
		i.quotaLimits = i.quotaLimits.Delete(entity)
	} else {
		i.quotaLimits = i.quotaLimits.Set(entity, limits)
	}
}

func compareQuotaEntities(a, b quota.Entity) int {
	shape := func(e *quota.Entity) quota.Match { return e.User.Match<<4 | e.ClientID.Match<<2 | e.IP.Match }
	if order := cmp.Compare(shape(&a), shape(&b)); order != 0 {
		return order
	}
	return cmp.Or(strings.Compare(a.User.Name, b.User.Name), strings.Compare(a.ClientID.Name, b.ClientID.Name),
		strings.Compare(a.IP.Name, b.IP.Name))
}

func (i *Image) quotaRecords(add func(Record)) {
	for _, q := range i.quotas.All() {
		for key, value := range q.values.All() {
			add(&ClientQuotaRecord{Entity: q.Entity, Key: key, Value: value})
		}
	}
}
