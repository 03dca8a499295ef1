package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// The rules in this file start from what clients experience. They need to know no cause: any error of any API that
// persists becomes a finding. Package activity decides what persists.

// Symptom is an activity.Symptom, summed over the brokers that report it.
type Symptom struct {
	activity.Symptom
	brokers    []int32
	ofStranger bool
}

// Symptoms returns those of all brokers that keep selects, most frequent first. It reads only s.Brokers, so the
// queries that fill the other fields of s may call it while they run.
func (s *Snapshot) Symptoms(keep func(broker int32, one *activity.Symptom) bool) (all []*Symptom) {
	type identity struct{ principal, host, api, err, topic, group, transactionalID, phase string }
	known := map[identity]*Symptom{}
	for _, b := range s.brokersWithClients() {
		for _, one := range b.Status.Clients.Symptoms {
			if !keep(b.Broker.Broker, &one) {
				continue
			}
			key := identity{one.Principal, one.Host, one.API, one.Error, one.Topic, one.Group, one.TransactionalID, one.Phase}
			if known[key] == nil {
				one.ClientIDs = distinct(one.ClientIDs)
				known[key] = &Symptom{Symptom: one}
				all = append(all, known[key])
			} else {
				known[key].add(&one)
			}
			known[key].brokers = append(known[key].brokers, b.Broker.Broker)
		}
	}
	slices.SortStableFunc(all, func(a, b *Symptom) int { return cmp.Compare(b.Count, a.Count) })
	return all
}

// symptomsWithStrangersMarked is like Symptoms, and also sets ofStranger. That needs the complete snapshot.
func (s *Snapshot) symptomsWithStrangersMarked(keep func(broker int32, one *activity.Symptom) bool) []*Symptom {
	all := s.Symptoms(keep)
	for _, y := range all {
		y.ofStranger = s.isOfStranger(&y.Symptom)
	}
	return all
}

func (y *Symptom) add(other *activity.Symptom) {
	y.Count += other.Count
	y.SinceMs, y.LatestMs = max(y.SinceMs, other.SinceMs), min(y.LatestMs, other.LatestMs)
	y.SlowestMs, y.Ongoing = max(y.SlowestMs, other.SlowestMs), y.Ongoing || other.Ongoing
	y.ClientIDs = distinct(y.ClientIDs, other.ClientIDs)
	y.Partitions = distinct(y.Partitions, other.Partitions)
}

// distinct returns the sorted union of lists.
func distinct[T cmp.Ordered](lists ...[]T) []T {
	all := slices.Concat(lists...)
	slices.Sort(all)
	return slices.Compact(all)
}

// who names the clients of a symptom, such as "client billing (User:ann at 10.0.0.7)".
func (y *Symptom) who() string {
	origin := "at " + y.Host
	if y.Principal != "" && y.Principal != anonymous {
		origin = y.Principal + " " + origin
	}
	switch len(y.ClientIDs) {
	case 0:
		return fmt.Sprintf("a client (%s)", origin)
	case 1:
		return fmt.Sprintf("client %s (%s)", y.ClientIDs[0], origin)
	}
	return fmt.Sprintf("clients %s (%s)", listOf(y.ClientIDs), origin)
}

// what names the resources of a symptom, such as "topic orders", or returns "".
func (y *Symptom) what() string {
	var parts []string
	if y.Topic == activity.Other {
		parts = append(parts, "further topics or groups")
	} else if y.Topic != "" {
		parts = append(parts, "topic "+y.Topic)
	}
	if y.Group != "" {
		parts = append(parts, "group "+y.Group)
	}
	if y.TransactionalID != "" {
		parts = append(parts, "transactional id "+y.TransactionalID)
	}
	return strings.Join(parts, ", ")
}

// when describes the time of a symptom.
func (y *Symptom) when() string {
	if y.Ongoing {
		return "for " + age(y.SinceMs)
	}
	return "last " + age(y.LatestMs) + " ago"
}

func age(ms int64) string {
	return humanize.Duration(max(time.Duration(ms)*time.Millisecond, time.Second))
}

// listOf joins the first three names, and counts the rest.
func listOf(names []string) string {
	return humanize.FirstNames(names, ", ", 3)
}

// sufferers names the clients of several symptoms in a summary.
func sufferers(all []*Symptom) string {
	merged, hosts := *all[0], []string{}
	for _, y := range all {
		merged.ClientIDs, hosts = distinct(merged.ClientIDs, y.ClientIDs), distinct(hosts, []string{y.Host})
		if y.Principal != merged.Principal {
			merged.Principal = ""
		}
	}
	if len(hosts) > 1 {
		return fmt.Sprintf("clients on %d hosts", len(hosts))
	}
	return merged.who()
}

// resources names the topics or groups of several symptoms in a summary, with a leading " for ", or returns "".
func resources(all []*Symptom) string {
	var names []string
	for _, y := range all {
		if what := y.what(); what != "" {
			names = distinct(names, []string{what})
		}
	}
	if len(names) == 0 {
		return ""
	}
	if len(names) > 2 {
		return fmt.Sprintf(" for %s and %d more", all[0].what(), len(names)-1)
	}
	return " for " + strings.Join(names, " and ")
}

// findingOf returns a finding with the severity, the affected objects and the identity of some symptoms. It leaves Nodes
// empty: the broker that returns an error need not be its cause.
func findingOf(check string, all []*Symptom) Finding {
	f := Finding{Check: check, Severity: Warning, symptoms: all}
	var subjects []string
	for _, y := range all {
		if y.Ongoing {
			f.Severity = Critical
		}
		for _, partition := range y.Partitions {
			if at := partitionID(y.Topic, partition); y.Topic != "" && !slices.Contains(f.Partitions, at) {
				f.Partitions = append(f.Partitions, at)
			}
		}
		if y.Group != "" {
			f.Groups = distinct(f.Groups, []string{y.Group})
		}
		// Hosts and client ids change with each deployment, which must not end an acknowledgement.
		subjects = append(subjects, fmt.Sprintln(y.Error, cmp.Or(y.Principal, y.Host), y.what()))
	}
	f.subject = strings.Join(distinct(subjects), "")
	f.Quiet = allSymptoms(&f, func(y *Symptom) bool { return y.ofStranger })
	return f
}

// checkClients reports the clients whose requests or connections fail, with one finding for each error.
func (s *Snapshot) checkClients() (found []Finding) {
	failures := s.symptomsWithStrangersMarked(func(_ int32, y *activity.Symptom) bool {
		return y.Error != activity.Slow && y.Error != activity.Throttled
	})
	firstDenial := map[string]*Symptom{} // by principal
	for _, y := range failures {
		if y.Denial != nil {
			y.ofStranger = y.ofStranger || !s.mayHaveLostAccess(y)
			firstDenial[y.Principal] = cmp.Or(firstDenial[y.Principal], y)
		}
	}
	failures = slices.DeleteFunc(failures, s.isPastDenial)
	for _, all := range humanize.GroupBy(failures, func(y *Symptom) string {
		if y.Denial != nil {
			// What one user lacks belongs together, whatever the resource.
			return fmt.Sprint("denial of ", y.Principal, y.ofStranger)
		}
		// Each application may have its own receivers.
		return fmt.Sprint(y.Error, y.ofStranger, s.rejectedApplication(y))
	}) {
		var f Finding
		switch {
		case all[0].Denial != nil:
			f = denied(all, s.Declared.Applications.OfPrincipal(all[0].Principal))
			// A user can have a quiet finding and another one, but the ACLs were looked up only for its first denial.
			if firstDenial[all[0].Principal] == all[0] {
				s.explainDenial(&f, all[0].Principal)
			}
			withholdDangerousGrant(&f, all[0])
		case all[0].IsNotice():
			f = badTimestamps(all)
		case all[0].API == activity.Connection:
			f = connectionsFailing(all)
			f.Evidence = append(s.passwordChanges(all), f.Evidence...)
			s.explainFailedLogin(&f, all)
		default:
			f = s.requestsFailing(all)
		}
		found = append(found, f)
	}
	return append(fewestOfEachCheck(found), s.checkThrottling()...)
}

// rejectedApplication returns the name of the application that has a symptom, or "" if there is none or the cluster is at fault.
func (s *Snapshot) rejectedApplication(y *Symptom) string {
	if a := s.Declared.Applications.OfPrincipal(y.Principal); a != nil && !isUnavailable(y) {
		return a.Name
	}
	return ""
}

// explainFailedLogin adds to a finding about connections what the entry of their application says.
func (s *Snapshot) explainFailedLogin(f *Finding, all []*Symptom) {
	a := s.Declared.Applications.OfPrincipal(all[0].Principal)
	if a == nil || all[0].Error != activity.AuthenticationFailed {
		return
	}
	f.Advice = fmt.Sprintf("if that host runs %s, give it the current files from clients/%[1]s beside cluster.yaml, and restart "+
		"it; otherwise somebody is guessing the password", a.Name)
	// Anyone can try the name of an application, and must not be able to wake an operator that way.
	if !slices.ContainsFunc(all, func(y *Symptom) bool { return s.isEstablished(y.Principal, y.Host) }) {
		f.Severity = Warning
	}
}

// failureLine describes one symptom as evidence.
func failureLine(y *Symptom) string {
	if y.Error == activity.PacketsMissing { // its count is of seconds
		return fmt.Sprintf("%s: %s has the end of a request, but has been missing packets before it, %s", y.who(),
			admin.NameBrokers(y.brokers), y.when())
	}
	noun, what := y.API+" request", y.what()
	if y.API == activity.Connection {
		noun = "connection"
	}
	if what != "" {
		what = " for " + what
	}
	if len(y.Partitions) > 0 && y.Topic != "" && y.Group == "" && y.TransactionalID == "" {
		noun := humanize.Agree(len(y.Partitions), ", partition ", ", partitions ")
		what += noun + humanize.IDs(y.Partitions[:min(len(y.Partitions), 8)])
		if len(y.Partitions) > 8 {
			what += " and more"
		}
	}
	line := fmt.Sprintf("%s: %s%s failed on %s, %s", y.who(), humanize.Plural(int(y.Count), noun), what,
		admin.NameBrokers(y.brokers), y.when())
	if y.Detail != "" {
		line += ": " + y.Detail
	}
	return line
}

func (s *Snapshot) requestsFailing(all []*Symptom) Finding {
	f, worst := findingOf(RequestsFailing, all), all[0]
	var attempts []string
	for _, y := range all {
		attempts = distinct(attempts, []string{purposeOf(y.API)})
		f.Evidence = append(f.Evidence, failureLine(y))
	}
	verb := "fail"
	if f.Severity != Critical {
		verb = "have failed"
	}
	f.Summary = fmt.Sprintf("%s of %s%s %s %s", listOf(attempts), sufferers(all), resources(all), verb, errorCause(worst.Error))
	f.Advice, f.Fix = s.adviceFor(worst)
	sharesID := func(y *Symptom) bool { return y.TransactionalID == worst.TransactionalID && y.Host != worst.Host }
	if f.Advice == fencedAdvice && worst.TransactionalID != "" && slices.ContainsFunc(all, sharesID) {
		f.Advice = "producers on several hosts have the same transactional.id, and lock each other out: give each its own"
	}
	return f
}

// pastConnectionFailureTime is after how long without a failed connection the finding mentions the pause. A client on default
// settings that keeps trying does so at least every 10 seconds.
const pastConnectionFailureTime = 15 * time.Second

func connectionsFailing(all []*Symptom) Finding {
	f := findingOf(ConnectionsFailing, all)
	for _, y := range all {
		f.Evidence = append(f.Evidence, failureLine(y))
	}
	// The finding outlasts a repair, because a rejected client often exits. Without this line, the repair would seem to have failed.
	mayContinue := func(y *Symptom) bool { return y.Ongoing || y.LatestMs < pastConnectionFailureTime.Milliseconds() }
	if !slices.ContainsFunc(all, mayContinue) {
		f.Evidence = append(f.Evidence, "no connection has failed in the last "+humanize.Duration(pastConnectionFailureTime)+
			", so the client is repaired, has stopped, or tries rarely; unless it fails again, this warning ends within "+
			humanize.Duration(activity.Memory))
	}
	who := sufferers(all)
	switch all[0].Error {
	case activity.AuthenticationFailed:
		f.Summary = "authentication fails for " + who
		f.Advice = "the reason above says where the client's credentials or security settings differ from the broker's; " +
			"correct the side that is wrong"
		if all[0].Cause == activity.CertificateRejected {
			f.Advice = "as the reason above says, either the broker needs another certificate, or the client needs another " +
				"host name or trust store"
		}
		f.Fix = "stele events --kind denied"
	case activity.ConnectionLimit:
		f.Summary = fmt.Sprintf("connections of %s are rejected because %s", who, all[0].Detail)
		f.Advice = "either a client leaks connections, or the limit is too low for this many clients; this command shows " +
			"who holds them"
		f.Fix = "stele clients --by host --sort connections"
	case activity.PacketsMissing:
		f.Summary = fmt.Sprintf("requests of %s arrive incompletely, because the network keeps losing the same packets", who)
		f.Advice = "small packets arrive, so check the MTU of the path from that host (a VPN, a tunnel or an overlay network), " +
			"and any firewall on it"
	case activity.RequestRejected:
		f.Summary = fmt.Sprintf("connections of %s are closed because of a request that the broker cannot accept", who)
		f.Advice = "correct or upgrade the client, as the reason above says; for a request that is too large, lower its " +
			"max.request.size or raise socket.request.max.bytes"
	default:
		f.Summary = fmt.Sprintf("the broker has closed connections of %s in the middle of a request", who)
		f.Advice = "see the reason above; a write that timed out means that the client has stopped reading its responses, " +
			"or that the network does not deliver them"
	}
	return f
}

func badTimestamps(all []*Symptom) Finding {
	f := findingOf(BadTimestamps, all)
	f.Severity = Warning
	for _, y := range all {
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s, %s: %s, %s: %s", y.who(), y.what(),
			humanize.Plural(int(y.Count), "request"), y.when(), y.Detail))
	}
	effect := "far in the past, so retention can delete them at once"
	if all[0].Error == activity.TimestampInFuture {
		effect = "in the future, so retention may not delete them in time"
	}
	f.Summary = fmt.Sprintf("records of %s%s have timestamps %s", sufferers(all), resources(all), effect)
	f.Advice = "unless these timestamps are meant, as in a replay, check their unit, which must be milliseconds, and the " +
		"clocks of the producer and the broker; or set the topic's message.timestamp.type to LogAppendTime"
	return f
}

// denied reports the operations that one principal is denied. application is the principal's, or nil.
func denied(all []*Symptom, application *extension.Application) Finding {
	f, principal := findingOf(AccessDenied, all), all[0].Principal
	var lacking []string
	var denials []activity.Denial
	for _, y := range all {
		d := y.Denial
		denials = append(denials, *d)
		need := fmt.Sprintf("%s on %s %s", d.Operation, strings.ToLower(strings.ReplaceAll(d.ResourceType, "_", " ")), d.Resource)
		if !slices.Contains(lacking, need) {
			lacking = append(lacking, need)
		}
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s: %s denied for lack of %s, %s", y.who(),
			humanize.Plural(int(y.Count), y.API+" request"), need, y.when()))
	}
	f.Summary = fmt.Sprintf("%s is denied %s", principal, listOf(lacking))
	f.Advice = "if this user should have access, grant it; `stele acl explain` shows which ACL decides"
	d := all[0].Denial
	// WRITE on any topic allows an idempotent producer. A grant of IDEMPOTENT_WRITE would let the producer start, but not write.
	if d.Operation == "IDEMPOTENT_WRITE" {
		f.Advice = "the application has created a producer, but its user may write to no topic: remove the producer if it is " +
			"unused; otherwise grant WRITE on its topics, for example with `writes:` in the file for `stele apply`"
		return f
	}
	if application != nil {
		f.Summary = fmt.Sprintf("application %s is denied %s", application.Name, listOf(lacking))
		adviseEntry(&f, application, denials)
		return f
	}
	// A client asks for a topic's metadata before it writes or reads. That alone does not show which of the two it needs.
	if d.Operation == "DESCRIBE" && d.ResourceType == "TOPIC" {
		f.Advice += "; DESCRIBE is only the first permission that a client asks for, so change --operation to write for a " +
			"producer, or to read for a consumer; both include DESCRIBE"
	}
	operation := d.Operation
	// FindCoordinator needs only DESCRIBE, but a consumer that has just that is denied when it joins. A client that
	// sends OffsetFetch without FindCoordinator, as doctor does, is a monitoring tool.
	seeksCoordinator := func(y *Symptom) bool { return y.API == "FindCoordinator" && y.Denial.Resource == d.Resource }
	if d.Operation == "DESCRIBE" && d.ResourceType == "GROUP" && slices.ContainsFunc(all, seeksCoordinator) {
		operation = "READ"
		f.Advice += "; a consumer needs READ on its group, which includes DESCRIBE; a monitoring tool needs only DESCRIBE"
	}
	if d.Operation == "DESCRIBE" && d.ResourceType == "TRANSACTIONAL_ID" {
		operation = "WRITE"
		f.Advice += "; a producer needs WRITE on its transactional id, which includes DESCRIBE"
	}
	f.Fix = access.GrantCommand(principal, operation, d.ResourceType, d.Resource)
	return f
}

// checkThrottling reports clients that a quota holds back most of the time.
func (s *Snapshot) checkThrottling() (found []Finding) {
	throttled := s.symptomsWithStrangersMarked(func(_ int32, y *activity.Symptom) bool { return y.Error == activity.Throttled })
	for _, all := range humanize.GroupBy(throttled, func(y *Symptom) string { return fmt.Sprint(y.Detail, y.ofStranger) }) {
		f := findingOf(ClientsThrottled, all)
		f.Severity, f.subject = Warning, throttleSubject(all)
		f.Summary = fmt.Sprintf("requests of %s are throttled most of the time by the quota %s", sufferers(all), all[0].Detail)
		f.Advice = "raise or remove the quota, or acknowledge this finding if the quota is meant to slow these clients"
		f.Fix = "stele quota list"
		if all[0].Cause == activity.LowDiskSpace {
			f.Summary = fmt.Sprintf("requests of %s are throttled most of the time: %s", sufferers(all), all[0].Detail)
			f.Advice, f.Fix = "no quota is involved: free disk space on those brokers", "stele cluster log-dirs"
		}
		for _, y := range all {
			f.Evidence = append(f.Evidence,
				fmt.Sprintf("%s: %s requests on %s, %s", y.who(), y.API, admin.NameBrokers(y.brokers), y.when()))
		}
		found = append(found, f)
	}
	return fewestOfEachCheck(found)
}

// throttleSubject identifies a throttle by its cause, its users and their APIs. The description of the quota is no part
// of the subject, because a new wording would end an acknowledgement.
func throttleSubject(all []*Symptom) string {
	var subjects []string
	for _, y := range all {
		users := []string{y.Principal}
		if y.Principal == "" || y.Principal == anonymous {
			// These clients share one principal, so an acknowledgement would hide the throttles of all applications.
			users = append(users, y.ClientIDs...)
		}
		subjects = append(subjects, fmt.Sprintln(y.Cause, y.API, users))
	}
	return strings.Join(distinct(subjects), "")
}
