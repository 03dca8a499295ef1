package rules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// An expectation decides whether somebody is told about an application. The rules on groups then only explain why it is
// delayed. They guess for a group without an expectation, and say which line in cluster.yaml would end the guessing.

func (s *Snapshot) surroundings() applications.Surroundings {
	around := applications.Surroundings{Now: s.Now, Groups: s.Groups, Writable: map[string]bool{}}
	for topic := range s.PartitionCounts() {
		around.Writable[topic] = !s.isMirror(topic)
	}
	if s.Watch != nil {
		around.SilentSince = s.Watch.SilentSince
	}
	return around
}

// SilentSince returns the next value of extension.LatestCheck.SilentSince, given the diagnosis of this snapshot.
func (s *Snapshot) SilentSince(r Report) map[string]int64 {
	if s.Watch == nil {
		return nil // the earlier value could not be read, and must not be replaced
	}
	return s.Declared.SilentSince(r.Applications, s.surroundings())
}

// hasExpectation reports whether an entry says how long the records of a group may wait, or that nobody waits for them.
func (s *Snapshot) hasExpectation(group string) bool {
	a := s.Declared.Applications.OfGroup(group)
	return a != nil && (a.MaxDelayMs > 0 || a.TemporaryGroups)
}

// checkApplications reports each broken expectation. None is merged with others, because each may have its own receivers.
func (s *Snapshot) checkApplications() (found []Finding) {
	for _, a := range s.Declared.Statuses(s.surroundings()) {
		f := Finding{Severity: Warning, Application: a.Name, subject: a.Name, object: a.Name}
		if a.Critical {
			f.Severity = Critical
		}
		if a.IsDelayed() {
			found = append(found, s.delayed(f, &a))
		}
		if a.IsSilent() {
			found = append(found, s.silent(f, &a))
		}
	}
	return found
}

func (s *Snapshot) delayed(f Finding, a *applications.Status) Finding {
	first := a.Readers[0]
	f.Check, f.Fix = ApplicationDelayed, "stele group explain "+operand(first.Group)
	f.Summary = fmt.Sprintf("application %s has left records of %s unread for %s, and its maxDelay is %s", a.Name, first.Topic,
		humanize.Duration(a.Delay.OrZero()), humanize.ExactDuration(a.MaxDelay()))
	for _, r := range a.Readers {
		if r.Delay.OrZero() <= a.MaxDelay() {
			break
		}
		reader := "none of its groups reads that topic"
		if r.Group != "" {
			reader, f.Groups = fmt.Sprintf("group %s has members", r.Group), distinct(f.Groups, []string{r.Group})
		}
		if r.State == "Empty" {
			reader = fmt.Sprintf("group %s has no members", r.Group)
		}
		f.Partitions = append(f.Partitions, r.Slowest.TopicPartition())
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s waiting in %s, the first for %s in %s; %s", count(int(r.Lag), "record", "is", "are"),
			r.Topic, humanize.Duration(r.Delay.OrZero()), r.Slowest.TopicPartition(), reader))
	}
	f.offsetsIn = offsetsPartition(first.Group, s.PartitionCounts()[kafka.GroupTopic])
	causes := slices.DeleteFunc(s.groupProblems()[first.Group], func(p Finding) bool { return !slices.Contains(groupGuesses, p.Check) })
	switch {
	case first.Group == "":
		f.Advice = fmt.Sprintf("start the application, or read its log; if it no longer reads %s, change or remove its entry, and run "+
			"`stele apply --prune`; if it reads that topic without committing, see %show-to/apply/#say-what-you-expect", first.Topic, DocsURL)
		f.Fix = "stele status " + a.Name
	case len(causes) > 0:
		f.Evidence = slices.Concat(Summaries(causes), f.Evidence)
		f.Advice, f.CrashLoop = causes[0].Advice, causes[0].CrashLoop
	case first.Slowest.CommittedOffset < 0:
		f.Advice = fmt.Sprintf("the group has never committed in %s: start the application, or read its log; if it has skipped "+
			"those records on purpose, stop it and run `stele group reset-offsets %s --topic %s:%d --to latest`",
			first.Slowest.TopicPartition(), operand(first.Group), first.Topic, first.Slowest.Partition)
	case first.State == "Empty":
		f.Advice = fmt.Sprintf("no consumer of group %s is running: start the application, or read its log to see why it has "+
			"stopped; if it no longer uses that group, run `stele group delete %s`", first.Group, operand(first.Group))
	default:
		f.Advice = "its consumers are running, but are too slow: " + slowConsumerAdvice
	}
	return f
}

func (s *Snapshot) silent(f Finding, a *applications.Status) Finding {
	f.Check, f.Fix = ApplicationSilent, "stele status "+a.Name
	f.Summary = fmt.Sprintf("application %s has written nothing for %s, and its maxSilence is %s", a.Name,
		humanize.Duration(a.Silence.OrZero()), humanize.ExactDuration(a.MaxSilence()))
	f.Evidence = []string{"no broker has accepted a record of it for " + listOf(slices.Concat(a.Writes, a.Owns))}
	f.Advice = "read the application's log: it may have stopped, hang, or be unable to reach the brokers; this command shows " +
		"whether it is connected"
	for _, p := range s.Partitions {
		if a.MayWrite(p.ID.Topic) {
			f.Partitions = append(f.Partitions, p.ID)
		}
	}
	return f
}

// nameApplication finds the one application that a finding is about, if there is one, and names it first.
func (s *Snapshot) nameApplication(f *Finding) {
	all := s.Declared.Applications
	var owners []*extension.Application
	switch {
	case f.Application != "":
		owners = append(owners, all.Named(f.Application))
	case f.symptoms != nil:
		for _, y := range f.symptoms {
			owners = append(owners, all.Named(s.rejectedApplication(y)))
		}
	default:
		for _, group := range f.Groups {
			owners = append(owners, all.OfGroup(group))
		}
	}
	// Slow requests are a fault of the brokers, whichever application meets it first.
	if owners = slices.Compact(owners); len(owners) != 1 || owners[0] == nil || f.Check == RequestsSlow {
		return
	}
	f.Application, f.Notify = owners[0].Name, owners[0].Notify
	if prefix := "application " + f.Application; !strings.HasPrefix(f.Summary, prefix+" ") {
		f.Summary = prefix + ": " + f.Summary
	}
}

// applicationsWith returns the status of each application, with the findings about it.
func (s *Snapshot) applicationsWith(found []Finding) []applications.Status {
	statuses := s.Declared.Statuses(s.surroundings())
	for _, f := range found {
		at := slices.IndexFunc(statuses, func(a applications.Status) bool { return a.Name == f.Application })
		if at < 0 {
			continue
		}
		statuses[at].Problems = append(statuses[at].Problems, f.Summary)
		if f.Severity == Critical && !IsExpectation(f.Check) {
			statuses[at].Worsen(applications.Failing)
		}
		statuses[at].Worsen(applications.Warned)
	}
	return statuses
}

// IsExpectation reports whether a check is about something that an operator has declared.
func IsExpectation(check string) bool { return slices.Contains(expectations, check) }

// failsForApplication holds if the brokers reject the application whose expectation is broken.
func failsForApplication(cause, effect *Finding) bool { return cause.Application == effect.Application }
