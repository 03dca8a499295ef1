package authn

import (
	"bytes"
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	krbclient "github.com/jcmturner/gokrb5/v8/client"
	krbconfig "github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/credentials"
	"github.com/twmb/franz-go/pkg/sasl"
	saslkerberos "github.com/twmb/franz-go/pkg/sasl/kerberos"
	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"
	saslscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/base/config"
)

// Client holds the credentials for connections to a listener. It is safe for concurrent use.
type Client struct {
	Protocol config.SecurityProtocol
	// SASL is nil unless Protocol uses SASL. Close releases it, so it does not implement sasl.ClosingMechanism.
	SASL sasl.Mechanism
	// SCRAMUser is the name with which the client logs in, or "" if the mechanism is not SCRAM.
	SCRAMUser string
	// Warnings describe parts of the settings that have no effect.
	Warnings []string

	tls           *tlsMaterial
	kerberos      *krbclient.Client // guarded by usingKerberos
	usingKerberos chan struct{}     // a lock, held during requests to the KDC
}

// NewClient loads the credentials that a Kafka client's properties describe: security.protocol, sasl.mechanism, ssl.*
// and sasl.*, in the spelling of the Java client or of librdkafka. It ignores other properties, and contacts no server.
func NewClient(properties map[string]string, env Env) (*Client, error) {
	l := newLoader(env)
	protocol, ok := config.ParseSecurityProtocol(cmp.Or(properties["security.protocol"], "PLAINTEXT"))
	if !ok {
		return nil, errors.New("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
	}
	// A client shares its environment with unrelated Java programs, so options that merely have no effect get no warning.
	if _, err := l.jvm.Check(); err != nil && protocol != config.Plaintext {
		return nil, err
	}
	given := l.jvm.Settings()
	maps.Copy(given, properties)
	if err := l.translateLibrdkafka(given); err != nil {
		return nil, err
	}
	mechanism := strings.ToUpper(strings.TrimSpace(cmp.Or(given["sasl.mechanism"], config.MechanismGSSAPI)))
	// Every properties file for MSK names this class, which ClientValues would reject as a Java plug-in.
	const handlerSetting = "sasl.client.callback.handler.class"
	if mechanism == mechanismAWS && strings.TrimSpace(given[handlerSetting]) == awsCallbackHandler {
		delete(given, handlerSetting)
	}
	v, err := config.ClientValues(given)
	if err != nil {
		return nil, err
	}
	c := &Client{Protocol: protocol}
	if protocol.TLS() {
		c.tls, err = l.tls(v)
		if err != nil {
			return nil, err
		}
	}
	if protocol.SASL() {
		if err := l.clientLogin(c, mechanism, v, given); err != nil {
			return nil, err
		}
	}
	c.Warnings = l.warnings
	return c, nil
}

// clientLogin sets c.SASL from a client's properties.
func (l *loader) clientLogin(c *Client, mechanism string, v config.BrokerValues, given map[string]string) (err error) {
	if mechanism == mechanismAWS {
		c.SASL, err = l.awsLogin(v.String(config.SASLJAASConfig))
		if err != nil {
			return fmt.Errorf("sasl.mechanism %s: %w", mechanism, err)
		}
		return nil
	}
	m, err := l.module(jaasSource{
		inline: v.String(config.SASLJAASConfig), file: v.String(config.JavaSecurityAuthLoginConfig),
		sections: []string{"KafkaClient"},
	}, mechanism)
	if err != nil {
		return err
	}
	if m.options == nil {
		m.options = librdkafkaLogin(given)
	}
	if err := l.login(c, mechanism, v, m); err != nil {
		return fmt.Errorf("sasl.mechanism %s: %w", mechanism, err)
	}
	return nil
}

// librdkafkaNames maps librdkafka's properties to those of the Java client. The values of locations are file names.
var librdkafkaNames = map[string]string{
	"sasl.mechanisms":                "sasl.mechanism",
	"sasl.oauthbearer.client.id":     "sasl.oauthbearer.client.credentials.client.id",
	"sasl.oauthbearer.client.secret": "sasl.oauthbearer.client.credentials.client.secret",
	"ssl.ca.location":                "ssl.truststore.certificates",
	"ssl.ca.pem":                     "ssl.truststore.certificates",
	"ssl.certificate.location":       "ssl.keystore.certificate.chain",
	"ssl.certificate.pem":            "ssl.keystore.certificate.chain",
	"ssl.key.location":               "ssl.keystore.key",
	"ssl.key.pem":                    "ssl.keystore.key",
}

// librdkafkaOptions maps librdkafka's properties to JAAS options.
var librdkafkaOptions = map[string]string{
	"sasl.username": "username", "sasl.password": "password",
	"sasl.kerberos.keytab": "keyTab", "sasl.kerberos.principal": "principal",
}

// IsClientProperty reports whether NewClient reads a property.
func IsClientProperty(name string) bool {
	d, known := config.BrokerDef(name)
	return (known && d.IsListenerSecurity()) || librdkafkaNames[name] != "" || librdkafkaOptions[name] != "" ||
		name == "security.protocol" || name == "sasl.mechanism" || (known && strings.HasPrefix(name, "java.security."))
}

func (l *loader) translateLibrdkafka(properties map[string]string) error {
	for name, java := range librdkafkaNames {
		value, given := properties[name]
		value = strings.TrimSpace(value)
		if given && strings.HasSuffix(name, ".location") {
			data, err := l.read(value)
			if err != nil && name == "ssl.ca.location" {
				if entries, dirErr := l.env.ReadDir(value); dirErr == nil {
					data, err = l.hashedCertificates(value, entries)
				}
			}
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			value = string(data)
		}
		if given {
			properties[java] = value
		}
	}
	if strings.TrimSpace(properties["ssl.endpoint.identification.algorithm"]) == "none" {
		properties["ssl.endpoint.identification.algorithm"] = ""
	}
	return nil
}

// hashedName matches the files that OpenSSL reads in a CA directory. Other files in it are not trusted.
var hashedName = regexp.MustCompile(`^[0-9a-f]{8}\.[0-9]+$`)

// hashedCertificates returns the concatenated certificates of a CA directory.
func (l *loader) hashedCertificates(dir string, entries []os.DirEntry) (all []byte, err error) {
	for _, entry := range entries {
		if !hashedName.MatchString(entry.Name()) {
			continue
		}
		data, err := l.read(filepath.Join(dir, entry.Name()))
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a link may outlive its certificate
			return nil, err
		}
		all = append(all, data...)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("the directory %s has no certificates with hashed names; run `openssl rehash` on it", dir)
	}
	return all, nil
}

// librdkafkaLogin returns the JAAS options that correspond to librdkafka's properties and defaults. Values are trimmed,
// passwords included, as kcat does with its file and the Java client with its own properties.
func librdkafkaLogin(properties map[string]string) map[string]string {
	options := map[string]string{"useTicketCache": "true", "serviceName": "kafka"}
	for name, option := range librdkafkaOptions {
		options[option] = strings.TrimSpace(properties[name])
	}
	return options
}

// login sets c.SASL.
func (l *loader) login(c *Client, mechanism string, v config.BrokerValues, m loginModule) (err error) {
	user, password := m.options["username"], m.options["password"]
	scram := saslscram.Auth{User: user, Pass: password, IsToken: m.enabled("tokenauth")}
	switch mechanism {
	case config.MechanismGSSAPI:
		return l.kerberosLogin(c, v, m)
	case config.MechanismOAuthBearer:
		c.SASL, err = l.oauthLogin(v, m)
		return err
	case config.MechanismPlain:
		c.SASL = saslplain.Auth{User: user, Pass: password}.AsMechanism()
	case config.MechanismScram256:
		c.SASL = scram.AsSha256Mechanism()
		c.SCRAMUser = user
	case config.MechanismScram512:
		c.SASL = scram.AsSha512Mechanism()
		c.SCRAMUser = user
	default:
		return errors.New("the supported mechanisms are PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER and GSSAPI, " +
			"and for clients AWS_MSK_IAM")
	}
	if user == "" || password == "" {
		return errNoPassword
	}
	return nil
}

// withoutFAST disables FAST negotiation, which Active Directory does not support.
var withoutFAST = krbclient.DisablePAFXFAST(true)

func (l *loader) kerberosLogin(c *Client, v config.BrokerValues, m loginModule) error {
	service := cmp.Or(v.String(config.SASLKerberosServiceName), m.options["serviceName"])
	if service == "" {
		return errors.New("set sasl.kerberos.service.name, usually to kafka")
	}
	settings, err := l.krb5Config(v)
	if err != nil {
		return err
	}
	var cache *ticketCache
	if m.options["keyTab"] != "" || !m.enabled("useTicketCache") {
		kt, name, realm, err := l.keytab(m, settings.LibDefaults.DefaultRealm)
		if err != nil {
			return err
		}
		c.kerberos = krbclient.NewWithKeytab(name, realm, kt, settings, withoutFAST)
	} else {
		if l.env.FilesAreCopies {
			return errors.New("a copy of a Kerberos ticket cache would expire; configure a keytab instead")
		}
		path := cmp.Or(m.options["ticketCache"], l.env.Getenv("KRB5CCNAME"), "/tmp/krb5cc_"+strconv.Itoa(os.Getuid()))
		cache = &ticketCache{path: strings.TrimPrefix(path, "FILE:"), read: l.env.ReadFile, settings: settings}
		c.kerberos, err = cache.loadIfChanged()
		if err != nil {
			return fmt.Errorf("cannot use the Kerberos ticket cache %s: %w; run kinit with a FILE: cache, or "+
				"configure a keytab", path, err)
		}
	}
	c.usingKerberos = make(chan struct{}, 1)
	c.SASL = &lockedMechanism{saslkerberos.Kerberos(func(context.Context) (saslkerberos.Auth, error) {
		if cache != nil {
			// While kinit rewrites the file, it is missing or incomplete, and the previous tickets stay in use.
			if renewed, err := cache.loadIfChanged(); err == nil && renewed != nil {
				c.kerberos.Destroy()
				c.kerberos = renewed
			}
		}
		return saslkerberos.Auth{Client: c.kerberos, Service: service, PersistAfterAuth: true}, nil
	}), c.usingKerberos}
	return nil
}

// lockedMechanism serializes the use of a Kerberos client, whose login and Destroy are not safe for concurrent use.
type lockedMechanism struct {
	sasl.Mechanism
	lock chan struct{}
}

func (m *lockedMechanism) Authenticate(ctx context.Context, host string) (_ sasl.Session, _ []byte, err error) {
	select {
	case m.lock <- struct{}{}:
		defer func() { <-m.lock }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	defer recoverInvalid(&err)
	return m.Mechanism.Authenticate(ctx, host)
}

// ticketCache is a Kerberos credential cache file, which another process renews.
type ticketCache struct {
	path     string
	read     func(name string) ([]byte, error)
	settings *krbconfig.Config
	loaded   []byte
}

// loadIfChanged returns a client with the file's tickets, or nil if the file is unchanged since the last such client.
func (t *ticketCache) loadIfChanged() (client *krbclient.Client, err error) {
	defer recoverInvalid(&err)
	data, err := t.read(t.path)
	if err != nil || (t.loaded != nil && bytes.Equal(data, t.loaded)) {
		return nil, err
	}
	var cache credentials.CCache
	if err := cache.Unmarshal(slices.Clip(data)); err != nil { // the library reads an incomplete file up to its capacity
		return nil, err
	}
	if client, err = krbclient.NewFromCCache(&cache, t.settings, withoutFAST); err != nil {
		return nil, err
	}
	t.loaded = data
	return client, nil
}

// Secure performs the TLS handshake on conn, which is connected to address (host:port), if the protocol uses TLS. On
// failure it closes conn and returns a *HandshakeError.
func (c *Client) Secure(ctx context.Context, conn net.Conn, address string) (net.Conn, error) {
	if c.tls == nil {
		return conn, nil
	}
	return c.tls.handshake(ctx, conn, address)
}

// TrustedPEM returns the certificates of the trust store in PEM, whatever the store's format. It is "" without TLS, or if
// the client trusts the CAs of the operating system.
func (c *Client) TrustedPEM() string {
	if c.tls == nil {
		return ""
	}
	var text strings.Builder
	for _, certificate := range c.tls.trusted {
		text.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw}))
	}
	return text.String()
}

// Dialer returns a function that connects with dial and then calls Secure.
func (c *Client) Dialer(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return c.Secure(ctx, conn, address)
	}
}

// Close stops the renewal of Kerberos tickets. Open connections are not affected.
func (c *Client) Close() {
	if c != nil && c.usingKerberos != nil {
		c.usingKerberos <- struct{}{}
		defer func() { <-c.usingKerberos }()
		c.kerberos.Destroy()
	}
}
