package access

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/command"
)

func quotaEntityFlags(q *access.QuotaEntity, cmd *cobra.Command) {
	cmd.Flags().StringVarP(&q.User, "user", "u", "", "user name; '' for the default user quota")
	cmd.Flags().StringVarP(&q.ClientID, "client-id", "c", "", "client id; '' for the default client quota")
	cmd.Flags().StringVar(&q.IP, "ip", "", "IP address; '' for the default IP quota")
}

func checkQuotaEntity(q *access.QuotaEntity, cmd *cobra.Command) error {
	q.Types = nil
	for _, flag := range []string{"user", "client-id", "ip"} {
		if cmd.Flags().Changed(flag) {
			q.Types = append(q.Types, flag)
		}
	}
	if len(q.Types) > 1 && slices.Contains(q.Types, "ip") {
		return command.Usagef("%s: --ip cannot be combined with --user or --client-id", command.ShortPath(cmd))
	}
	return nil
}

// NewQuotaCommand returns `stele quota`.
func NewQuotaCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "quota",
		Short: "Show and change the quotas of users, client ids and addresses",
		Long: `Show and change the quotas of users, client ids and addresses.

Each broker enforces a quota on its own. "stele events --kind throttle" shows who was throttled.`,
		Example: `  stele quota set --user ann producer_byte_rate=10MB/s
  stele quota list`,
	}
	cmd.AddCommand(newQuotaList(e), newQuotaSet(e))
	return cmd
}

type quotaView struct {
	Entity map[string]string  `json:"entity"` // a default's name is ""
	Quotas map[string]float64 `json:"quotas"`
}

func newQuotaList(e *command.Env) *cobra.Command {
	var of access.QuotaEntity
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List quotas, all of them or those of an entity",
		Example: `  stele quota list
  stele quota list --user ann
  stele quota list --user '' --client-id ''`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkQuotaEntity(&of, cmd); err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				found, err := access.ListQuotas(ctx, client, false, of.Filter())
				if err != nil {
					return err
				}
				return showQuotas(e, found)
			})
		},
	}
	quotaEntityFlags(&of, cmd)
	return cmd
}

func showQuotas(e *command.Env, found kadm.DescribedClientQuotas) error {
	slices.SortFunc(found, func(a, b kadm.DescribedClientQuota) int {
		return strings.Compare(access.EntityText(a.Entity), access.EntityText(b.Entity))
	})
	views := []quotaView{}
	t := command.Table{Header: []string{"ENTITY", "QUOTA", "VALUE"}}
	for _, quota := range found {
		view := quotaView{Entity: map[string]string{}, Quotas: map[string]float64{}}
		for _, part := range quota.Entity {
			view.Entity[part.Type] = admin.StringOrEmpty(part.Name)
		}
		slices.SortFunc(quota.Values, func(a, b kadm.ClientQuotaValue) int { return strings.Compare(a.Key, b.Key) })
		for _, value := range quota.Values {
			view.Quotas[value.Key] = value.Value
			number := strconv.FormatFloat(value.Value, 'f', -1, 64)
			t.Add(access.EntityText(quota.Entity), value.Key, config.ReadableValue(value.Key, number))
		}
		views = append(views, view)
	}
	return e.Show(views, t)
}

func newQuotaSet(e *command.Env) *cobra.Command {
	var of access.QuotaEntity
	var removals []string
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "set QUOTA=NUMBER...",
		Short: "Set quotas of an entity, or remove them",
		Long: `Set or remove the quotas of an entity.

Users and client ids: producer_byte_rate, consumer_byte_rate (bytes per second), request_percentage,
controller_mutation_rate. Addresses: connection_creation_rate (per second).`,
		Example: `  stele quota set --user ann producer_byte_rate=10MB/s consumer_byte_rate=20MB/s
  stele quota set --user ann --client-id import request_percentage=50
  stele quota set --user '' --delete producer_byte_rate
  stele quota set --ip 10.0.0.7 connection_creation_rate=20`,
		RunE: func(cmd *cobra.Command, settings []string) error {
			if err := checkQuotaEntity(&of, cmd); err != nil {
				return err
			}
			if len(of.Types) == 0 {
				return command.Usagef("quota set: no entity: give --user, --client-id, both, or --ip")
			}
			ops, err := quotaOps(settings, removals)
			if err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				return setQuotas(ctx, e, client, of, ops, dryRun)
			})
		},
	}
	quotaEntityFlags(&of, cmd)
	cmd.Flags().StringArrayVar(&removals, "delete", nil, "quota to remove, by name; may be repeated")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "validate the change without applying it")
	return cmd
}

func quotaOps(settings, removals []string) ([]kadm.AlterClientQuotaOp, error) {
	var ops []kadm.AlterClientQuotaOp
	for _, setting := range settings {
		key, text, ok := strings.Cut(setting, "=")
		number, err := config.PlainValue(key, text)
		if err != nil {
			return nil, command.AsUsage(err)
		}
		value, err := strconv.ParseFloat(number, 64)
		if !ok || key == "" || err != nil {
			return nil, command.Usagef("quota set: %q is not a quota; write QUOTA=NUMBER", setting)
		}
		ops = append(ops, kadm.AlterClientQuotaOp{Key: key, Value: value})
	}
	for _, key := range removals {
		ops = append(ops, kadm.AlterClientQuotaOp{Key: key, Remove: true})
	}
	if len(ops) == 0 {
		return nil, command.Usagef("quota set: nothing to change: give QUOTA=NUMBER or --delete QUOTA")
	}
	return ops, nil
}

func setQuotas(
	ctx context.Context, e *command.Env, client *kgo.Client, of access.QuotaEntity, ops []kadm.AlterClientQuotaOp,
	dryRun bool,
) error {
	if err := access.AlterQuotas(ctx, client, of, ops, dryRun); err != nil {
		return err
	}
	text := access.EntityText(of.Entity())
	return e.ShowChanged(text, dryRun)
}
