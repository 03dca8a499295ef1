package access

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/properties"
)

// NewTokenCommand returns `stele token`.
func NewTokenCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Manage delegation tokens",
		Long: `Manage delegation tokens (KIP-48): short-lived SCRAM credentials that act as their owner.
Every node needs the same delegation.token.secret.key.`,
		Example: `  stele token create --max-lifetime 12h
  stele token list`,
	}
	cmd.AddCommand(newTokenCreate(e), newTokenList(e), newTokenRenew(e), newTokenExpire(e))
	return cmd
}

type tokenView struct {
	ID          string    `json:"id"`
	Owner       string    `json:"owner"`
	Renewers    []string  `json:"renewers"`
	Expires     time.Time `json:"expires"`
	MaxLifetime time.Time `json:"renewableUntil"`
	// The secret is shown only by token create.
	HMAC       string `json:"hmac,omitempty"`
	JAASConfig string `json:"saslJaasConfig,omitempty"`
}

func viewToken(t kadm.DelegationToken) tokenView {
	view := tokenView{
		ID: t.TokenID, Owner: t.Owner.Type + ":" + t.Owner.Name, Renewers: []string{}, Expires: t.ExpiryTimestamp,
		MaxLifetime: t.MaxTimestamp,
	}
	for _, renewer := range t.Renewers {
		view.Renewers = append(view.Renewers, renewer.Type+":"+renewer.Name)
	}
	return view
}

func userPrincipal(name string) kadm.Principal {
	return kadm.Principal{Type: "User", Name: strings.TrimPrefix(name, "User:")}
}

func newTokenCreate(e *command.Env) *cobra.Command {
	var owner string
	var renewers []string
	var request kadm.CreateDelegationToken
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a token and print its secret",
		Example: `  stele token create
  stele token create --owner batch --renewer scheduler --max-lifetime 12h --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if request.MaxLifetime < 0 {
				return command.Usagef("--max-lifetime %v: expected a positive duration", request.MaxLifetime)
			}
			if owner != "" {
				request.Owner = new(userPrincipal(owner))
			}
			for _, name := range renewers {
				request.Renewers = append(request.Renewers, userPrincipal(name))
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				token, err := kadm.NewClient(client).CreateDelegationToken(ctx, request)
				if err != nil {
					return admin.WrapError("create a token", err)
				}
				view := viewToken(token)
				view.HMAC = base64.StdEncoding.EncodeToString(token.HMAC)
				view.JAASConfig = properties.JAASConfig("SCRAM", view.ID, view.HMAC, `tokenauth="true"`)
				if e.Output == "json" {
					return e.JSON(view)
				}
				e.PrintLine("created token %s of %s; it expires at %s. Use it with a SCRAM mechanism and:", view.ID,
					view.Owner, humanize.Time(&view.Expires))
				e.PrintLine("sasl.jaas.config=%s", view.JAASConfig)
				return nil
			})
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&owner, "owner", "", "user that the token acts as (default: you)")
	flags.StringArrayVar(&renewers, "renewer", nil, "user that may renew the token besides its owner; may be repeated")
	flags.DurationVar(&request.MaxLifetime, "max-lifetime", 0,
		"time after which it cannot be renewed (default: delegation.token.max.lifetime.ms)")
	return cmd
}

func newTokenList(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the tokens that you may see, without their secrets",
		Example: "  stele token list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				tokens, err := listTokens(ctx, client)
				if err != nil {
					return admin.WrapError("list tokens", err)
				}
				slices.SortFunc(tokens, func(a, b kadm.DelegationToken) int {
					return a.IssueTimestamp.Compare(b.IssueTimestamp)
				})
				views := []tokenView{}
				t := command.Table{Header: []string{"TOKEN", "OWNER", "RENEWERS", "EXPIRES", "RENEWABLE-UNTIL"}}
				for _, token := range tokens {
					view := viewToken(token)
					views = append(views, view)
					t.Add(view.ID, view.Owner, humanize.Text(strings.Join(view.Renewers, ",")),
						humanize.Time(&view.Expires), humanize.Time(&view.MaxLifetime))
				}
				return e.Show(views, t)
			})
		},
	}
}

// changeToken sets the expiry of a token with change, which is the renew or the expire request. The protocol names a
// token by its secret, which is looked up so that it need not be on a command line.
func changeToken(
	e *command.Env, cmd *cobra.Command, id string, period time.Duration,
	change func(*kadm.Client, context.Context, []byte, time.Duration) (time.Time, error),
) error {
	return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		what := cmd.Name() + " token " + id
		token, err := findToken(ctx, client, what, id)
		if err != nil {
			return err
		}
		view := viewToken(token)
		view.Expires, err = change(kadm.NewClient(client), ctx, token.HMAC, period)
		if err != nil {
			return admin.WrapError(what, err)
		}
		return e.ShowLine(view, "the expiry of token %s is now %s", id, humanize.Time(&view.Expires))
	})
}

// findToken returns the token with this ID. what names the operation in errors.
func findToken(ctx context.Context, client *kgo.Client, what, id string) (kadm.DelegationToken, error) {
	tokens, err := listTokens(ctx, client)
	if err != nil {
		return kadm.DelegationToken{}, admin.WrapError(what, err)
	}
	at := slices.IndexFunc(tokens, func(t kadm.DelegationToken) bool { return t.TokenID == id })
	if at < 0 {
		return kadm.DelegationToken{}, fmt.Errorf("%s: no such token; `stele token list` shows those that you may see",
			what)
	}
	return tokens[at], nil
}

// serverDefault is the period -1 of the token APIs: the default renewal, or immediate expiry.
const serverDefault = -time.Millisecond

func newTokenRenew(e *command.Env) *cobra.Command {
	var period time.Duration
	cmd := &cobra.Command{
		Use:     "renew TOKEN",
		Short:   "Postpone the expiry of a token",
		Example: "  stele token renew 4ZpVZ0nDQ1y2mXq3hPq1Aw --for 6h",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("for") {
				period = serverDefault
			} else if period <= 0 {
				return command.Usagef("--for %v: expected a positive duration", period)
			}
			return changeToken(e, cmd, args[0], period, (*kadm.Client).RenewDelegationToken)
		},
	}
	cmd.Flags().DurationVar(&period, "for", 0, "time from now (default: delegation.token.expiry.time.ms)")
	return cmd
}

func newTokenExpire(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Revoke this token?"}
	cmd := &cobra.Command{
		Use:   "expire TOKEN",
		Short: "Revoke a token now",
		Long: `Revoke a token now, and close its connections. You must be its owner or a renewer, or an
administrator: a super user, or a user with ALTER on the cluster who may see the token.`,
		Example: "  stele token expire 4ZpVZ0nDQ1y2mXq3hPq1Aw",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !confirm.Previewing {
				return changeToken(e, cmd, args[0], serverDefault, (*kadm.Client).ExpireDelegationToken)
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				token, err := findToken(ctx, client, "expire token "+args[0], args[0])
				if err != nil {
					return err
				}
				return e.ShowPreview(fmt.Sprintf("revoke token %s of user %s, and close its connections", token.TokenID,
					token.Owner.Name))
			})
		},
	}
	return e.Destructive(cmd, confirm)
}

func listTokens(ctx context.Context, client *kgo.Client) (kadm.DelegationTokens, error) {
	return admin.RetryQuery(ctx, client, func() (kadm.DelegationTokens, error) {
		return kadm.NewClient(client).DescribeDelegationTokens(ctx)
	})
}
