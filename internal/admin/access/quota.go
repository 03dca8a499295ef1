package access

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/chans"
)

// QuotaEntity selects a client quota entity. Only the components listed in Types apply; an empty name means that type's
// default.
type QuotaEntity struct {
	User, ClientID, IP string
	Types              []string // "user", "client-id" or "ip"
}

func (q *QuotaEntity) name(kind string) string {
	return map[string]string{"user": q.User, "client-id": q.ClientID, "ip": q.IP}[kind]
}

// Entity returns the entity for AlterClientQuotas.
func (q *QuotaEntity) Entity() kadm.ClientQuotaEntity {
	var entity kadm.ClientQuotaEntity
	for _, kind := range q.Types {
		part := kadm.ClientQuotaEntityComponent{Type: kind}
		if name := q.name(kind); name != "" {
			part.Name = &name
		}
		entity = append(entity, part)
	}
	return entity
}

// Filter returns the filter for DescribeClientQuotas.
func (q *QuotaEntity) Filter() []kadm.DescribeClientQuotaComponent {
	var filter []kadm.DescribeClientQuotaComponent
	for _, kind := range q.Types {
		m := kadm.DescribeClientQuotaComponent{Type: kind, MatchType: kmsg.QuotasMatchTypeDefault}
		if name := q.name(kind); name != "" {
			m.MatchName, m.MatchType = &name, kmsg.QuotasMatchTypeExact
		}
		filter = append(filter, m)
	}
	return filter
}

// EntityText formats an entity, for example user=ann,client-id=<default>.
func EntityText(entity kadm.ClientQuotaEntity) string {
	var parts []string
	for _, part := range entity {
		name := "<default>"
		if part.Name != nil {
			name = *part.Name
		}
		parts = append(parts, part.Type+"="+name)
	}
	slices.Sort(parts)
	slices.Reverse(parts) // user before client-id
	return strings.Join(parts, ",")
}

// awaitQuotas waits up to a second until a broker reports the changes.
func awaitQuotas(ctx context.Context, adm *kadm.Client, of QuotaEntity, ops []kadm.AlterClientQuotaOp) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for {
		shown := map[string]float64{}
		found, err := adm.DescribeClientQuotas(ctx, true, of.Filter())
		for _, quota := range found {
			for _, value := range quota.Values {
				shown[value.Key] = value.Value
			}
		}
		pending := slices.ContainsFunc(ops, func(op kadm.AlterClientQuotaOp) bool {
			value, ok := shown[op.Key]
			return ok == op.Remove || (ok && value != op.Value)
		})
		if err == nil && !pending {
			return
		}
		if !chans.Sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
}

// AlterQuotas changes the client quotas of an entity (KIP-546) and waits briefly until they are visible. With dryRun it
// only validates the change.
func AlterQuotas(
	ctx context.Context, adm *kadm.Client, of QuotaEntity, ops []kadm.AlterClientQuotaOp, dryRun bool,
) error {
	alter := adm.AlterClientQuotas
	if dryRun {
		alter = adm.ValidateAlterClientQuotas
	}
	text := EntityText(of.Entity())
	results, err := alter(ctx, []kadm.AlterClientQuotaEntry{{Entity: of.Entity(), Ops: ops}})
	if err != nil {
		return admin.WrapError("change the quotas of "+text, err)
	}
	for _, result := range results {
		if result.Err != nil {
			return admin.WrapError("change the quotas of "+text, result.Err, result.ErrMessage)
		}
	}
	if !dryRun {
		awaitQuotas(ctx, adm, of, ops)
	}
	return nil
}
