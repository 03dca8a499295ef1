package desired

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/security"
)

// Parse reads a file. Its error is a Problems with all that can be found wrong without a cluster.
func Parse(text []byte) (*File, error) {
	p := parser{file: &File{ACLs: map[ACL]int{}, Sections: map[string]int{}}}
	sections := p.fields(p.document(text), "the file", "topics", "applications", "people", "users", "acls", "quotas", "settings",
		"schemas")
	for name, node := range sections {
		p.file.Sections[name] = node.Line
	}
	for _, e := range p.entries(sections["topics"], "topics") {
		p.topic(e)
	}
	for _, e := range p.entries(sections["applications"], "applications") {
		p.application(e)
	}
	for _, e := range p.entries(sections["people"], "people") {
		p.person(e)
	}
	for _, e := range p.entries(sections["users"], "users") {
		p.addUser(User{Name: e.key, Line: e.line}, p.fields(e.value, "user "+e.key, "passwordFile", "passwordEnv"))
	}
	for _, node := range p.list(sections["acls"], "acls") {
		p.acl(node)
	}
	for _, node := range p.list(sections["quotas"], "quotas") {
		p.quota(node)
	}
	for _, e := range p.entries(sections["schemas"], "schemas") {
		p.subject(e)
	}
	p.file.Settings = p.settings(sections["settings"], "settings", checkClusterSetting)
	if err := p.problems.Err(); err != nil {
		return nil, err
	}
	return p.file, nil
}

type parser struct {
	reader
	file *File
}

func (p *parser) topic(e entry) {
	if wrong := kafka.ValidTopicName(e.key); wrong != "" {
		p.problems.Add(e.line, "%s", wrong)
	}
	if kafka.OwnedByCluster(e.key) {
		p.problems.Add(e.line, "the brokers manage topic %s themselves; remove it from the file", e.key)
	}
	fields := p.fields(e.value, "topic "+e.key, "partitions", "replicas", "settings")
	p.file.Topics = append(p.file.Topics, Topic{
		Name: e.key, Line: e.line,
		Partitions: p.count(fields["partitions"], "partitions", math.MaxInt32),
		Replicas:   p.count(fields["replicas"], "replicas", math.MaxInt16),
		Settings:   p.settings(fields["settings"], "settings", checkTopicSetting),
	})
}

func (p *parser) subject(e entry) {
	fields := p.fields(e.value, "subject "+e.key, "file", "references", "compatibility")
	subject := Subject{
		Name: e.key, Line: e.line, File: p.name(fields["file"], "file"),
		References:    p.settings(fields["references"], "references", nil),
		Compatibility: strings.ToUpper(p.name(fields["compatibility"], "compatibility")),
	}
	if e.key == "" || (fields["file"] == nil && (fields["compatibility"] == nil || fields["references"] != nil)) {
		p.problems.Add(e.line, "a subject needs a name and a file, as in `orders-value: {file: order.avsc}`, or only a compatibility")
	}
	p.file.Subjects = append(p.file.Subjects, subject)
}

// settings reads a mapping. Unless check is nil, it has settings or quotas, whose values become Kafka's numbers.
func (p *parser) settings(node *yaml.Node, what string, check func(name, value string) error) Settings {
	settings := Settings{}
	for _, e := range p.entries(node, what) {
		value, ok := p.text(e.value, e.key)
		if !ok {
			continue
		}
		settings[e.key] = value
		if check == nil {
			continue
		}
		plain, err := config.PlainValue(e.key, value)
		if err == nil {
			settings[e.key] = plain
			err = check(e.key, plain)
		}
		if err != nil {
			p.problems.Add(e.line, "%v", err)
		}
	}
	return settings
}

func checkTopicSetting(name, value string) error {
	definition, isKnown := config.TopicDef(name)
	if !isKnown {
		return fmt.Errorf("topics have no setting %q; `stele config get --topic TOPIC --all` lists their settings", name)
	}
	return definition.Validate(value)
}

func checkClusterSetting(name, value string) error {
	if _, isApplication := config.ApplicationOf(name); isApplication {
		return fmt.Errorf("%s stores an application; write its entry in the section applications", name)
	}
	definition, isKnown := config.LookupBroker(name)
	if !isKnown {
		return fmt.Errorf("brokers have no setting %q; `stele config get --broker ID --all` lists their settings", name)
	}
	if definition.Sensitive() || config.RedactURLs(value) != value {
		return fmt.Errorf("%s has a secret, which the brokers never show, so it cannot be compared with the file; "+
			"set it with `stele config set --all-brokers`", name)
	}
	return definition.Validate(value)
}

func (p *parser) addUser(user User, fields map[string]*yaml.Node) {
	user.PasswordFile = p.name(fields["passwordFile"], "passwordFile")
	user.PasswordEnv = p.name(fields["passwordEnv"], "passwordEnv")
	switch {
	case strings.Trim(user.Name, ".") == "": // the name becomes that of a directory
		p.problems.Add(user.Line, "%q cannot be the name of a user", user.Name)
	case user.PasswordFile != "" && user.PasswordEnv != "":
		p.problems.Add(user.Line, "%s has both passwordFile and passwordEnv; keep one", user.Name)
	case slices.ContainsFunc(p.file.Users, func(other User) bool { return other.Name == user.Name }):
		p.problems.Add(user.Line, "%s is an application or a person, and so is a user already; list the name only once", user.Name)
	}
	p.file.Users = append(p.file.Users, user)
}

func (p *parser) acl(node *yaml.Node) {
	resources := slices.Sorted(maps.Values(resourceKeys))
	keys := append([]string{"principal", "operations", "host", "deny", "literal"}, resources...)
	fields := p.fields(node, "the ACL", keys...)
	a := ACL{
		Principal: p.name(fields["principal"], "principal"),
		Host:      cmp.Or(p.name(fields["host"], "host"), wildcard),
		Deny:      p.boolean(fields["deny"], "deny"),
	}
	if !strings.Contains(a.Principal, ":") {
		p.problems.Add(node.Line, "the ACL needs a principal such as User:%s", cmp.Or(a.Principal, "NAME"))
	}
	var given []security.ResourceType
	for kind, key := range resourceKeys {
		if fields[key] != nil {
			given = append(given, kind)
		}
	}
	if len(given) == 1 {
		a.Type = given[0]
		a.Pattern = p.resource(a.Type, fields)
	} else {
		p.problems.Add(node.Line, "the ACL needs exactly one of %s", strings.Join(resources, ", "))
	}
	operations := p.list(fields["operations"], "operations")
	if len(operations) == 0 {
		p.problems.Add(node.Line, "the ACL needs operations, such as [read, describe]")
	}
	for _, item := range operations {
		a.Operation = security.ParseOperation(strings.ToUpper(strings.ReplaceAll(item.Value, "-", "_")))
		if a.Operation < security.All {
			p.problems.Add(item.Line, "there is no operation %q; `stele acl add --help` lists them", item.Value)
		}
		p.file.ACLs[a] = node.Line
	}
}

func (p *parser) resource(kind security.ResourceType, fields map[string]*yaml.Node) Pattern {
	key := resourceKeys[kind]
	text := p.name(fields[key], key)
	isLiteral := p.boolean(fields["literal"], "literal")
	switch {
	case kind == security.Cluster && text == "true":
		return Pattern{Name: security.TheCluster.Name}
	case isLiteral:
		return Pattern{Name: text}
	}
	return parsePattern(text)
}

func (p *parser) quota(node *yaml.Node) {
	fields := p.fields(node, "the quota", "user", "clientId", "ip", "limits")
	quota := Quota{Line: node.Line, Entity: map[string]string{}, Limits: p.settings(fields["limits"], "limits", checkLimit)}
	for _, key := range sortedKeys(quotaEntityTypes) {
		if name, ok := p.text(fields[key], key); ok {
			quota.Entity[quotaEntityTypes[key]] = name
		}
	}
	mixesAddressAndClient := fields["ip"] != nil && len(quota.Entity) > 1
	switch {
	case len(quota.Entity) == 0 || mixesAddressAndClient:
		p.problems.Add(node.Line, `the quota needs user, clientId, both of them, or ip; the name "" means the default`)
	case slices.ContainsFunc(p.file.Quotas, func(other Quota) bool { return maps.Equal(other.Entity, quota.Entity) }):
		p.problems.Add(node.Line, "the file already has a quota for %s", quota.Name())
	}
	p.file.Quotas = append(p.file.Quotas, quota)
}

// checkLimit leaves the name to the cluster, which knows the quotas of each type of entity.
func checkLimit(name, value string) error {
	limit, err := strconv.ParseFloat(value, 64)
	isValid := err == nil && limit >= 0 && !math.IsInf(limit, 0)
	if !isValid {
		return fmt.Errorf("%s must be a number of 0 or more, not %q", name, value)
	}
	return nil
}
