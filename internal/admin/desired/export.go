package desired

import (
	"bytes"
	"errors"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/security"
)

// Export returns a file that describes a cluster. The sections users and acls have only what no entry of an application
// or a person implies. The file has no passwords, no super users, no schemas, and no topics of Stele's own
// commands or of the schema registry.
func Export(cluster *Cluster) ([]byte, error) {
	root := mapping(0)
	topics := put(root, "topics", mapping(0))
	for _, name := range sortedKeys(cluster.Topics) {
		if kafka.IsToolTopic(name) || name == kafka.SchemasTopic {
			continue
		}
		topic := cluster.Topics[name]
		node := put(topics, name, mapping(0))
		put(node, "partitions", scalar(strconv.Itoa(topic.Partitions)))
		put(node, "replicas", scalar(strconv.Itoa(topic.Replicas)))
		if settings := exportSettings(topic.Settings); len(settings.Content) > 0 {
			put(node, "settings", settings)
		}
	}
	applications := put(root, "applications", mapping(0))
	isImplied := map[ACL]bool{}
	for _, application := range cluster.Applications {
		put(applications, application.Name, entryOf(application))
		for _, a := range aclsOf(application) {
			isImplied[a] = true
		}
	}
	people, roleOf := put(root, "people", mapping(0)), cluster.people()
	for _, name := range sortedKeys(roleOf) {
		put(put(people, name, mapping(yaml.FlowStyle)), "role", scalar(string(roleOf[name])))
		for _, a := range roleOf[name].acls(name) {
			isImplied[a] = true
		}
	}
	users := put(root, "users", mapping(0))
	for _, name := range cluster.Users {
		hasEntry := cluster.Applications.Named(name) != nil || roleOf[name] != ""
		if !slices.Contains(cluster.SuperUsers, principalOf(name)) && !hasEntry {
			put(users, name, mapping(0))
		}
	}
	acls := put(root, "acls", &yaml.Node{Kind: yaml.SequenceNode})
	for _, group := range groupACLs(slices.DeleteFunc(slices.Clone(cluster.ACLs), func(a ACL) bool { return isImplied[a] })) {
		acls.Content = append(acls.Content, exportACLs(group))
	}
	quotas := put(root, "quotas", &yaml.Node{Kind: yaml.SequenceNode})
	for _, name := range sortedKeys(cluster.Quotas) {
		quotas.Content = append(quotas.Content, exportQuota(cluster.Quotas[name]))
	}
	put(root, "settings", exportSettings(cluster.Settings))

	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	err := errors.Join(encoder.Encode(root), encoder.Close())
	return text.Bytes(), err
}

func exportSettings(settings Settings) *yaml.Node {
	node := mapping(0)
	for _, name := range sortedKeys(settings) {
		if !isThrottle(name) {
			put(node, name, scalar(config.ReadableValue(name, settings[name])))
		}
	}
	return node
}

func exportACLs(group []ACL) *yaml.Node {
	first := group[0]
	node := mapping(yaml.FlowStyle)
	put(node, "principal", scalar(first.Principal))
	resource := first.Pattern.String()
	if first.Type == security.Cluster && resource == security.TheCluster.Name {
		resource = "true"
	}
	put(node, resourceKeys[first.Type], scalar(resource))
	if looksLikePrefix := parsePattern(first.Pattern.String()) != first.Pattern; looksLikePrefix {
		put(node, "literal", scalar("true"))
	}
	operations := put(node, "operations", &yaml.Node{Kind: yaml.SequenceNode})
	for _, name := range operationNames(group) {
		operations.Content = append(operations.Content, scalar(name))
	}
	if first.Host != wildcard {
		put(node, "host", scalar(first.Host))
	}
	if first.Deny {
		put(node, "deny", scalar("true"))
	}
	return node
}

func exportQuota(quota Quota) *yaml.Node {
	node := mapping(yaml.FlowStyle)
	for _, key := range slices.Backward(sortedKeys(quotaEntityTypes)) {
		if name, isPart := quota.Entity[quotaEntityTypes[key]]; isPart {
			put(node, key, scalar(name))
		}
	}
	put(node, "limits", exportSettings(quota.Limits))
	return node
}

func mapping(style yaml.Style) *yaml.Node { return &yaml.Node{Kind: yaml.MappingNode, Style: style} }

// put adds a value to a mapping, and returns the value.
func put(mapping *yaml.Node, key string, value *yaml.Node) *yaml.Node {
	mapping.Content = append(mapping.Content, scalar(key), value)
	return value
}

func scalar(text string) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode, Value: text}
	// Without quotes, "" and "null" would be read as an omitted value.
	if node.ShortTag() == "!!null" {
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}
