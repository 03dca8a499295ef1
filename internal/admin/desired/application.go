package desired

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

// This file reads, writes and compares the entries of the section applications.

var kinds = []extension.ApplicationKind{extension.KindConnect, extension.KindMonitor, extension.KindShare, extension.KindStreams}

// The suffixes of the internal topics of a Kafka Connect cluster.
const (
	ConnectConfigs = "-configs"
	ConnectOffsets = "-offsets"
	ConnectStatus  = "-status"
)

// topicsOfKind returns the topics that an application owns because its framework creates them.
func topicsOfKind(a extension.Application) []string {
	switch a.Kind {
	case extension.KindStreams:
		return []string{a.Name + "-*"}
	case extension.KindConnect:
		return []string{a.Name + ConnectConfigs, a.Name + ConnectOffsets, a.Name + ConnectStatus}
	}
	return nil
}

// DefaultNames returns the groups and the transactional IDs of an application whose entry does not list them.
func DefaultNames(a extension.Application) (groups, transactionalIDs []string) {
	ownNames := []string{a.Name, a.Name + ".*"}
	switch a.Kind {
	case extension.KindStreams:
		return ownNames, []string{a.Name + "-*"}
	case extension.KindConnect:
		// Connect names a sink's group after its connector. The IDs are those of exactly-once sources (KIP-618).
		return []string{a.Name, "connect-*"}, []string{"connect-cluster-" + a.Name, a.Name + "-*"}
	}
	if consumes := len(a.Reads)+len(a.Owns) > 0; consumes {
		groups = ownNames
	}
	if produces := len(a.Writes)+len(a.Owns) > 0; produces {
		transactionalIDs = ownNames
	}
	return groups, transactionalIDs
}

func (p *parser) application(e entry) {
	if !config.IsApplicationName(e.key) {
		p.problems.Add(e.line, "application %q: use up to 200 letters, digits, dashes and underscores in its name", e.key)
	}
	if e.key == security.Anonymous.Name {
		p.problems.Add(e.line, "%s is the name of every client that does not log in; choose another name", e.key)
	}
	fields := p.fields(e.value, "application "+e.key, "kind", "reads", "writes", "owns", "groups", "transactionalIds",
		"maxDelay", "maxSilence", "critical", "notify", "temporaryGroups", "commits", "passwordFile", "passwordEnv")
	a := extension.Application{
		Name:            e.key,
		Kind:            p.kind(fields["kind"]),
		Reads:           p.patterns(fields["reads"], "reads", security.Topic),
		Writes:          p.patterns(fields["writes"], "writes", security.Topic),
		Owns:            p.patterns(fields["owns"], "owns", security.Topic),
		MaxDelayMs:      p.millis(fields["maxDelay"], "maxDelay"),
		MaxSilenceMs:    p.millis(fields["maxSilence"], "maxSilence"),
		Critical:        p.boolean(fields["critical"], "critical"),
		Notify:          p.receivers(fields["notify"]),
		TemporaryGroups: p.boolean(fields["temporaryGroups"], "temporaryGroups"),
		Commits:         p.commits(fields["commits"]),
	}
	a.Owns = append(without(a.Owns, topicsOfKind(a)), topicsOfKind(a)...)
	a.Groups, a.TransactionalIDs = DefaultNames(a)
	if fields["groups"] != nil {
		a.Groups = p.patterns(fields["groups"], "groups", security.Group)
	}
	if fields["transactionalIds"] != nil {
		a.TransactionalIDs = p.patterns(fields["transactionalIds"], "transactionalIds", security.TransactionalID)
	}
	p.checkExpectations(a, e.line)
	for _, acl := range aclsOf(a) {
		p.file.ACLs[acl] = e.line
	}
	p.addUser(User{Name: e.key, Line: e.line, IsApplication: true, Application: a}, fields)
}

func without(list, unwanted []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(item string) bool { return slices.Contains(unwanted, item) })
}

// checkExpectations rejects the keys that could have no effect.
func (p *parser) checkExpectations(a extension.Application, line int) {
	hasOwnGroups := len(without(a.Groups, []string{wildcard})) > 0
	neverCommits := a.Commits != nil && len(a.Commits) == 0
	describesGroups := a.MaxDelayMs > 0 || a.TemporaryGroups || a.Commits != nil
	switch {
	case describesGroups && len(a.Reads)+len(a.Owns) == 0:
		p.problems.Add(line, "application %s reads no topic; add `reads`, or remove maxDelay, temporaryGroups and commits", a.Name)
	case (a.MaxDelayMs > 0 || a.TemporaryGroups) && !hasOwnGroups:
		p.problems.Add(line, "maxDelay and temporaryGroups apply to the groups of application %s; list their names or "+
			"prefixes in `groups`", a.Name)
	case a.MaxDelayMs > 0 && neverCommits:
		p.problems.Add(line, "only commits show the delay of application %s; remove either maxDelay or commits", a.Name)
	case a.Commits != nil && a.Kind == extension.KindShare:
		p.problems.Add(line, "a share group always keeps track of its records; remove commits from application %s", a.Name)
	}
	for _, topic := range a.Commits {
		if !a.MayRead(topic) {
			p.problems.Add(line, "application %s does not read %s; add it to `reads`, or remove it from `commits`", a.Name, topic)
		}
	}
	for _, other := range p.file.Users {
		isWatched := a.MaxDelayMs > 0 || other.Application.MaxDelayMs > 0
		shared := slices.DeleteFunc(without(a.Groups, []string{wildcard}), func(group string) bool {
			return !slices.Contains(other.Application.Groups, group)
		})
		if isWatched && len(shared) > 0 {
			p.problems.Add(line, "applications %s and %s both list the group %s, so it is unclear whose maxDelay applies; give "+
				"each its own groups", other.Name, a.Name, shared[0])
		}
	}
	if a.MaxSilenceMs > 0 && len(a.Writes)+len(a.Owns) == 0 {
		p.problems.Add(line, "application %s writes no topic; add `writes`, or remove maxSilence", a.Name)
	}
}

func (p *parser) kind(node *yaml.Node) extension.ApplicationKind {
	kind := extension.ApplicationKind(p.name(node, "kind"))
	if kind != "" && !slices.Contains(kinds, kind) {
		p.problems.Add(node.Line, "there is no kind %q; write connect, monitor, share or streams, or leave the key out", kind)
	}
	return kind
}

func (p *parser) patterns(node *yaml.Node, what string, kind security.ResourceType) (list []string) {
	for _, item := range p.list(node, what) {
		text := p.name(item, "an item of "+what)
		pattern := parsePattern(text)
		switch {
		case text == "" || text == wildcard:
		case strings.Contains(pattern.Name, wildcard):
			p.problems.Add(item.Line, "%s: %q would never match, because * works only at the end of a name", what, text)
		case kind == security.Topic && kafka.ValidTopicName(pattern.Name) != "":
			p.problems.Add(item.Line, "%s: %s", what, kafka.ValidTopicName(pattern.Name))
		}
		list = append(list, text)
	}
	return list
}

func (p *parser) millis(node *yaml.Node, what string) int64 {
	text, ok := p.text(node, what)
	if !ok {
		return 0
	}
	period, err := humanize.ParseDuration(text)
	if err != nil || period < time.Second {
		p.problems.Add(node.Line, "%s must be a number with a unit, such as 90s, 5m, 26h or 7d, and at least 1s; got %q", what, text)
		return 0
	}
	return period.Milliseconds()
}

// receivers reads one name, or a list of names.
func (p *parser) receivers(node *yaml.Node) (names []string) {
	items := []*yaml.Node{node}
	if node == nil || node.Kind == yaml.SequenceNode {
		items = p.list(node, "notify")
	}
	for _, item := range items {
		names = append(names, p.name(item, "notify"))
	}
	return names
}

// commits reads true, false, or a list of topics.
func (p *parser) commits(node *yaml.Node) []string {
	switch {
	case node == nil:
		return nil
	case node.Kind == yaml.SequenceNode:
		return append([]string{}, p.patterns(node, "commits", security.Topic)...)
	case node.Tag != "!!bool":
		p.problems.Add(node.Line, "commits must be true, false, or a list of topics such as [orders]")
		return nil
	case p.boolean(node, "commits"):
		return nil
	}
	return []string{}
}

// entryOf is the inverse of parser.application. It leaves the defaults out.
func entryOf(a extension.Application) *yaml.Node {
	node := mapping(0)
	putList := func(key string, list []string) {
		sequence := put(node, key, &yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle})
		for _, item := range list {
			sequence.Content = append(sequence.Content, scalar(item))
		}
	}
	putUnlessDefault := func(key string, list, byDefault []string) {
		if !slices.Equal(list, byDefault) {
			putList(key, list)
		}
	}
	putIf := func(isSet bool, key, value string) {
		if isSet {
			put(node, key, scalar(value))
		}
	}
	groups, transactionalIDs := DefaultNames(a)
	putIf(a.Kind != "", "kind", string(a.Kind))
	putUnlessDefault("reads", a.Reads, nil)
	putUnlessDefault("writes", a.Writes, nil)
	putUnlessDefault("owns", without(a.Owns, topicsOfKind(a)), nil)
	putUnlessDefault("groups", a.Groups, groups)
	putUnlessDefault("transactionalIds", a.TransactionalIDs, transactionalIDs)
	putIf(a.MaxDelayMs > 0, "maxDelay", humanize.ExactDuration(a.MaxDelay()))
	putIf(a.MaxSilenceMs > 0, "maxSilence", humanize.ExactDuration(a.MaxSilence()))
	putIf(a.Critical, "critical", "true")
	putUnlessDefault("notify", a.Notify, nil)
	putIf(a.TemporaryGroups, "temporaryGroups", "true")
	putIf(a.Commits != nil && len(a.Commits) == 0, "commits", "false")
	putUnlessDefault("commits", a.Commits, nil)
	return node
}

// EntryText returns the entry of an application on one line, such as `{reads: [orders], maxDelay: 5m}`.
func EntryText(a extension.Application) string {
	return oneLine(entryOf(a))
}

// KeyText returns one key of an entry with a list as its value, such as `reads: [orders, invoices]`.
func KeyText(key string, list []string) string {
	sequence := &yaml.Node{Kind: yaml.SequenceNode}
	for _, item := range list {
		sequence.Content = append(sequence.Content, scalar(item))
	}
	return key + ": " + oneLine(sequence)
}

func oneLine(node *yaml.Node) string {
	node.Style = yaml.FlowStyle
	text, _ := yaml.Marshal(node) // cannot fail for these nodes
	return humanize.OneLine(strings.TrimSpace(string(text)))
}

// compareApplications finds the entries that the cluster has yet to store, and those that the file omits.
func (c *comparison) compareApplications() {
	omitted := map[string]bool{}
	for _, stored := range c.cluster.Applications {
		omitted[stored.Name] = c.listsUsers()
	}
	for _, user := range c.file.Users {
		if user.IsApplication {
			delete(omitted, user.Name)
			c.compareApplication(user)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(omitted)) {
		if omitted[name] {
			c.add(Change{Action: Delete, Kind: OfApplication, Name: name, Detail: c.describeEndOfWait(name)})
		}
	}
}

// describeEndOfWait says what the removal of an application means for retention, or returns "" if it means nothing.
func (c *comparison) describeEndOfWait(name string) string {
	stored := c.cluster.Applications.Named(name)
	if stored == nil || !slices.ContainsFunc(stored.Reads, stored.HoldsRecords) {
		return ""
	}
	return "retention then deletes the old records that it has not read"
}

func (c *comparison) compareApplication(user User) {
	wanted := user.Application
	if !c.cluster.StoresApplications {
		if wanted.MaxDelayMs > 0 || wanted.MaxSilenceMs > 0 {
			c.warn("Nobody is told if application %s is delayed or silent, because a broker runs Apache Kafka or Stele 0.1.0. "+
				"Apply the file again once all brokers are upgraded.", wanted.Name)
		}
		if wanted.Kind == extension.KindShare {
			c.warn("The group of application %s will skip the records that were written before it starts, because a broker runs "+
				"Apache Kafka or Stele 0.1.0. Run `stele config set --group GROUP share.auto.offset.reset=earliest`.", wanted.Name)
		}
		return
	}
	c.warnOfExpectations(wanted)
	change := Change{Action: Create, Kind: OfApplication, Name: user.Name, Line: user.Line, Application: wanted, Detail: EntryText(wanted)}
	if stored := c.cluster.Applications.Named(user.Name); stored != nil {
		if EntryText(*stored) == change.Detail {
			return
		}
		change.Action = Update
		change.Detail += " (was " + EntryText(*stored) + ")"
		// Otherwise a change of `notify` would end an incident, although the application is still silent.
		if !expectsMore(wanted, *stored) {
			change.Application.SinceMs = stored.SinceMs
		}
	}
	c.add(change)
}

// expectsMore reports whether a changed entry expects something that the application has had no time to do yet.
func expectsMore(wanted, stored extension.Application) bool {
	hasNewLimit := (wanted.MaxDelayMs > 0 && stored.MaxDelayMs == 0) || (wanted.MaxSilenceMs > 0 && stored.MaxSilenceMs == 0)
	return hasNewLimit || len(without(wanted.Reads, stored.Reads)) > 0
}

// warnOfExpectations finds the expectations that are valid, but would not warn the intended people in time.
func (c *comparison) warnOfExpectations(a extension.Application) {
	for _, item := range a.Notify {
		if !slices.ContainsFunc(c.cluster.Receivers, func(receiver string) bool { return config.NamesReceiver(item, receiver) }) {
			c.warn("Application %s names the receiver %s, which does not exist, so other receivers get its messages. "+
				"`stele notify add --help` shows how to add one.", a.Name, item)
		}
	}
	for _, topic := range c.file.Topics {
		retentionMs, err := strconv.ParseInt(topic.Settings["retention.ms"], 10, 64)
		expires := err == nil && retentionMs >= 0 && topic.Settings["cleanup.policy"] != "compact"
		if wait, err := strconv.ParseInt(topic.Settings["retention.reader.wait.ms"], 10, 64); err == nil && a.HoldsRecords(topic.Name) {
			retentionMs = saturate.Add(retentionMs, extension.ReaderWaitMs(wait, retentionMs))
		}
		if expires && a.MayRead(topic.Name) && a.MaxDelayMs > 0 && a.MaxDelayMs >= retentionMs {
			c.warn("Topic %s deletes records after %s, but they may wait for application %s for %s. Lower maxDelay, or "+
				"raise retention.ms.", topic.Name, humanize.Duration(saturate.Millis(retentionMs)), a.Name, humanize.ExactDuration(a.MaxDelay()))
		}
	}
}
