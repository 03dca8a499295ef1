package apply

import (
	"bytes"
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/registry"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/cli/provision"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The files that stele apply writes for each user.
const (
	javaClientFile       = "java.properties"
	librdkafkaClientFile = "librdkafka.properties"
	registryClientFile   = "schema-registry.properties" // only if the registry is on; librdkafka would reject its settings
	clientCAFile         = "ca.pem"
	connectWorkerFile    = "connect-distributed.properties" // only for Kafka Connect
)

func (c *applyCommand) clientDir(user string) string {
	return filepath.Join(c.clientsDir, url.PathEscape(user))
}

// checkClientsDir finds a directory that cannot be written, such as a read-only mount, before the cluster is changed.
func (c *applyCommand) checkClientsDir() error {
	if c.clientsDir == "" || len(c.file.Users) == 0 {
		return nil
	}
	mkdirErr := os.MkdirAll(c.clientsDir, 0o700)
	probe, err := os.MkdirTemp(c.clientsDir, ".new-*")
	if err := cmp.Or(mkdirErr, err); err != nil {
		return fmt.Errorf("cannot write client files: %w; name another directory with --clients, or none with --clients ''", err)
	}
	return os.Remove(probe)
}

// findRegistry sets registryURLs, if client files will be written.
func (c *applyCommand) findRegistry(ctx context.Context, client *kgo.Client) (err error) {
	if c.clientsDir != "" && len(c.file.Users) > 0 {
		c.registryURLs, err = registry.URLs(ctx, client)
	}
	return admin.WrapError("find the schema registry", err)
}

// writeClientFiles writes the files of the users who can log in, and returns their directories.
func (c *applyCommand) writeClientFiles(users logins) (directories []string, err error) {
	if c.clientsDir == "" || len(users.working) == 0 {
		return nil, nil
	}
	listener, err := c.listenerOfClients(users.clusterID)
	if err := errors.Join(err, c.checkClientsDir()); err != nil {
		return nil, err
	}
	for _, user := range c.file.Users {
		password, canLogIn := users.working[user.Name]
		if !canLogIn {
			continue
		}
		dir, err := filepath.Abs(c.clientDir(user.Name))
		if err != nil {
			return nil, err
		}
		files := listener.clientFiles(user, password, dir)
		files[clusterIDFile] = users.clusterID + "\n"
		// In this order, no client file is ever without its clusterIDFile.
		for _, name := range slices.Sorted(maps.Keys(files)) {
			if err := properties.WritePrivate(filepath.Join(dir, name), files[name]); err != nil {
				return nil, fmt.Errorf("write the client files of %s: %w", user.Name, err)
			}
		}
		directories = append(directories, c.clientDir(user.Name))
	}
	return directories, nil
}

// clientListener is the listener to which client files lead.
type clientListener struct {
	command.Listener
	registryURLs []string
}

// listenerOfClients returns the listener that the command itself uses. If the cluster has a name that it shares with a standby,
// that name replaces the command's address.
func (c *applyCommand) listenerOfClients(clusterID string) (clientListener, error) {
	listener, err := c.OwnListener()
	listener.Authorities = c.currentAuthorities(listener.Authorities)
	urls := c.registryURLs
	if c.site.Includes(clusterID) && c.site.SharedName != "" {
		listener.Bootstrap = c.site.SharedName
		urls = withHostOf(c.site.SharedName, urls)
	}
	return clientListener{listener, urls}, err
}

// withHostOf returns the distinct URLs that result from giving each the host of an address.
func withHostOf(address string, urls []string) (changed []string) {
	host, _, _ := net.SplitHostPort(address) // checked by stele init
	for _, text := range urls {
		u, _ := url.Parse(text) // from registry.URLs
		u.Host = net.JoinHostPort(host, u.Port())
		if !slices.Contains(changed, u.String()) {
			changed = append(changed, u.String())
		}
	}
	return changed
}

// checkSharedName returns a warning unless the address in the client files leads to the cluster.
func (c *applyCommand) checkSharedName(ctx context.Context, cluster *desired.Cluster) (warnings []string) {
	if !c.site.Includes(cluster.ID) || c.site.SharedName == "" || c.clientsDir == "" || cluster.StandbyLink != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	reached, err := c.Settings.TryServer(ctx, c.site.SharedName)
	if err == nil && admin.StringOrEmpty(reached.ClusterID) == cluster.ID {
		return nil
	}
	return []string{fmt.Sprintf("The client files have the address %s, which does not lead to this cluster from here (%v). Before you "+
		"hand them out, point that name at the primary's nodes, and run install.sh for each node.", c.site.SharedName,
		cmp.Or(err, errors.New("another cluster responds")))}
}

// currentAuthorities returns the CAs that clients must trust, given those that the command trusts. If `stele init` has written
// one of those beside the YAML file, that file decides. Otherwise a profile from before `stele init rotate --new-ca` would take
// the new CA out of the client files again.
func (c *applyCommand) currentAuthorities(own string) string {
	ofCluster, _ := os.ReadFile(filepath.Join(filepath.Dir(c.path), provision.CAFile)) // most directories have none
	// Any other file of that name may have a key too, which must not reach the clients.
	isOfInit := !bytes.Contains(ofCluster, []byte("PRIVATE KEY"))
	for block, rest := pem.Decode([]byte(own)); isOfInit && block != nil; block, rest = pem.Decode(rest) {
		if bytes.Contains(ofCluster, pem.EncodeToMemory(block)) {
			// While the CA is being replaced, one site can have the new CA and the other site the old CA.
			return provision.JoinAuthorities(string(ofCluster), c.site.OtherAuthorities())
		}
	}
	return own
}

// clientFiles returns the text of each file in a user's directory, by name. dir is an absolute path.
func (l clientListener) clientFiles(user desired.User, password, dir string) map[string]string {
	// The YAML file belongs in version control, and the passwords beside it do not.
	files := map[string]string{".gitignore": "*\n"}
	java := map[string]string{"bootstrap.servers": l.Bootstrap, "security.protocol": l.Protocol}
	librdkafka := maps.Clone(java)
	if l.Mechanism != "" {
		files["password"] = password + "\n"
		java["sasl.mechanism"] = l.Mechanism
		java["sasl.jaas.config"] = properties.JAASConfig(l.Mechanism, user.Name, password)
		librdkafka["sasl.mechanism"] = l.Mechanism
		librdkafka["sasl.username"] = user.Name
		librdkafka["sasl.password"] = password
	}
	if l.Authorities != "" {
		files[clientCAFile] = l.Authorities
		java["ssl.truststore.type"] = "PEM"
		java["ssl.truststore.certificates"] = l.Authorities
		librdkafka["ssl.ca.location"] = filepath.Join(dir, clientCAFile)
	}
	files[javaClientFile] = header + properties.Format(java)
	files[librdkafkaClientFile] = header
	for _, name := range slices.Sorted(maps.Keys(librdkafka)) {
		files[librdkafkaClientFile] += name + "=" + librdkafka[name] + "\n" // this format has no escapes
	}
	files[librdkafkaClientFile] += quickReconnectSetting
	if len(l.registryURLs) > 0 {
		forJava, forOthers := l.registrySettings(user.Name, password, dir)
		files[javaClientFile] += "\n# The schema registry, for Confluent's serializers.\n" + forJava
		files[registryClientFile] = header + forOthers
	}
	application := user.Application
	if len(application.Writes)+len(application.Owns) > 0 {
		files[javaClientFile] += command.SafeProducerSettings
		files[librdkafkaClientFile] += command.SafeProducerSettings + javaPartitionerSetting
	}
	if len(application.Reads)+len(application.Owns) > 0 {
		files[javaClientFile] += consumerSettings(application)
		files[librdkafkaClientFile] += consumerSettings(application)
	}
	switch application.Kind {
	case extension.KindStreams:
		files[javaClientFile] += "\n# Kafka Streams names its group, its topics and its transactions after this.\n" +
			"application.id=" + application.Name + "\n"
	case extension.KindConnect:
		files[connectWorkerFile] = connectWorkerSettings(application.Name, java)
	}
	return files
}

// registrySettings returns the lines for Confluent's Java serializers, and those for its clients in other languages.
func (l clientListener) registrySettings(user, password, dir string) (forJava, forOthers string) {
	urls := strings.Join(l.registryURLs, ",")
	java := map[string]string{command.RegistryURL: urls}
	forOthers = "url=" + urls + "\n"
	if l.Mechanism != "" {
		java[command.RegistryCredentials] = command.InheritedCredentials
		forOthers += "basic.auth.user.info=" + user + ":" + password + "\n"
	}
	if l.Authorities != "" && strings.HasPrefix(urls, "https:") {
		java[command.RegistryPrefix+"ssl.truststore.type"] = "PEM"
		java[command.RegistryPrefix+"ssl.truststore.certificates"] = l.Authorities
		forOthers += "ssl.ca.location=" + filepath.Join(dir, clientCAFile) + "\n"
	}
	return properties.Format(java), forOthers
}

const header = "# Written by stele apply, which replaces this file on each run. Keep it secret.\n"

// consumerSettings returns the part of a client file that is for the consumers of an application.
func consumerSettings(a extension.Application) string {
	settings := command.SafeConsumerSettings
	if a.Kind == extension.KindShare {
		// A share consumer rejects those settings. `stele apply` has set their counterparts on the group.
		settings = "\n"
	}
	hasOneGroup := len(a.Groups) == 1 && plainGroupName.MatchString(a.Groups[0])
	switch {
	case extension.Selects(a.Groups, a.Name):
		return settings + "group.id=" + a.Name + "\n"
	case hasOneGroup:
		return settings + "group.id=" + a.Groups[0] + "\n"
	}
	return settings
}

// plainGroupName matches a name that is no prefix, and that needs no escapes in either format of the client files.
var plainGroupName = regexp.MustCompile(`^[\w.-]+$`)

// connectWorkerSettings returns the file with which a worker of Kafka Connect starts. connection has the settings of a
// Java client.
func connectWorkerSettings(name string, connection map[string]string) string {
	const converter = "org.apache.kafka.connect.json.JsonConverter"
	const brokerDefault = "-1" // Connect's default of 3 replicas fails on a smaller cluster
	worker := properties.Format(map[string]string{
		"group.id": name, "key.converter": converter, "value.converter": converter,
		"config.storage.topic": name + desired.ConnectConfigs, "config.storage.replication.factor": brokerDefault,
		"offset.storage.topic": name + desired.ConnectOffsets, "offset.storage.replication.factor": brokerDefault,
		"status.storage.topic": name + desired.ConnectStatus, "status.storage.replication.factor": brokerDefault,
	})
	// The clients of the connectors inherit nothing but the address from the worker. Connect turns idempotence off by default.
	ofConnectors := map[string]string{"producer.enable.idempotence": "true", "consumer.isolation.level": "read_committed"}
	for setting, value := range connection {
		for _, prefix := range []string{"admin.", "consumer.", "producer."} {
			ofConnectors[prefix+setting] = value
		}
	}
	return header + "# Copy it, and add plugin.path. The worker's REST API on port 8083 needs no login, so restrict that port.\n" +
		worker + "\n" + properties.Format(connection) + "\n" + properties.Format(ofConnectors)
}

const quickReconnectSetting = `
# The client uses a broker within a second of its return, as the Java client does. The default is up to 10 seconds.
reconnect.backoff.max.ms=1000
`

const javaPartitionerSetting = `# A key goes to the same partition as with the Java client.
partitioner=murmur2_random
`
