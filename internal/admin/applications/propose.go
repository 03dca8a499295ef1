package applications

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// Propose returns entries for the clients that belong to no application, from what the brokers have recorded in the last three
// hours. A user becomes one application. Without logins, each group becomes one, and so does each client ID that only writes.
// Super users are left out. The entries have no expectations, which only their owners know.
func Propose(ctx context.Context, client *kgo.Client, cluster *desired.Cluster) (extension.Applications, error) {
	recorded, err := clients.DescribeActivity(ctx, client, activity.Query{WindowMs: activity.History.Milliseconds()})
	if err := errors.Join(err, errors.Join(recorded.Missing...)); err != nil {
		return nil, err
	}
	p := proposal{cluster: cluster, entries: map[string]*extension.Application{}, owners: map[clientAddress]string{}}
	var rows []activity.Row
	for _, id := range slices.Sorted(maps.Keys(recorded.Brokers)) {
		rows = append(rows, recorded.Brokers[id].Rows...)
	}
	for _, row := range rows {
		if user, isUser := strings.CutPrefix(row.Principal, "User:"); isUser && user != security.Anonymous.Name {
			p.owners[clientAddress{row.ID, row.Host}] = user
		}
	}
	if err := p.addGroups(ctx, client); err != nil {
		return nil, err
	}
	for _, row := range rows {
		p.addTraffic(row)
	}
	if err := p.addTransactionalIDs(ctx, client); err != nil {
		return nil, err
	}
	return p.result(), nil
}

// clientAddress is all that a group or a transaction records of a client.
type clientAddress struct{ id, host string }

type proposal struct {
	cluster *desired.Cluster
	entries map[string]*extension.Application // by name
	owners  map[clientAddress]string          // the name of each client's application
}

func (p *proposal) entry(name string) *extension.Application {
	if p.entries[name] == nil {
		p.entries[name] = &extension.Application{Name: name}
	}
	return p.entries[name]
}

func (p *proposal) addGroups(ctx context.Context, client *kgo.Client) error {
	lags, missing, err := groups.Lags(ctx, client, admin.RequestTimeout)
	if err := cmp.Or(err, missing); err != nil {
		return err
	}
	for _, lag := range lags {
		if p.cluster.Applications.OfGroup(lag.Group) != nil || strings.Contains(lag.Group, "*") {
			continue
		}
		membership, err := groups.DescribeMembership(ctx, client, "describe group "+lag.Group, lag.Group)
		if err != nil {
			return err
		}
		name := p.ownerOf(membership)
		entry := p.entry(name)
		entry.Groups = append(entry.Groups, lag.Group)
		if lag.Share {
			entry.Kind = extension.KindShare
		}
		for _, partition := range lag.All() {
			if !partition.Ignored {
				entry.Reads = append(entry.Reads, partition.Topic)
			}
		}
	}
	return nil
}

// ownerOf returns the name of the application that a group belongs to, and makes its members a part of that application.
func (p *proposal) ownerOf(group groups.Membership) string {
	var members []clientAddress
	for _, m := range group.Members {
		members = append(members, clientAddress{m.ClientID, strings.TrimPrefix(m.Host, "/")})
	}
	for _, member := range members {
		if user := p.owners[member]; slices.Contains(p.cluster.Users, user) {
			return user
		}
	}
	if allowed := p.usersAllowedIn(group.Group); len(allowed) == 1 {
		return allowed[0]
	}
	// Nothing else shows who runs a group that has no members now, but groups are commonly named after their user.
	beforeDot, _, _ := strings.Cut(group.Group, ".")
	if slices.Contains(p.cluster.Users, beforeDot) {
		return beforeDot
	}
	name := nameFor(group.Group, p.cluster.Applications)
	for _, member := range members {
		p.owners[member] = cmp.Or(p.owners[member], name)
	}
	return name
}

// usersAllowedIn returns the users that an ACL allows to read with a group.
func (p *proposal) usersAllowedIn(group string) []string {
	return slices.DeleteFunc(slices.Clone(p.cluster.Users), func(user string) bool {
		return !slices.ContainsFunc(p.cluster.ACLs, func(a desired.ACL) bool {
			allowsRead := !a.Deny && (a.Operation == security.Read || a.Operation == security.All)
			return allowsRead && a.Principal == "User:"+user && a.Type == security.Group && extension.Selects([]string{a.Pattern.String()}, group)
		})
	})
}

func (p *proposal) addTraffic(row activity.Row) {
	isSummed := row.Client == activity.OtherClients || row.Topic == activity.Other
	// With a login of its own, `stele produce` in a script is an application too.
	isOperator := strings.HasPrefix(row.Software, activity.AdminSoftware) && row.Principal == security.Anonymous.String()
	if row.Topic == "" || isSummed || isOperator {
		return
	}
	address := clientAddress{row.ID, row.Host}
	name, hasLoggedIn := strings.TrimPrefix(row.Principal, "User:"), row.Principal != security.Anonymous.String()
	if !hasLoggedIn {
		isDeclared := slices.ContainsFunc(p.cluster.Applications, func(a extension.Application) bool { return a.MayWrite(row.Topic) })
		// Without a login, what a client reads is known from its group.
		if row.BytesIn == 0 || isDeclared {
			return
		}
		name = cmp.Or(p.owners[address], nameFor(row.ID, p.cluster.Applications))
		p.owners[address] = name
	}
	if row.BytesIn > 0 {
		p.entry(name).Writes = append(p.entry(name).Writes, row.Topic)
	}
	if row.BytesOut > 0 {
		p.entry(name).Reads = append(p.entry(name).Reads, row.Topic)
	}
}

func (p *proposal) addTransactionalIDs(ctx context.Context, client *kgo.Client) error {
	coordinators := transactions.New(client)
	listed, missing, err := coordinators.List(ctx, kmsg.NewPtrListTransactionsRequest())
	if err := cmp.Or(err, missing); err != nil {
		return err
	}
	// Kafka Streams and Flink leave an ID behind at each start, so there can be very many.
	const maxDescribed = 1000
	for _, id := range listed[:min(len(listed), maxDescribed)] {
		transaction, err := coordinators.Describe(ctx, id.ID)
		if err != nil {
			return err
		}
		entry := p.entries[p.owners[clientAddress{transaction.ClientID, strings.TrimPrefix(transaction.ClientHost, "/")}]]
		if entry != nil && !strings.Contains(id.ID, "*") {
			entry.TransactionalIDs = append(entry.TransactionalIDs, id.ID)
		}
	}
	return nil
}

func (p *proposal) result() (proposed extension.Applications) {
	for _, name := range slices.Sorted(maps.Keys(p.entries)) {
		a := *p.entries[name]
		isDeclared := p.cluster.Applications.Named(name) != nil
		isSuperUser := slices.Contains(p.cluster.SuperUsers, a.Principal())
		a.Reads, a.Writes = p.existing(a.Reads), p.existing(a.Writes)
		if isDeclared || isSuperUser || !config.IsApplicationName(name) || len(a.Reads)+len(a.Writes) == 0 {
			continue
		}
		groups, transactionalIDs := desired.DefaultNames(a)
		a.Groups, a.TransactionalIDs = orDefault(a.Groups, groups), orDefault(a.TransactionalIDs, transactionalIDs)
		proposed = append(proposed, a)
	}
	return proposed
}

// existing returns those of the topics that still exist and are not internal, sorted.
func (p *proposal) existing(topics []string) []string {
	slices.Sort(topics)
	return slices.DeleteFunc(slices.Compact(topics), func(topic string) bool {
		_, exists := p.cluster.Topics[topic]
		return !exists
	})
}

// orDefault returns the default list if that selects all the names, and otherwise the names.
func orDefault(names, byDefault []string) []string {
	if slices.ContainsFunc(names, func(name string) bool { return !extension.Selects(byDefault, name) }) {
		return names
	}
	return byDefault
}
