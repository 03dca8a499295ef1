//go:build linux

package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
	"github.com/stelelog/stele/test/harness/s3server"
)

// productionPorts are the client ports of Stele's nodes. `stele init` derives four more ports from each, so they cannot be
// reserved like those of the other rows.
var productionPorts = [3]int{19092, 19102, 19112}

// productionFile declares the application that all clients log in as. createReplicated names the topics.
const productionFile = `applications:
  bench:
    writes: [replicated*]
    reads: [replicated*]
`

// production is the directory that `stele init` has written, and the bucket of its backup. Kafka uses the same
// certificates, users and passwords.
type production struct {
	dir   string
	store *s3server.Server
}

func (p *production) path(names ...string) string {
	return filepath.Join(p.dir, filepath.Join(names...))
}

// javaSettings and librdkafkaSettings return the application's client files.
func (p *production) javaSettings() string { return p.path("clients", "bench", "java.properties") }

func (p *production) librdkafkaSettings() string {
	return p.path("clients", "bench", "librdkafka.properties")
}

var passwordInJAAS = regexp.MustCompile(`password="([^"]+)"`)

// password returns the password of the administrator or of the application.
func (p *production) password(user string) (string, error) {
	file := p.javaSettings()
	if user == "admin" {
		file = p.path("admin.properties")
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	match := passwordInJAAS.FindSubmatch(text)
	if match == nil {
		return "", fmt.Errorf("%s has no password", file)
	}
	return string(match[1]), nil
}

// login returns the options with which franz-go logs in as a user.
func (p *production) login(user string) ([]kgo.Opt, error) {
	password, errPassword := p.password(user)
	authority, errAuthority := os.ReadFile(p.path("ca.pem"))
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	return []kgo.Opt{
		kgo.DialTLSConfig(&tls.Config{RootCAs: trusted}),
		kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha512Mechanism()),
	}, errors.Join(errPassword, errAuthority)
}

// startProduction starts the cluster of `stele init`, and a Kafka with the same security, as b.clusters.
func (b *bench) startProduction() (stop func(), err error) {
	dir, err := os.MkdirTemp(b.scratch, "production-")
	if err != nil {
		return nil, err
	}
	store, err := s3server.Start(b.ctx, dir, "127.0.0.1")
	if err != nil {
		return nil, err
	}
	b.production = &production{dir: filepath.Join(dir, "production"), store: store}
	stop = func() {
		b.stopTrios()
		store.Stop()
		os.RemoveAll(dir)
	}
	err = b.startProductionStele()
	if err == nil && b.kafka {
		err = b.startProductionKafka()
	}
	if err != nil {
		stop()
		return nil, err
	}
	return stop, nil
}

func (b *bench) runStele(args ...string) error {
	if out, err := exec.CommandContext(b.ctx, b.stele, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("stele %s: %w\n%s", args[0], err, out)
	}
	return nil
}

func (b *bench) startProductionStele() error {
	p := b.production
	var nodes []string
	for _, port := range productionPorts {
		nodes = append(nodes, fmt.Sprint("127.0.0.1:", port))
	}
	// With the usual five minutes between two uploads, most rounds would see no backup at all.
	settings := harness.SetFlags(deleteSoon, noGracePeriod, "remote.log.backup.interval.ms=1000",
		"remote.log.storage.s3.endpoint="+p.store.Direct)
	err := b.runStele(append([]string{
		"init", "--nodes", strings.Join(nodes, ","), "--dir", p.dir, "--backup-url", "s3://" + s3server.Bucket + "/production",
	}, settings...)...)
	if err != nil {
		return err
	}
	c := &trio{kind: "stele"}
	for i, port := range productionPorts {
		own := process{dir: p.path(fmt.Sprint("node-", i+1)), port: port, cport: port + 1, cpu: -1}
		c.members[i] = &steleMember{stele{b: b, process: own, configFile: filepath.Join(own.dir, "server.properties")}}
	}
	if err := b.startSecured(c); err != nil {
		return err
	}
	if err := os.WriteFile(p.path("cluster.yaml"), []byte(productionFile), 0o644); err != nil {
		return err
	}
	return b.runStele("apply", p.path("cluster.yaml"), "--command-config", p.path("admin.properties"))
}

// startSecured starts the members of c, and adds c to b.clusters. Its client is the administrator.
func (b *bench) startSecured(c *trio) error {
	login, err := b.production.login("admin")
	if err != nil {
		return err
	}
	if err := c.start(b.ctx, login...); err != nil {
		return err
	}
	b.clusters = append(b.clusters, c)
	return nil
}

func (b *bench) startProductionKafka() error {
	c := &trio{kind: "kafka"}
	var controllers []string
	for i := range c.members {
		node, err := reference.Reserve(b.production.path(fmt.Sprint("kafka-", i+1)))
		if err != nil {
			return err
		}
		node.Env = append(os.Environ(), "STELE_REFERENCE_SERVER_JVM="+kafkaJVM)
		c.members[i] = node
		controllers = append(controllers, node.ControllerAddr())
	}
	err := c.each(func(i int, m member) error {
		return b.formatProductionKafka(m.(*reference.Node), i+1, harness.Voters(controllers...))
	})
	if err != nil {
		return err
	}
	if err := b.startSecured(c); err != nil {
		return err
	}
	permissions := kadm.NewACLs().Allow("User:bench").AllowHosts("*").Topics("replicated").
		ResourcePatternType(kadm.ACLPatternPrefixed).Operations(kadm.OpRead, kadm.OpWrite, kadm.OpDescribe)
	created, err := kadm.NewClient(c.client).CreateACLs(b.ctx, permissions)
	for _, result := range created {
		err = errors.Join(err, result.Err)
	}
	return err
}

// formatProductionKafka gives a node the security of Stele's node with the same ID. Kafka syncs nothing, as by default.
func (b *bench) formatProductionKafka(node *reference.Node, id int, voters string) error {
	for _, user := range []string{"admin", "bench"} {
		password, err := b.production.password(user)
		if err != nil {
			return err
		}
		node.FormatArgs = append(node.FormatArgs, "--add-scram", fmt.Sprintf("SCRAM-SHA-512=[name=%s,password=%s]", user, password))
	}
	brokersPort, err := harness.ReservePort()
	if err != nil {
		return err
	}
	keys := b.production.path(fmt.Sprint("node-", id))
	advertised := fmt.Sprintf("SASL_SSL://%s,BROKERS://127.0.0.1:%d", node.Addr(), brokersPort)
	settings := []string{
		fmt.Sprint("node.id=", id), voters, "min.insync.replicas=2",
		"advertised.listeners=" + advertised, "listeners=" + advertised + ",CONTROLLER://" + node.ControllerAddr(),
		"listener.security.protocol.map=SASL_SSL:SASL_SSL,BROKERS:SSL,CONTROLLER:SSL", "inter.broker.listener.name=BROKERS",
		"sasl.enabled.mechanisms=SCRAM-SHA-512",
		"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users=User:admin;User:CN=stele-node",
		"ssl.keystore.type=PEM", "ssl.truststore.type=PEM", "ssl.client.auth=required",
		"ssl.keystore.location=" + keys + "/login.pem", "ssl.truststore.location=" + keys + "/login-ca.pem",
		"listener.name.sasl_ssl.ssl.keystore.location=" + keys + "/node.pem",
		// Java prefers AES-256, which would cost Kafka more than the AES-128 that Stele uses.
		"ssl.cipher.suites=TLS_AES_128_GCM_SHA256",
	}
	return node.Format(b.ctx, "c3RlbGUtYW5kLWthZmthQQ", slices.Concat(trioSettings, settings)...)
}
