package devcluster

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/cli/provision"
)

// A secure development cluster has one user besides the super users of package provision.
const (
	appUser   = "app"
	appPrefix = "demo" // of the topics, groups and transactional ids that appUser may use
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
			Passwords: map[string]string{
				provision.NodeUser: rand.Text(), provision.AdminUser: rand.Text(), appUser: rand.Text(),
			},
			TokenKey: rand.Text(),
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
	caFile := c.file(provision.CAFile)
	for _, user := range []string{provision.AdminUser, appUser} {
		password := c.secrets.Passwords[user]
		java := provision.ClientSettings(c.bootstrap(), user, password)
		java["ssl.truststore.location"] = caFile
		kcat := fmt.Sprintf("bootstrap.servers=%s\nsecurity.protocol=SASL_SSL\nsasl.mechanisms=%s\nsasl.username=%s\n"+
			"sasl.password=%s\nssl.ca.location=%s\n", c.bootstrap(), provision.Mechanism, user, password, caFile)
		err = errors.Join(err, properties.WritePrivate(c.file(user+".properties"), properties.Format(java)),
			properties.WritePrivate(c.file(user+".kcat"), kcat))
	}
	return err
}

// writeCertificates writes the CA's certificate, and one key store for all nodes. The CA's key is discarded, so trusting the
// CA trusts nothing else.
func (c *cluster) writeCertificates() error {
	now := time.Now()
	ca, err := provision.NewAuthority("stele dev CA", now)
	if err != nil {
		return err
	}
	key, err := provision.NewKey()
	if err != nil {
		return err
	}
	loopback := []string{"localhost", "127.0.0.1", "::1"}
	store, err := ca.KeyStore(key, "localhost", loopback, now, now.Add(provision.AuthorityValidity))
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(c.file(provision.CAFile), []byte(ca.Certificates()), 0o644),
		properties.WritePrivate(c.file(provision.KeyStoreFile), store))
}

// grantApp creates the ACLs of appUser. It leaves a cluster alone that has ACLs, which its owner may have edited.
func (c *cluster) grantApp(ctx context.Context) error {
	return c.cli.WithClient(ctx, c.clientFile(), func(ctx context.Context, client *kgo.Client) error {
		adm := kadm.NewClient(client)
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
		return c.file(provision.AdminUser + ".properties")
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

`, provision.Mechanism, appPrefix, c.o.DataDir, c.nodes[0].addr())
}
