package sourcedial

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/test/harness/pki"
)

const (
	sourceID   = "source-cluster"
	mskHost    = "b-1.orders.abc123.c2.kafka.eu-west-1.amazonaws.com"
	mskAddress = mskHost + ":9098"
)

// stubBroker serves the requests of a new connection, at any address.
type stubBroker struct {
	tls *tls.Config // nil for plaintext
	// authenticate judges the only message of a SASL exchange. If it is nil, the broker needs no SASL.
	authenticate func(message []byte) error
}

// start returns a function that connects to the broker.
func (b stubBroker) start(t *testing.T) rpc.DialFunc {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var goroutines sync.WaitGroup
	goroutines.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			goroutines.Go(func() { b.serve(conn) })
		}
	})
	t.Cleanup(func() {
		listener.Close()
		goroutines.Wait()
	})
	return func(ctx context.Context, network, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, listener.Addr().String())
	}
}

func (b stubBroker) serve(conn net.Conn) {
	defer conn.Close()
	if b.tls != nil {
		conn = tls.Server(conn, b.tls)
	}
	authenticated := b.authenticate == nil
	for {
		correlationID, request, err := readRequest(conn)
		if err != nil {
			return
		}
		response := request.ResponseKind()
		switch response := response.(type) {
		case *kmsg.ApiVersionsResponse:
			// No flexible versions, so that every response has the same header.
			response.ApiKeys = []kmsg.ApiVersionsResponseApiKey{
				{ApiKey: int16(kmsg.Metadata), MaxVersion: 8}, {ApiKey: int16(kmsg.SASLHandshake), MaxVersion: 1},
				{ApiKey: int16(kmsg.SASLAuthenticate), MaxVersion: 1},
			}
		case *kmsg.SASLAuthenticateResponse:
			if err := b.authenticate(request.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes); err != nil {
				const saslAuthenticationFailed = 58
				response.ErrorCode, response.ErrorMessage = saslAuthenticationFailed, new(err.Error())
			} else {
				authenticated = true
				response.SASLAuthBytes = []byte(`{"version":"2020_10_22"}`)
			}
		case *kmsg.MetadataResponse:
			if !authenticated {
				return
			}
			response.ClusterID = new(sourceID)
		}
		frame := response.AppendTo(kbin.AppendInt32(nil, correlationID))
		conn.Write(kbin.AppendBytes(nil, frame))
	}
}

func readRequest(conn net.Conn) (correlationID int32, request kmsg.Request, err error) {
	var size int32
	if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
		return 0, nil, err
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(conn, frame); err != nil {
		return 0, nil, err
	}
	reader := kbin.Reader{Src: frame}
	request = kmsg.RequestForKey(reader.Int16())
	request.SetVersion(reader.Int16())
	correlationID = reader.Int32()
	reader.NullableString() // the client id
	if request.IsFlexible() {
		kmsg.SkipTags(&reader)
	}
	return correlationID, request, request.ReadFrom(reader.Src)
}

// connect opens a connection to the source with these properties, and closes it.
func connect(t *testing.T, properties map[string]string, o Options) error {
	t.Helper()
	source, err := Open(properties, o)
	if err != nil {
		t.Fatalf("the properties were rejected: %v", err)
	}
	defer source.Close()
	conn, err := source.Dial(t.Context(), mskAddress, sourceID, rpc.DialOptions{})
	if err == nil {
		conn.Close()
	}
	return err
}

func writeFile(t *testing.T, dir, name string, content []byte) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// mutualTLS returns the configuration of a broker that requires a client certificate.
func mutualTLS(ca *pki.Identity) *tls.Config {
	broker := ca.Issue("broker", mskHost)
	pair, _ := tls.X509KeyPair(broker.CertificatePEM(), broker.KeyPEM())
	return &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert}
}

func TestPackedPropertiesWorkWithoutTheirFiles(t *testing.T) {
	ca := pki.NewCA("ca")
	link := ca.Issue("link")
	dial := stubBroker{tls: mutualTLS(ca)}.start(t)
	for name, describe := range map[string]func(dir string) map[string]string{
		"Java key stores": func(dir string) map[string]string {
			return map[string]string{
				"config.providers":            "file",
				"config.providers.file.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
				"ssl.truststore.location":     writeFile(t, dir, "trust.p12", ca.TrustPKCS12("trust")),
				"ssl.truststore.password":     "trust",
				"ssl.keystore.location":       writeFile(t, dir, "key.jks", link.JKS("secret", "secret")),
				"ssl.keystore.password":       "${file:" + writeFile(t, dir, "secrets", []byte("store=secret")) + ":store}",
			}
		},
		"librdkafka with a CA directory": func(dir string) map[string]string {
			writeFile(t, dir, "56c899cd.0", ca.CertificatePEM())
			return map[string]string{
				"ssl.ca.location":          dir + "/",
				"ssl.certificate.location": writeFile(t, dir, "link.crt", link.CertificatePEM()),
				"ssl.key.location":         writeFile(t, dir, "link.key", link.KeyPEM()),
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			properties := describe(dir)
			properties["security.protocol"] = "SSL"
			properties["group.id"] = "orders"
			packed, warnings, err := Pack(properties)
			if err != nil {
				t.Fatal(err)
			}
			if len(warnings) != 1 || !strings.HasPrefix(warnings[0], "group.id is ignored") {
				t.Errorf("the warnings are %q, want one about group.id", warnings)
			}
			os.RemoveAll(dir)
			if err := connect(t, packed, Options{Dial: dial}); err != nil {
				t.Errorf("want a connection, got %v", err)
			}
		})
	}
}

func TestKerberosFilesArePacked(t *testing.T) {
	dir, included := t.TempDir(), t.TempDir()
	writeFile(t, included, "realm.conf", []byte("[libdefaults]\ndefault_realm = HOME\n"))
	t.Setenv("KRB5_CONFIG", writeFile(t, dir, "krb5.conf", []byte("includedir "+included+"\n")))
	keytab := writeFile(t, dir, "link.keytab", pki.NewKeytab("secret", "link@HOME").File())
	packed, _, err := Pack(map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.kerberos.keytab": keytab, "sasl.kerberos.principal": "link",
	})
	if err != nil {
		t.Fatal(err)
	}
	os.RemoveAll(dir)
	os.RemoveAll(included)
	if err := Check(packed); err != nil {
		t.Errorf("want the keytab and the default realm to be found in the properties, got %v", err)
	}
}

// Each file is valid, so the properties would be accepted if the broker read it.
func TestABrokerReadsNoFileAndNoVariableForALink(t *testing.T) {
	dir, ca := t.TempDir(), pki.NewCA("ca")
	certificate := writeFile(t, dir, "56c899cd.0", ca.CertificatePEM())
	key := writeFile(t, dir, "broker.pem", ca.Issue("broker").PEM())
	keytab := writeFile(t, dir, "keytab", pki.NewKeytab("secret", "kafka@HOME").File())
	jaas := writeFile(t, dir, "jaas", []byte(`KafkaClient { org.apache.kafka.common.security.plain.PlainLoginModule `+
		`required username="broker" password="secret"; };`))
	t.Setenv("KAFKA_OPTS", "-Djava.security.auth.login.config="+jaas)
	const notPacked = "is not part of the link"
	for _, c := range []struct{ properties, want string }{
		{"security.protocol=SSL ssl.truststore.type=PEM ssl.truststore.location=" + certificate, notPacked},
		{"security.protocol=SSL ssl.keystore.type=PEM ssl.keystore.location=" + key, notPacked},
		{"security.protocol=SSL ssl.ca.location=" + dir, notPacked},
		{"security.protocol=SASL_PLAINTEXT sasl.mechanism=PLAIN java.security.auth.login.config=" + jaas, notPacked},
		{"security.protocol=SASL_PLAINTEXT sasl.mechanism=PLAIN", "password"},
		{"security.protocol=SASL_PLAINTEXT sasl.kerberos.principal=kafka@HOME sasl.kerberos.keytab=" + keytab, notPacked},
		{"security.protocol=SASL_PLAINTEXT sasl.mechanism=GSSAPI", "configure a keytab"},
		{"security.protocol=SASL_PLAINTEXT sasl.mechanism=OAUTHBEARER sasl.oauthbearer.token.endpoint.url=file:" + key, "token file"},
		{"config.providers=env", "not about TLS or SASL"},
		{"ssl.ca.pem=" + strings.Repeat("x", MaxBytes), "the limit is"},
	} {
		properties := map[string]string{}
		for property := range strings.FieldsSeq(c.properties) {
			name, value, _ := strings.Cut(property, "=")
			properties[name] = value
		}
		if err := Check(properties); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.200s: got %v, want an error with %q", c.properties, err, c.want)
		}
	}
}

func TestErrorsContainNoSecret(t *testing.T) {
	const secret = "hunter2"
	for _, properties := range []map[string]string{
		{"sasl.mechanism": "PLAIN", "sasl.jaas.config": `PlainLoginModule required password="` + secret},
		{"sasl.mechanism": "AWS_MSK_IAM", "sasl.jaas.config": iamModule + ` awsSecretAccessKey="` + secret + `";`},
		{"ssl.key.pem": secret, "ssl.certificate.pem": secret, "ssl.key.password": secret},
		{"ssl.keystore.location": "key", "ssl.keystore.password": secret, filePrefix + "key": secret},
		{"password": secret},
	} {
		properties["security.protocol"] = "SASL_SSL"
		if err := Check(properties); err == nil || strings.Contains(err.Error(), secret) {
			t.Errorf("%v: got %v, want an error without the secret", properties, err)
		}
	}
}

func TestAFailedConnectionNamesItsCause(t *testing.T) {
	rejecting := stubBroker{authenticate: func([]byte) error { return errors.New("invalid user name or password") }}
	plain := map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "link", "sasl.password": "old",
	}
	otherCA := map[string]string{"security.protocol": "SSL", "ssl.ca.pem": string(pki.NewCA("other").CertificatePEM())}
	for _, c := range []struct {
		broker           stubBroker
		properties       map[string]string
		want             string
		aboutCredentials bool
	}{
		{rejecting, plain, "invalid user name or password", true},
		{stubBroker{tls: mutualTLS(pki.NewCA("ca"))}, otherCA, "unknown CA", true},
		{rejecting, nil, "may not use security.protocol=PLAINTEXT", false},
	} {
		err := connect(t, c.properties, Options{Dial: c.broker.start(t)})
		_, aboutCredentials := errors.AsType[*CredentialsError](err)
		if err == nil || !strings.Contains(err.Error(), c.want) || aboutCredentials != c.aboutCredentials {
			t.Errorf("got %T %v, want %q and a CredentialsError: %t", err, err, c.want, c.aboutCredentials)
		}
	}
}

func TestAnotherClusterAtTheSourcesAddressIsRejected(t *testing.T) {
	source, err := Open(nil, Options{Dial: stubBroker{}.start(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	_, err = source.Dial(t.Context(), mskAddress, "the-original", rpc.DialOptions{})
	if wrong, ok := errors.AsType[*WrongClusterError](err); !ok || wrong.Got != sourceID {
		t.Errorf("got %v, want a WrongClusterError that names %s", err, sourceID)
	}
}

const iamModule = "software.amazon.msk.auth.iam.IAMLoginModule required"

// verifyIAM checks an AWS_MSK_IAM message as AWS Signature Version 4 prescribes for a presigned URL.
func verifyIAM(message []byte, want authn.AWSKeys) error {
	var fields map[string]string
	if err := json.Unmarshal(message, &fields); err != nil {
		return err
	}
	date := fields["x-amz-date"]
	scope := []string{date[:len("20060102")], "eu-west-1", "kafka-cluster", "aws4_request"}
	query := url.Values{
		"Action": {"kafka-cluster:Connect"}, "X-Amz-Algorithm": {"AWS4-HMAC-SHA256"}, "X-Amz-Date": {date},
		"X-Amz-Credential": {want.AccessKeyID + "/" + strings.Join(scope, "/")},
		"X-Amz-Expires":    {fields["x-amz-expires"]}, "X-Amz-SignedHeaders": {"host"},
	}
	if want.SessionToken != "" {
		query.Set("X-Amz-Security-Token", want.SessionToken)
	}
	request := fmt.Sprintf("GET\n/\n%s\nhost:%s\n\nhost\n%x", query.Encode(), mskHost, sha256.Sum256(nil))
	toSign := fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x", date, strings.Join(scope, "/"), sha256.Sum256([]byte(request)))
	signature := []byte("AWS4" + want.SecretAccessKey)
	for _, text := range append(scope, toSign) {
		mac := hmac.New(sha256.New, signature)
		mac.Write([]byte(text))
		signature = mac.Sum(nil)
	}
	if fields["x-amz-signature"] != hex.EncodeToString(signature) {
		return errors.New("access denied")
	}
	return nil
}

func TestAWSIAMSignsWithTheLinksKeysOrTheBrokersIdentity(t *testing.T) {
	keys := authn.AWSKeys{AccessKeyID: "AKID", SecretAccessKey: "secret", SessionToken: "token"}
	dial := stubBroker{authenticate: func(message []byte) error { return verifyIAM(message, keys) }}.start(t)
	identity := func(role authn.AWSRole) func() (authn.AWSKeys, error) {
		return func() (authn.AWSKeys, error) {
			if role.ARN != "arn:reader" {
				return authn.AWSKeys{}, errors.New("no AWS credentials")
			}
			return keys, nil
		}
	}
	for options, wantError := range map[string]string{
		`awsAccessKeyId="AKID" awsSecretAccessKey="secret" awsSessionToken="token"`: "",
		`awsAccessKeyId="AKID" awsSecretAccessKey="wrong" awsSessionToken="token"`:  "access denied",
		`awsRoleArn="arn:reader"`: "",
		``:                        "no AWS credentials",
	} {
		packed, _, err := Pack(map[string]string{
			"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "AWS_MSK_IAM",
			"sasl.jaas.config":                   iamModule + " " + options + ";",
			"sasl.client.callback.handler.class": "software.amazon.msk.auth.iam.IAMClientCallbackHandler",
		})
		if err != nil {
			t.Fatal(err)
		}
		err = connect(t, packed, Options{Dial: dial, AWS: identity})
		if (err == nil) != (wantError == "") || (err != nil && !strings.Contains(err.Error(), wantError)) {
			t.Errorf("with the options %q: got %v, want the error %q", options, err, wantError)
		}
	}
}

func TestAWSIAMRejectsAnIdentityThatItCannotUse(t *testing.T) {
	for options, want := range map[string]string{
		`awsProfileName="prod"`: "awsProfileName is not supported",
		`awsAccessKeyId="AKID" awsSecretAccessKey="secret" awsRoleArn="arn:reader"`: "remove either the keys or the role",
		``: "cannot use the AWS identity of its machine",

		// The broker would send its web identity token, or a signed request, to sts.attacker.example.
		`awsRoleArn="arn:reader" awsStsRegion="attacker.example/"`: "awsStsRegion must name a region",
	} {
		_, err := Open(map[string]string{
			"security.protocol": "SASL_SSL", "sasl.mechanism": "AWS_MSK_IAM",
			"sasl.jaas.config": iamModule + " " + options + ";",
		}, Options{})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with the options %q: got %v, want %q", options, err, want)
		}
	}
}
