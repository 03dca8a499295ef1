package provision

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/security/authn"
)

const (
	// NodeUser is the super user with which nodes log in to each other by password, as in release 0.1.0.
	NodeUser = "node"
	// AdminUser is the super user for people.
	AdminUser = "admin"
	// Mechanism is the SASL mechanism of every listener that takes passwords.
	Mechanism = "SCRAM-SHA-512"

	// ClientListener is the name of the listener for applications.
	ClientListener     = "SASL_SSL"
	controllerListener = "CONTROLLER"
	publicListener     = "PUBLIC"
	brokersListener    = "BROKERS"

	// CAFile has the trusted certificates. It is beside a node's settings.
	CAFile = "ca.pem"
	// KeyStoreFile has a node's key and certificate. It is beside the node's settings.
	KeyStoreFile = "node.pem"
	// loginFile has the key and the certificate with which a node logs in to the other nodes, and loginCAFile their CA.
	loginFile   = "login.pem"
	loginCAFile = "login-ca.pem"
	// loginName is the common name in every loginFile, and LoginUser the user that results from it.
	loginName = "stele-node"
	LoginUser = "CN=" + loginName

	scramIterations = 4096

	registrySetting = "schema.registry.listen"
)

// clusterSettings begins each node's file. withSettings fills in the empty values.
const clusterSettings = `# The settings of one node, with Apache Kafka's names. Keep them secret. The node reads them when it starts.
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

# The schema registry, also over HTTPS. An empty value turns it off.
schema.registry.listen=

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

` + passwordsComment + `
sasl.enabled.mechanisms=SCRAM-SHA-512

# All other users may do only what an ACL allows.
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin

# The users of a cluster that starts with empty disks, with the hashes of their passwords.
initial.scram.credentials=
`

const passwordsComment = "# Applications and people log in with a password."

const certificateLoginSettings = `
# The nodes log in to each other with a certificate from a CA of their own. It works on no listener for applications.
controller.certificate.listener.name=BROKERS
listener.name.brokers.ssl.client.auth=required
listener.name.brokers.ssl.keystore.type=PEM
listener.name.brokers.ssl.keystore.location=${config.dir}/login.pem
listener.name.brokers.ssl.truststore.type=PEM
listener.name.brokers.ssl.truststore.location=${config.dir}/login-ca.pem
`

// SecuritySettings returns the commented lines of a node's settings that turn on TLS, SCRAM and ACLs for the listeners
// ClientListener and CONTROLLER. passwords has the cluster's first users, among them AdminUser; each password consists of letters
// and digits. If NodeUser is among them, the nodes log in with its password, which is the only one that appears in the result.
func SecuritySettings(passwords map[string]string) string {
	text := securitySettings
	for _, user := range slices.Sorted(maps.Keys(passwords)) {
		text = withFirstUser(text, user, firstUserEntry(user, passwords[user]))
	}
	if password, byPassword := passwords[NodeUser]; byPassword {
		text = withSettings(text, map[string]string{
			"sasl.mechanism.inter.broker.protocol": Mechanism, "sasl.mechanism.controller.protocol": Mechanism,
			"sasl.jaas.config": properties.JAASConfig(Mechanism, NodeUser, password), "super.users": "User:node;User:admin",
		})
	}
	return text
}

// firstUserEntry returns an entry of initial.scram.credentials with the hash of a password. All nodes must get the same entry: a
// restore recognizes the password of an empty cluster by its salt, and would otherwise leave a revoked password in place.
func firstUserEntry(user, password string) string {
	salt := []byte(rand.Text())
	salted := authn.SaltPassword(int8(kadm.ScramSha512), password, salt, scramIterations)
	return fmt.Sprintf("%s=[name=%s,iterations=%d,salt=%s,saltedpassword=%s]", Mechanism, user, scramIterations,
		base64.StdEncoding.EncodeToString(salt), base64.StdEncoding.EncodeToString(salted))
}

// withFirstUser returns settings in which initial.scram.credentials has these entries for a user, in place of any others.
func withFirstUser(text, user string, entries ...string) string {
	const setting = "initial.scram.credentials"
	isOfUser := func(entry string) bool { return strings.Contains(entry, "[name="+user+",") }
	ofOthers := slices.DeleteFunc(config.SplitPrincipals(valuesOf(text)[setting]), isOfUser)
	return withSettings(text, map[string]string{setting: strings.Join(append(ofOthers, entries...), ";")})
}

// The next three functions lead from logins by password to logins by certificate. In a running cluster, every node must have the
// result of one function before the first node gets that of the next.

// acceptingCertificates returns settings with which a node also accepts certificates. The caller adds the listener's addresses.
func acceptingCertificates(text string) string {
	values := valuesOf(text)
	return withSettings(text, map[string]string{
		"listener.security.protocol.map": values["listener.security.protocol.map"] + "," + brokersListener + ":SSL",
		"super.users":                    strings.TrimSuffix(values["super.users"], ";") + ";User:" + LoginUser,
	}) + certificateLoginSettings
}

// presentingCertificates returns settings with which a node logs in with its certificate.
func presentingCertificates(text string) string {
	return withSettings(text, map[string]string{"inter.broker.listener.name": brokersListener})
}

// withoutNodePassword returns settings in which NodeUser has no password and no rights.
func withoutNodePassword(text string) string {
	superUsers := slices.DeleteFunc(config.SplitPrincipals(valuesOf(text)["super.users"]),
		func(principal string) bool { return principal == "User:"+NodeUser })
	text = withSettings(text, map[string]string{"super.users": strings.Join(superUsers, ";")})
	text = strings.Replace(text, `# Every connection needs a password. The nodes log in to each other as the user "node".`,
		passwordsComment, 1)
	text = withFirstUser(text, NodeUser)
	return editSettings(text, func(name string) (line string, isEdited bool) {
		return "", name == "sasl.jaas.config" || strings.HasPrefix(name, "sasl.mechanism.")
	})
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
	missing := maps.Clone(settings)
	text = editSettings(text, func(name string) (line string, isEdited bool) {
		value, isReplaced := settings[name]
		delete(missing, name)
		return properties.Format(map[string]string{name: value}), isReplaced
	})
	if len(missing) > 0 {
		text += "\n" + properties.Format(missing)
	}
	return text
}

// editSettings replaces the lines of some settings. edit returns the new line with its line break, or "" to remove the setting.
func editSettings(text string, edit func(name string) (line string, isEdited bool)) string {
	lines := slices.Collect(strings.Lines(strings.TrimRight(text, "\n") + "\n"))
	// Backwards, because replacing a value of several lines changes the numbers of the later lines.
	for _, p := range slices.Backward(config.ParseProperties(text)) {
		line, isEdited := edit(p.Key)
		if !isEdited {
			continue
		}
		first, end := p.Line-1, p.Line
		for end < len(lines) && strings.HasSuffix(lines[end-1], "\\\n") {
			end++
		}
		lines = slices.Replace(lines, first, end, line)
	}
	return strings.Join(lines, "")
}
