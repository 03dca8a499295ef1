package provision

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha512"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/properties"
)

const (
	// NodeUser is the super user with which the nodes log in to each other.
	NodeUser = "node"
	// AdminUser is the super user for people.
	AdminUser = "admin"
	// Mechanism is the SASL mechanism of every listener.
	Mechanism = "SCRAM-SHA-512"

	// ClientListener is the name of the listener for applications and for replication.
	ClientListener     = "SASL_SSL"
	controllerListener = "CONTROLLER"
	publicListener     = "PUBLIC"

	// CAFile has the trusted certificates. It is beside a node's settings.
	CAFile = "ca.pem"
	// KeyStoreFile has a node's key and certificate. It is beside the node's settings.
	KeyStoreFile = "node.pem"

	scramIterations = 4096
)

// clusterSettings begins each node's file. withSettings fills in the empty values.
const clusterSettings = `# The settings of one node, with Apache Kafka's names. They contain a password. The node reads them when it starts.
cluster.id=
cluster.name=
node.id=
process.roles=
controller.quorum.voters=

# ${config.dir} is the directory of this file. install.sh replaces ${config.dir}/data with /var/lib/stele.
log.dirs=${config.dir}/data

# Where this node listens, and the addresses at which applications and other nodes reach it.
listeners=
advertised.listeners=

# The console, the metrics and the health checks, over HTTPS.
http.listen=
http.security.protocol=SSL

# How many nodes store each record, and how many must have synced it to disk before a write succeeds.
default.replication.factor=
min.insync.replicas=
log.flush.interval.messages=1
`

const backupSettings = `
# A continuous backup that includes the users. A restore loses at most five minutes.
remote.log.storage.system.enable=true
remote.log.storage.url=
remote.log.storage.snapshot.credentials.enable=true
remote.log.backup.interval.ms=300000
`

const securitySettings = `
# Every connection is encrypted. The node reloads both files when they change.
listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL,PUBLIC:SASL_SSL
inter.broker.listener.name=SASL_SSL
controller.listener.names=CONTROLLER
ssl.keystore.type=PEM
ssl.keystore.location=${config.dir}/node.pem
ssl.truststore.type=PEM
ssl.truststore.location=${config.dir}/ca.pem

# Every connection needs a password. The nodes log in to each other as the user "node".
sasl.enabled.mechanisms=SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
sasl.mechanism.controller.protocol=SCRAM-SHA-512
sasl.jaas.config=%s

# All other users may do only what an ACL allows.
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:node;User:admin

# The users of a cluster that starts with empty disks, with the hashes of their passwords.
initial.scram.credentials=\
  %s
`

// SecuritySettings returns the commented lines of a node's settings that turn on TLS, SCRAM and ACLs for the listeners
// ClientListener and CONTROLLER. passwords has the cluster's first users, among them NodeUser and AdminUser; each password
// consists of letters and digits. Only the password of NodeUser appears in the result.
func SecuritySettings(passwords map[string]string) (string, error) {
	var credentials []string
	for _, user := range slices.Sorted(maps.Keys(passwords)) {
		salt := []byte(rand.Text())
		salted, err := pbkdf2.Key(sha512.New, passwords[user], salt, scramIterations, sha512.Size)
		if err != nil {
			return "", fmt.Errorf("cannot hash the password of %s: %w", user, err)
		}
		credentials = append(credentials, fmt.Sprintf("%s=[name=%s,iterations=%d,salt=%s,saltedpassword=%s]", Mechanism, user,
			scramIterations, base64.StdEncoding.EncodeToString(salt), base64.StdEncoding.EncodeToString(salted)))
	}
	login := properties.JAASConfig(Mechanism, NodeUser, passwords[NodeUser])
	return fmt.Sprintf(securitySettings, login, strings.Join(credentials, ";\\\n  ")), nil
}

// ClientSettings returns the properties with which a Java client or the command line logs in. The caller adds the CA, as
// ssl.truststore.location or ssl.truststore.certificates.
func ClientSettings(bootstrapServers, user, password string) map[string]string {
	return map[string]string{
		"bootstrap.servers": bootstrapServers, "security.protocol": "SASL_SSL", "ssl.truststore.type": "PEM",
		"sasl.mechanism": Mechanism, "sasl.jaas.config": properties.JAASConfig(Mechanism, user, password),
	}
}

// withSettings returns the text of a properties file with other values. It keeps the comments and the other settings, which
// the user may have edited, and appends the settings that the file lacks.
func withSettings(text string, settings map[string]string) string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	missing := maps.Clone(settings)
	// Backwards, because replacing a value of several lines changes the numbers of the later lines.
	for _, p := range slices.Backward(config.ParseProperties(text)) {
		value, isReplaced := settings[p.Key]
		if !isReplaced {
			continue
		}
		delete(missing, p.Key)
		first, end := p.Line-1, p.Line
		for end < len(lines) && strings.HasSuffix(lines[end-1], `\`) {
			end++
		}
		line := properties.Format(map[string]string{p.Key: value})
		lines = slices.Replace(lines, first, end, strings.TrimSuffix(line, "\n"))
	}
	text = strings.Join(lines, "\n") + "\n"
	if len(missing) > 0 {
		text += "\n" + properties.Format(missing)
	}
	return text
}
