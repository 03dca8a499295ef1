package applications

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// This file writes the lines for cluster.yaml that doctor prints.

// ExpectationAdvice returns the advice that ends doctor's guessing about a group. topics are those that the group reads. It
// returns "" if no entry can describe the group.
func ExpectationAdvice(all extension.Applications, group string, topics []string) string {
	const choice = "choose the longest time that a record may wait, such as 26h for a nightly job; or write " +
		"`temporaryGroups: true` in place of maxDelay if nobody would miss this group"
	if a := all.OfGroup(group); a != nil {
		return fmt.Sprintf("if this is normal for %s, add `maxDelay: 1h` to its entry in cluster.yaml, and run `stele apply`; %s", a.Name, choice)
	}
	// A client chooses the name of its group. As an item of the list, a name with * would select the groups of others.
	if strings.Contains(group, "*") || len(topics) == 0 {
		return ""
	}
	entry := extension.Application{Name: nameFor(group, all), Reads: topics, Groups: []string{group}, MaxDelayMs: time.Hour.Milliseconds()}
	_, entry.TransactionalIDs = desired.DefaultNames(entry)
	if entry.Name == group {
		entry.Groups, _ = desired.DefaultNames(entry)
	}
	return fmt.Sprintf("if this is normal, add `%s: %s` to the applications in cluster.yaml, and run `stele apply`; %s", entry.Name,
		desired.EntryText(entry), choice)
}

var notInName = regexp.MustCompile(`[^A-Za-z0-9_-]+`)

// nameFor returns a valid name of an application that resembles a text, and that is not taken yet.
func nameFor(text string, taken extension.Applications) string {
	const maxLength = 60
	base := strings.Trim(notInName.ReplaceAllString(text, "-"), "-_")
	base = cmp.Or(base[:min(len(base), maxLength)], "application")
	name := base
	for n := 2; slices.ContainsFunc(taken, func(a extension.Application) bool { return a.Name == name }); n++ {
		name = fmt.Sprint(base, "-", n)
	}
	return name
}

// GrantAdvice says how the entry of an application must change to allow what it was denied. It returns "" if no key of an entry
// grants any of that. The caller must leave out the denials that no operator should grant without asking why.
func GrantAdvice(a *extension.Application, denials []activity.Denial) string {
	lists := map[string][]string{"groups": a.Groups, "transactionalIds": a.TransactionalIDs, "reads": a.Reads, "writes": a.Writes}
	var changed, described []string
	isDeclared := false
	add := func(key, name string) {
		if extension.Selects(lists[key], name) {
			isDeclared = isDeclared || !slices.Contains(changed, key)
			return
		}
		lists[key] = append(slices.Clone(lists[key]), name)
		changed = append(changed, key)
	}
	for _, d := range denials {
		isTopic := d.ResourceType == "TOPIC"
		switch {
		case strings.Contains(d.Resource, "*"): // as in ExpectationAdvice
		case d.ResourceType == "GROUP":
			add("groups", d.Resource)
		case d.ResourceType == "TRANSACTIONAL_ID":
			add("transactionalIds", d.Resource)
		case isTopic && d.Operation == "READ" && !extension.Selects(a.Owns, d.Resource):
			add("reads", d.Resource)
		case isTopic && d.Operation == "WRITE" && !extension.Selects(a.Owns, d.Resource):
			add("writes", d.Resource)
		case isTopic && (a.MayRead(d.Resource) || a.MayWrite(d.Resource)):
			isDeclared = true
		case isTopic:
			described = append(described, d.Resource)
		}
	}
	var lines []string
	slices.Sort(changed)
	for _, key := range slices.Compact(changed) {
		lines = append(lines, "`"+desired.KeyText(key, lists[key])+"`")
	}
	// A client first asks for a topic's metadata, which does not show whether it will read or write.
	slices.Sort(described)
	described = slices.DeleteFunc(slices.Compact(described), func(topic string) bool {
		return extension.Selects(lists["reads"], topic) || extension.Selects(lists["writes"], topic)
	})
	if len(described) > 0 {
		lines = append(lines, fmt.Sprintf("either `%s` or `%s`", desired.KeyText("reads", slices.Concat(lists["reads"], described)),
			desired.KeyText("writes", slices.Concat(lists["writes"], described))))
	}
	switch {
	case len(lines) > 0:
		return fmt.Sprintf("if %s should have this access, write %s in its entry in cluster.yaml, run `stele apply`, and restart it; if the "+
			"name differs for each instance, list its constant beginning and a *", a.Name, strings.Join(lines, " and "))
	case isDeclared:
		return fmt.Sprintf("the entry of %s allows this, but its ACLs were changed by hand; run `stele apply` again", a.Name)
	}
	return ""
}
