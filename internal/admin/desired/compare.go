package desired

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Action says what a change does.
type Action string

// The values appear in JSON output.
const (
	Create Action = "create"
	Update Action = "update"
	Delete Action = "delete"
)

// Kind says what a change applies to.
type Kind string

// The values appear in JSON output.
const (
	OfTopic          Kind = "topic" // an Update adds partitions
	OfTopicSetting   Kind = "topic setting"
	OfClusterSetting Kind = "cluster setting"
	OfApplication    Kind = "application" // the entry that the cluster stores
	OfUser           Kind = "user"        // an Update replaces the password
	OfACL            Kind = "ACL"
	OfQuota          Kind = "quota"
	OfSchema         Kind = "schema" // a new version of a subject
	OfCompatibility  Kind = "compatibility"
)

// A Change removes one difference between a file and a cluster.
type Change struct {
	Action Action `json:"action"`
	Kind   Kind   `json:"kind"`
	// Name is that of the topic, application, user, principal, quota entity or subject. It is "" for a cluster setting.
	Name   string `json:"name,omitempty"`
	Detail string `json:"detail,omitempty"`
	// Line is 0 for the deletion of something that the file does not mention.
	Line int `json:"line,omitempty"`

	// Key and Value are set for a setting or a quota. Value has Kafka's number where Detail has a unit.
	Key   string `json:"key,omitempty"`
	Value string `json:"value,omitempty"`

	Topic  Topic             `json:"-"` // for OfTopic
	Entity map[string]string `json:"-"` // for OfQuota
	ACLs   []ACL             `json:"-"` // for OfACL
	// Application is set for OfApplication, except in a deletion.
	Application extension.Application `json:"-"`
}

// IsDestructive reports whether the change deletes something, or adds partitions, which cannot be removed.
func (c Change) IsDestructive() bool {
	return c.Action == Delete || (c.Kind == OfTopic && c.Action == Update)
}

// String returns a line of a diff, such as "+ topic orders: 6 partitions".
func (c Change) String() string {
	sign := map[Action]string{Create: "+", Update: "~", Delete: "-"}[c.Action]
	subject := string(c.Kind)
	switch c.Kind {
	case OfTopic, OfTopicSetting:
		subject = "topic " + c.Name
	case OfUser, OfApplication, OfSchema:
		subject += " " + c.Name
	case OfACL, OfQuota, OfCompatibility:
		subject += " of " + c.Name
	}
	if c.Detail == "" {
		return sign + " " + subject
	}
	return sign + " " + subject + ": " + c.Detail
}

// Options say what a plan may delete, and what the caller has found out about passwords.
type Options struct {
	// Prune deletes what the file omits, in the sections that the file has. A topic also needs DeleteRecords.
	Prune, DeleteRecords bool
	// ChangedPasswords has the existing users who cannot log in with the password that the file gives them.
	ChangedPasswords []string
	// KeepPasswords leaves those passwords as they are.
	KeepPasswords bool
	// UnneededUsers are not created, because their clients do not log in.
	UnneededUsers []string
	// OnlyCheck is set if the plan will not be executed.
	OnlyCheck bool
	// SchemaChanges are those for File.Subjects. Only the registry can tell whether two texts are the same schema.
	SchemaChanges []Change
}

// Plan is the result of Compare. It must not be executed if it has Problems.
type Plan struct {
	Changes []Change
	// Kept has the deletions that the options do not allow.
	Kept     []Change
	Warnings []string
	Problems Problems
}

// Compare returns the changes that make a cluster match a file.
func Compare(file *File, cluster *Cluster, options Options) Plan {
	c := comparison{file: file, cluster: cluster, options: options, administrators: protectedAdministrators(file, cluster)}
	if line, isPresent := file.Sections["settings"]; isPresent {
		c.compareSettings(Change{Kind: OfClusterSetting, Line: line}, file.Settings, cluster.Settings, isEssential)
	}
	for _, topic := range file.Topics {
		c.compareTopic(topic)
	}
	c.findOmittedTopics()
	c.compareApplications()
	c.compareUsers()
	c.compareACLs()
	c.compareQuotas()
	c.Changes = append(c.Changes, options.SchemaChanges...)
	c.checkStandby()
	return c.Plan
}

// checkStandby rejects a plan that changes what a standby gets from its primary. A topic that was created here first would never
// be mirrored.
func (c *comparison) checkStandby() {
	isCopied := func(change Change) bool { return change.Kind != OfClusterSetting && change.Kind != OfTopicSetting }
	at := slices.IndexFunc(c.Changes, isCopied)
	if c.cluster.StandbyLink != "" && !c.options.OnlyCheck && at >= 0 {
		c.Problems.Add(c.Changes[at].Line, "this cluster is a standby, and gets the change %q from its primary; apply the file there "+
			"first, and then here for the settings", c.Changes[at])
	}
}

type comparison struct {
	Plan
	file           *File
	cluster        *Cluster
	options        Options
	administrators []string // see Cluster.administratorsByACL
}

func (c *comparison) hasSection(name string) bool { return c.file.Sections[name] > 0 }

func (c *comparison) warn(format string, args ...any) {
	c.Warnings = append(c.Warnings, fmt.Sprintf(format, args...))
}

func (c *comparison) mayDelete(kind Kind) bool {
	return c.options.Prune && (kind != OfTopic || c.options.DeleteRecords)
}

func (c *comparison) add(change Change) {
	if change.Action == Delete && !c.mayDelete(change.Kind) {
		c.Kept = append(c.Kept, change)
		return
	}
	c.Changes = append(c.Changes, change)
}

// compareSettings adds a copy of change for each setting that differs. stays selects the settings that are never
// removed, and may be nil.
func (c *comparison) compareSettings(change Change, wanted, actual Settings, stays func(name string) bool) {
	for _, name := range sortedKeys(wanted) {
		previous, isSet := actual[name]
		if isSet && config.SameValue(previous, wanted[name]) {
			continue
		}
		change.Action, change.Key, change.Value = Create, name, wanted[name]
		change.Detail = "set " + config.ReadableSetting(name, wanted[name])
		if isSet {
			change.Action = Update
			change.Detail += " (was " + config.ReadableValue(name, previous) + ")"
		}
		c.add(change)
	}
	for _, name := range sortedKeys(actual) {
		if _, isWanted := wanted[name]; isWanted || (stays != nil && stays(name)) {
			continue
		}
		change.Action, change.Key, change.Value = Delete, name, ""
		change.Detail = "remove " + config.ReadableSetting(name, actual[name])
		if safeguards.MatchString(name) {
			// It is still listed, because a check for drift must see that someone has weakened a safeguard.
			change.Detail += " (never pruned: add it to the file, or use `stele config set --delete`)"
			c.Kept = append(c.Kept, change)
			continue
		}
		c.add(change)
	}
}

func (c *comparison) compareTopic(wanted Topic) {
	change := Change{Kind: OfTopic, Name: wanted.Name, Line: wanted.Line, Topic: wanted}
	actual, exists := c.cluster.Topics[wanted.Name]
	if !exists {
		change.Action, change.Detail = Create, describeTopic(wanted)
		c.add(change)
		return
	}
	if wanted.Partitions > actual.Partitions {
		change.Action = Update
		change.Detail = fmt.Sprintf("%d partitions (was %d); this cannot be undone, and a key's new records may be read "+
			"before its older ones", wanted.Partitions, actual.Partitions)
		c.add(change)
	} else if wanted.Partitions != 0 && wanted.Partitions < actual.Partitions {
		c.Problems.Add(wanted.Line, "topic %s has %d partitions, and partitions cannot be removed; write "+
			"`partitions: %[2]d`", wanted.Name, actual.Partitions)
	}
	if wanted.Replicas != 0 && wanted.Replicas != actual.Replicas {
		c.Problems.Add(wanted.Line, "topic %s has %s, and changing that can copy records for hours; first run "+
			"`stele topic alter %[1]s --replication-factor %[3]d`", wanted.Name,
			humanize.Plural(actual.Replicas, "replica"), wanted.Replicas)
	}
	change.Kind = OfTopicSetting
	c.compareSettings(change, wanted.Settings, actual.Settings, isThrottle)
}

func describeTopic(topic Topic) string {
	var parts []string
	if topic.Partitions > 0 {
		parts = append(parts, humanize.Plural(topic.Partitions, "partition"))
	}
	if topic.Replicas > 0 {
		parts = append(parts, humanize.Plural(topic.Replicas, "replica"))
	}
	for _, name := range sortedKeys(topic.Settings) {
		parts = append(parts, config.ReadableSetting(name, topic.Settings[name]))
	}
	return strings.Join(parts, ", ")
}

// findOmittedTopics finds the topics that the section topics lacks: those in the cluster, and those of applications.
func (c *comparison) findOmittedTopics() {
	mentioned := map[string]bool{}
	for _, topic := range c.file.Topics {
		mentioned[topic.Name] = true
	}
	var owned []string
	for _, user := range c.file.Users {
		owned = append(owned, user.Application.Owns...)
	}
	for _, user := range c.file.Users {
		for _, used := range slices.Concat(user.Application.Reads, user.Application.Writes) {
			if strings.HasSuffix(used, wildcard) || mentioned[used] {
				continue
			}
			mentioned[used] = true
			if _, exists := c.cluster.Topics[used]; !exists && !extension.Selects(owned, used) {
				c.warn("Application %s uses topic %s, which does not exist. Add it to topics.", user.Name, used)
			}
		}
	}
	if !c.hasSection("topics") {
		return
	}
	for _, name := range sortedKeys(c.cluster.Topics) {
		belongsToTool := kafka.IsToolTopic(name) || strings.HasPrefix(name, "_") // by convention, as _schemas does
		if mentioned[name] || belongsToTool || extension.Selects(owned, name) {
			continue
		}
		isProtected := config.SameValue(c.cluster.Topics[name].Settings["deletion.protection.enable"], "true")
		if isProtected && c.mayDelete(OfTopic) {
			c.Problems.Add(c.file.Sections["topics"], "the file omits topic %s, which has "+
				"deletion.protection.enable=true; add the topic, or first turn its protection off", name)
		}
		c.add(Change{Action: Delete, Kind: OfTopic, Name: name, Detail: "with all its records"})
	}
}

func (c *comparison) compareQuotas() {
	if !c.hasSection("quotas") {
		return
	}
	wanted := map[string]Quota{}
	for name, actual := range c.cluster.Quotas {
		wanted[name] = Quota{Entity: actual.Entity}
	}
	for _, quota := range c.file.Quotas {
		wanted[quota.Name()] = quota
	}
	for _, name := range sortedKeys(wanted) {
		quota := wanted[name]
		change := Change{Kind: OfQuota, Name: name, Line: quota.Line, Entity: quota.Entity}
		c.compareSettings(change, quota.Limits, c.cluster.Quotas[name].Limits, nil)
	}
}
