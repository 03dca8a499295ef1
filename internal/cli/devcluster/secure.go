package devcluster

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/cli/properties"
)

// The users of a secure development cluster. The nodes and the administrator are super users.
const (
	nodeUser       = "node"
	adminUser      = "admin"
	appUser        = "app"
	appPrefix      = "demo" // of the topics, groups and transactional ids that appUser may use
	scramMechanism = "SCRAM-SHA-512"
)

// secrets are generated once per data directory.
type secrets struct {
	Passwords map[string]string `json:"passwords"` // by user
	TokenKey  string            `json:"tokenKey"`
}

// prepareSecrets generates the certificates and passwords unless they exist, and writes the client files.
func (c *cluster) prepareSecrets() error {
	text, err := os.ReadFile(c.file("secrets.json"))
	if errors.Is(err, fs.ErrNotExist) {
		text, _ = json.Marshal(secrets{ // strings always encode
			Passwords: map[string]string{nodeUser: rand.Text(), adminUser: rand.Text(), appUser: rand.Text()},
			TokenKey:  rand.Text(),
		})
		if err = c.writeCertificates(); err == nil {
			err = properties.WritePrivate(c.file("secrets.json"), string(text)+"\n")
		}
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &c.secrets); err != nil {
		return fmt.Errorf("%s: %w", c.file("secrets.json"), err)
	}
	for _, user := range []string{adminUser, appUser} {
		password := c.secrets.Passwords[user]
		java := properties.Format(map[string]string{
			"bootstrap.servers": c.bootstrap(), "security.protocol": "SASL_SSL", "sasl.mechanism": scramMechanism,
			"sasl.jaas.config":    properties.JAASConfig(scramMechanism, user, password),
			"ssl.truststore.type": "PEM", "ssl.truststore.location": c.file("ca.pem"),
		})
		kcat := fmt.Sprintf("bootstrap.servers=%s\nsecurity.protocol=SASL_SSL\nsasl.mechanisms=%s\nsasl.username=%s\n"+
			"sasl.password=%s\nssl.ca.location=%s\n", c.bootstrap(), scramMechanism, user, password, c.file("ca.pem"))
		err = errors.Join(err, properties.WritePrivate(c.file(user+".properties"), java),
			properties.WritePrivate(c.file(user+".kcat"), kcat))
	}
	return err
}

// secureSettings returns the settings that every node of a secure cluster adds.
func (c *cluster) secureSettings() string {
	jaas := properties.JAASConfig(scramMechanism, nodeUser, c.secrets.Passwords[nodeUser])
	return properties.Format(map[string]string{
		"listener.security.protocol.map":       "SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL",
		"inter.broker.listener.name":           "SASL_SSL",
		"ssl.keystore.type":                    "PEM",
		"ssl.keystore.location":                c.file("node.pem"),
		"ssl.truststore.type":                  "PEM",
		"ssl.truststore.location":              c.file("ca.pem"),
		"sasl.enabled.mechanisms":              scramMechanism,
		"sasl.mechanism.inter.broker.protocol": scramMechanism,
		"sasl.mechanism.controller.protocol":   scramMechanism,
		"authorizer.class.name":                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users":                          "User:" + nodeUser + ";User:" + adminUser,
		"delegation.token.secret.key":          c.secrets.TokenKey,

		"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config":   jaas,
		"listener.name.controller.scram-sha-512.sasl.jaas.config": jaas,
	})
}

// formatSecure formats the node with the users' credentials, unless it is formatted already. The command runs in this
// process, so that no password appears on a command line.
func (n *node) formatSecure(ctx context.Context) error {
	args := []string{"storage", "format", "--config", n.settings(), "--ignore-formatted"}
	for _, s := range n.c.o.Set {
		args = append(args, "--set", s)
	}
	for _, user := range []string{nodeUser, adminUser, appUser} {
		args = append(args, "--add-scram",
			fmt.Sprintf("%s=[name=%s,password=%s]", scramMechanism, user, n.c.secrets.Passwords[user]))
	}
	var out strings.Builder
	if !n.c.cli.Execute(ctx, args, &out, &out) {
		return fmt.Errorf("cannot format node %d: %s", n.id, strings.TrimPrefix(out.String(), "stele: "))
	}
	return nil
}

// grantApp creates the ACLs of appUser. It leaves a cluster alone that has ACLs, which its owner may have edited.
func (c *cluster) grantApp(ctx context.Context) error {
	return c.cli.WithAdmin(ctx, c.clientFile(), func(ctx context.Context, adm *kadm.Client) error {
		existing, err := adm.DescribeACLs(ctx, kadm.NewACLs().AnyResource().ResourcePatternType(kadm.ACLPatternAny).
			Allow().AllowHosts().Deny().DenyHosts().Operations(kadm.OpAny))
		for _, found := range existing {
			if len(found.Described) > 0 {
				return nil
			}
		}
		if err != nil {
			return admin.WrapError("list ACLs", err)
		}
		created, err := adm.CreateACLs(ctx, kadm.NewACLs().Topics(appPrefix).Groups(appPrefix).
			TransactionalIDs(appPrefix).ResourcePatternType(kadm.ACLPatternPrefixed).
			Allow("User:"+appUser).Operations(kadm.OpAll))
		for _, acl := range created {
			err = errors.Join(err, acl.Err)
		}
		if err != nil {
			return admin.WrapError("create the ACLs of "+appUser, err)
		}
		return nil
	})
}

// clientFile returns the properties file with which this command connects to its own cluster.
func (c *cluster) clientFile() string {
	if c.o.Secure {
		return c.file(adminUser + ".properties")
	}
	return os.DevNull // and not the user's profile
}

func (c *cluster) printSecureHelp() {
	c.printf(`Every listener uses TLS, %[1]s and ACLs. User admin may do anything; user app may use
the topics, groups and transactional ids that start with %[2]q. Try:

  cd '%[3]s'
  stele topic create demo --command-config app.properties
  echo hello | stele produce demo --command-config app.properties
  kcat -F app.kcat -C -t demo -e
  kafka-console-consumer.sh --bootstrap-server %[4]s --command-config app.properties \
      --topic demo --group demo --from-beginning
  stele topic create other --command-config app.properties    # denied
  stele profile create dev --from admin.properties && stele user list --profile dev

`, scramMechanism, appPrefix, c.o.DataDir, c.nodes[0].addr())
}
