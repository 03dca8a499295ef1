package applications

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// This file has what the command line and the console show of an application.

// Details is what only the description of a single application has.
type Details struct {
	Instances []Instance `json:"instances"`
	// Permissions has one line for each resource, such as "topic orders: read, describe configs". It is empty if the cluster
	// has no authorizer.
	Permissions []string `json:"permissions"`
}

// Instance is a client that is logged in as an application.
type Instance struct {
	Host        string `json:"host"`
	ClientID    string `json:"clientId"`
	Software    string `json:"software,omitempty"`
	Connections int    `json:"connections"` // to all brokers
}

// Describe needs DESCRIBE on the cluster. missing is why a part of the result is absent.
func Describe(ctx context.Context, client *kgo.Client, a *extension.Application) (details Details, missing error) {
	details = Details{Instances: []Instance{}, Permissions: []string{}}
	recorded, clientsErr := clients.DescribeActivity(ctx, client, activity.Query{Principal: a.Principal()})
	var connections []activity.Connections
	for _, report := range recorded.Brokers {
		connections = append(connections, report.Connections...)
	}
	for _, same := range humanize.GroupBy(connections, func(c activity.Connections) activity.Client { return c.Client }) {
		instance := Instance{Host: same[0].Host, ClientID: same[0].ID, Software: same[0].Software}
		for _, c := range same {
			instance.Connections += c.Count
		}
		details.Instances = append(details.Instances, instance)
	}
	slices.SortFunc(details.Instances, func(a, b Instance) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.ClientID, b.ClientID))
	})

	filter := access.AllACLs
	filter.Principal = new(a.Principal())
	entries, aclErr := access.ListACLs(ctx, client, filter)
	if access.IsSecurityDisabled(aclErr) {
		aclErr = nil
	}
	for _, same := range humanize.GroupBy(entries, resourceOf) {
		var operations []string
		for _, e := range same {
			operations = append(operations, inWords(security.Operation(e.Operation).String()))
		}
		slices.Sort(operations)
		details.Permissions = append(details.Permissions, resourceOf(same[0])+": "+strings.Join(operations, ", "))
	}
	slices.Sort(details.Permissions)
	return details, errors.Join(clientsErr, errors.Join(recorded.Missing...), aclErr)
}

// resourceOf describes an ACL without its principal and its operation, such as "group billing.*".
func resourceOf(e acl.Entry) string {
	text := inWords(security.ResourceType(e.ResourceType).String()) + " " + e.ResourceName
	if security.ResourceType(e.ResourceType) == security.Cluster {
		text = "the cluster"
	}
	if e.PatternType == metadata.ACLPrefixed {
		text += "*"
	}
	if e.Host != "*" {
		text += " from " + e.Host
	}
	if e.PermissionType == metadata.ACLDeny {
		text += ", denied"
	}
	return text
}

func inWords(name string) string { return strings.ToLower(strings.ReplaceAll(name, "_", " ")) }

// DelayText returns the delay with its limit, such as "12s (max 5m)", or "-" if there is nothing to show.
func (s Status) DelayText() string {
	text := "-"
	if s.Delay != nil {
		text = periodText(s.Delay.OrZero())
	}
	return withLimit(text, s.MaxDelay())
}

// DelayText returns the delay, or "-" if that is unknown.
func (r Reader) DelayText() string {
	if r.Delay == nil {
		return "-"
	}
	return periodText(r.Delay.OrZero())
}

// InWords returns the end of a sentence that begins with the name of an application.
func (s State) InWords() string {
	return map[State]string{
		Fine: "needs no attention", Unknown: "could not be checked completely", Warned: "has a warning",
		Silent: "has stopped writing", Delayed: "is delayed", Failing: "has a critical problem",
	}[s]
}

// LastWriteText returns the time of the last write with its limit, such as "3s ago (max 1h)" or "none in 2h".
func (s Status) LastWriteText() string {
	text := "-"
	switch {
	case s.HasWritten:
		text = periodText(s.Silence.OrZero()) + " ago"
	case s.Silence != nil:
		text = "none in " + periodText(s.Silence.OrZero())
	}
	return withLimit(text, s.MaxSilence())
}

// periodText formats a period in whole seconds at least, so that a table does not change with every refresh.
func periodText(d time.Duration) string {
	if d < time.Second {
		return "0s"
	}
	return humanize.Duration(d)
}

func withLimit(text string, limit time.Duration) string {
	if limit == 0 {
		return text
	}
	return text + " (max " + humanize.ExactDuration(limit) + ")"
}
