package access

import (
	"context"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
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

// awaitQuotas waits briefly until the brokers enforce the changes.
func awaitQuotas(ctx context.Context, client *kgo.Client, of QuotaEntity, ops []kadm.AlterClientQuotaOp) {
	admin.AwaitApplied(ctx, client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		req := &kmsg.DescribeClientQuotasRequest{Strict: true}
		for _, part := range of.Filter() {
			req.Components = append(req.Components, kmsg.DescribeClientQuotasRequestComponent{
				EntityType: part.Type, MatchType: part.MatchType, Match: part.MatchName,
			})
		}
		resp, err := req.RequestWith(ctx, broker)
		if err != nil {
			return false, err
		}
		shown := map[string]float64{}
		for _, quota := range resp.Entries {
			for _, value := range quota.Values {
				shown[value.Key] = value.Value
			}
		}
		isPending := func(op kadm.AlterClientQuotaOp) bool {
			value, isSet := shown[op.Key]
			if op.Remove {
				return isSet
			}
			return !isSet || value != op.Value
		}
		return !slices.ContainsFunc(ops, isPending), kerr.ErrorForCode(resp.ErrorCode)
	})
}

// ListQuotas returns the client quotas that match a filter (KIP-546). With strict, it omits the entities that have further
// components.
func ListQuotas(
	ctx context.Context, client *kgo.Client, strict bool, filter []kadm.DescribeClientQuotaComponent,
) (kadm.DescribedClientQuotas, error) {
	quotas, err := admin.RetryQuery(ctx, client, func() (kadm.DescribedClientQuotas, error) {
		return kadm.NewClient(client).DescribeClientQuotas(ctx, strict, filter)
	})
	return quotas, admin.WrapError("list quotas", err)
}

// AlterQuotas changes the client quotas of an entity (KIP-546) and waits briefly until they are visible. With dryRun it
// only validates the change.
func AlterQuotas(
	ctx context.Context, client *kgo.Client, of QuotaEntity, ops []kadm.AlterClientQuotaOp, dryRun bool,
) error {
	alter := kadm.NewClient(client).AlterClientQuotas
	if dryRun {
		alter = kadm.NewClient(client).ValidateAlterClientQuotas
	}
	what := "change the quotas of " + EntityText(of.Entity())
	err := admin.Retry(ctx, client, func() error {
		results, err := alter(ctx, []kadm.AlterClientQuotaEntry{{Entity: of.Entity(), Ops: ops}})
		if err != nil || len(results) == 0 {
			return admin.WrapError(what, err)
		}
		return admin.WrapError(what, results[0].Err, results[0].ErrMessage)
	})
	if err == nil && !dryRun {
		awaitQuotas(ctx, client, of, ops)
	}
	return err
}
