package cli

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
)

// The users of a secure development cluster. The nodes and the administrator are super users.
const (
	devNodeUser  = "node"
	devAdminUser = "admin"
	devAppUser   = "app"
	devAppPrefix = "demo" // of the topics, groups and transactional ids that devAppUser may use
	devMechanism = "SCRAM-SHA-512"
)

// devSecrets are generated once per data directory.
type devSecrets struct {
	Passwords map[string]string `json:"passwords"` // by user
	TokenKey  string            `json:"tokenKey"`
}

func (c *devCluster) file(name string) string { return filepath.Join(c.o.dataDir, name) }

// prepareSecrets generates the certificates and passwords unless they exist, and writes the client files.
func (c *devCluster) prepareSecrets() error {
	text, err := os.ReadFile(c.file("secrets.json"))
	if errors.Is(err, fs.ErrNotExist) {
		text, _ = json.Marshal(devSecrets{ // strings always encode
			Passwords: map[string]string{devNodeUser: rand.Text(), devAdminUser: rand.Text(), devAppUser: rand.Text()},
			TokenKey:  rand.Text(),
		})
		if err = c.writeCertificates(); err == nil {
			err = writePrivate(c.file("secrets.json"), string(text)+"\n")
		}
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &c.secrets); err != nil {
		return fmt.Errorf("%s: %w", c.file("secrets.json"), err)
	}
	for _, user := range []string{devAdminUser, devAppUser} {
		password := c.secrets.Passwords[user]
		java := formatProperties(map[string]string{
			"bootstrap.servers": c.bootstrap(), "security.protocol": "SASL_SSL", "sasl.mechanism": devMechanism,
			"sasl.jaas.config":    jaasConfig(devMechanism, user, password),
			"ssl.truststore.type": "PEM", "ssl.truststore.location": c.file("ca.pem"),
		})
		kcat := fmt.Sprintf("bootstrap.servers=%s\nsecurity.protocol=SASL_SSL\nsasl.mechanisms=%s\nsasl.username=%s\n"+
			"sasl.password=%s\nssl.ca.location=%s\n", c.bootstrap(), devMechanism, user, password, c.file("ca.pem"))
		err = errors.Join(err, writePrivate(c.file(user+".properties"), java), writePrivate(c.file(user+".kcat"), kcat))
	}
	return err
}

// writeCertificates writes ca.pem, and node.pem with a key and certificate for the loopback addresses. The CA's key is
// discarded, so trusting ca.pem trusts nothing else.
func (c *devCluster) writeCertificates() error {
	caKey, caErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err := errors.Join(caErr, err); err != nil {
		return err
	}
	from, until := time.Now().Add(-time.Hour), time.Now().AddDate(10, 0, 0)
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "stele dev CA"}, NotBefore: from, NotAfter: until,
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	caDER, err := x509.CreateCertificate(rand.Reader, ca, ca, caKey.Public(), caKey)
	if err == nil {
		ca, err = x509.ParseCertificate(caDER) // now with the key identifier that strict verifiers require
	}
	if err != nil {
		return err
	}
	leafDER, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: "localhost"}, NotBefore: from, NotAfter: until,
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, ca, key.Public(), caKey)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	if err := errors.Join(err, keyErr); err != nil {
		return err
	}
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return errors.Join(os.WriteFile(c.file("ca.pem"), []byte(encode("CERTIFICATE", caDER)), 0o644),
		writePrivate(c.file("node.pem"), encode("PRIVATE KEY", keyDER)+encode("CERTIFICATE", leafDER)))
}

// secureSettings returns the settings that every node of a secure cluster adds.
func (c *devCluster) secureSettings() string {
	jaas := jaasConfig(devMechanism, devNodeUser, c.secrets.Passwords[devNodeUser])
	return formatProperties(map[string]string{
		"listener.security.protocol.map":       "SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL",
		"inter.broker.listener.name":           "SASL_SSL",
		"ssl.keystore.type":                    "PEM",
		"ssl.keystore.location":                c.file("node.pem"),
		"ssl.truststore.type":                  "PEM",
		"ssl.truststore.location":              c.file("ca.pem"),
		"sasl.enabled.mechanisms":              devMechanism,
		"sasl.mechanism.inter.broker.protocol": devMechanism,
		"sasl.mechanism.controller.protocol":   devMechanism,
		"authorizer.class.name":                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users":                          "User:" + devNodeUser + ";User:" + devAdminUser,
		"delegation.token.secret.key":          c.secrets.TokenKey,

		"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config":   jaas,
		"listener.name.controller.scram-sha-512.sasl.jaas.config": jaas,
	})
}

// formatSecure formats the node with the users' credentials, unless it is formatted already. The command runs in this
// process, so that no password appears on a command line.
func (n *devNode) formatSecure(ctx context.Context) error {
	args := []string{"storage", "format", "--config", n.settings(), "--ignore-formatted"}
	for _, s := range n.c.o.set {
		args = append(args, "--set", s)
	}
	for _, user := range []string{devNodeUser, devAdminUser, devAppUser} {
		args = append(args, "--add-scram",
			fmt.Sprintf("%s=[name=%s,password=%s]", devMechanism, user, n.c.secrets.Passwords[user]))
	}
	var out strings.Builder
	if execute(ctx, args, strings.NewReader(""), &out, &out) != exitDone {
		return fmt.Errorf("cannot format node %d: %s", n.id, strings.TrimPrefix(out.String(), "stele: "))
	}
	return nil
}

// noFlags tells a client that no flag overrides its properties file.
type noFlags struct{}

func (noFlags) Changed(string) bool { return false }

// grantApp creates the ACLs of devAppUser. It leaves a cluster alone that has ACLs, which its owner may have edited.
func (c *devCluster) grantApp(ctx context.Context) error {
	as := &env{out: c.e.out, err: c.e.err, commandConfig: c.clientFile(), abort: func(error) {}}
	return as.withAdmin(ctx, noFlags{}, func(ctx context.Context, adm *kadm.Client) error {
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
		created, err := adm.CreateACLs(ctx, kadm.NewACLs().Topics(devAppPrefix).Groups(devAppPrefix).
			TransactionalIDs(devAppPrefix).ResourcePatternType(kadm.ACLPatternPrefixed).
			Allow("User:"+devAppUser).Operations(kadm.OpAll))
		for _, acl := range created {
			err = errors.Join(err, acl.Err)
		}
		if err != nil {
			return admin.WrapError("create the ACLs of "+devAppUser, err)
		}
		return nil
	})
}

// clientFile returns the properties file with which this command connects to its own cluster.
func (c *devCluster) clientFile() string {
	if c.o.secure {
		return c.file(devAdminUser + ".properties")
	}
	return os.DevNull // and not the user's profile
}

func (c *devCluster) printSecureHelp() {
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

`, devMechanism, devAppPrefix, c.o.dataDir, c.nodes[0].addr())
}
