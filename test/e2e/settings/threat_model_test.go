package settings

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness/pki"
)

// These tests are named in the threat model of docs/security.md.

// A tap is an attacker on the network path. It records what a client sends, and can alter it.
type tap struct {
	net.Conn

	mu     sync.Mutex
	sent   []byte
	alters bool
}

func (t *tap) Write(data []byte) (int, error) {
	t.mu.Lock()
	t.sent = append(t.sent, data...)
	if t.alters {
		data = bytes.Clone(data)
		data[len(data)-1] ^= 1
	}
	t.mu.Unlock()
	return t.Conn.Write(data)
}

// startAltering returns what the client has sent so far. From now on, the tap changes the last bit of each write.
func (t *tap) startAltering() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.alters = true
	return bytes.Clone(t.sent)
}

func (c *cluster) dialSecure() net.Conn {
	conn, err := c.Network.Attach(0).Dial(c.t.Context(), "tcp", secureAddress)
	c.Must(err)
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

func TestOnlyTLSStopsAnAttackerOnTheNetworkPath(t *testing.T) {
	for protocol, wantSuccess := range map[string]bool{"SASL_SSL": false, "SASL_PLAINTEXT": true} {
		t.Run(protocol, func(t *testing.T) {
			withCluster(t, withTLS+withTokens+secured(protocol), 1, func(c *cluster) {
				attacker := &tap{Conn: c.dialSecure()}
				dialer := rpc.Dialer{
					SASL: func() sasl.Mechanism { return asAlice.sasl },
					Transport: func(context.Context, string, string) (net.Conn, error) {
						if protocol == "SASL_SSL" {
							secured := tls.Client(attacker, ca.ClientConfig("n1", nil))
							return secured, secured.Handshake()
						}
						return attacker, nil
					},
				}
				conn, err := dialer.Dial(c.t.Context(), secureAddress, rpc.DialOptions{})
				c.Must(err)
				defer conn.Close()
				_, err = conn.Request(c.t.Context(), kmsg.NewPtrCreateDelegationTokenRequest())
				c.Must(err)

				recorded := attacker.startAltering()
				// The last byte of this version is a flag, so the altered request is valid.
				_, err = conn.RequestVersion(c.t.Context(), kmsg.NewPtrMetadataRequest(), 8)
				_, _ = c.dialSecure().Write(recorded)
				advance(1)
				for attack, succeeded := range map[string]bool{
					"reading the password": bytes.Contains(recorded, []byte("\x00alice\x00a")),
					"altering a request":   err == nil,
					"replaying a session":  c.Node(1).Image().DelegationTokens().Len() > 1,
				} {
					if succeeded != wantSuccess {
						c.t.Errorf("%s succeeded: %t, want %t", attack, succeeded, wantSuccess)
					}
				}
			})
		})
	}
}

func TestANodeRejectsAPeerThatPosesAsAnotherNode(t *testing.T) {
	for name, given := range map[string]string{
		"untrusted issuer": "2:ssl.truststore.location=/etc/other.pem",
		"other host name":  "1:ssl.keystore.location=/etc/unnamed.pem",
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, withTLS+internal+given, 2, func(c *cluster) {
				advance(30)
				if c.count("ERROR.*address=n1:9095.*peer-rejected") == 0 {
					c.t.Error("the follower accepted the leader's certificate, want it rejected")
				}
			})
		})
	}
}

func TestMetricsNeedNoCredentialsUnlessACertificateIsRequired(t *testing.T) {
	for clientAuth, want := range map[string]int{"none": http.StatusOK, "required": 0} {
		t.Run(clientAuth, func(t *testing.T) {
			given := withTLS + "http.listen=n1:9644 http.security.protocol=SSL listener.name.http.ssl.client.auth="
			withCluster(t, given+clientAuth, 1, func(c *cluster) {
				const url = "https://n1:9644/metrics"
				if without, with := c.httpStatus(url, nil), c.httpStatus(url, alice); without != want || with != http.StatusOK {
					c.t.Errorf("status %d without a certificate and %d with one, want %d and 200", without, with, want)
				}
			})
		})
	}
}

func TestRevocationListsAreNotConsulted(t *testing.T) {
	withCluster(t, withTLS+"ssl.client.auth=required", 1, func(c *cluster) {
		template := pki.Template("bob")
		template.NotBefore = bubbleStart
		template.CRLDistributionPoints, template.OCSPServer = []string{"http://n9/crl"}, []string{"http://n9/ocsp"}
		accepted := logsIn("CN=bob", client{tls: ca.ClientConfig("n1", ca.Sign(template))})(c)
		if lookups := c.count("dial n9"); !accepted || lookups > 0 {
			c.t.Errorf("accepted: %t, after %d lookups; want it accepted without any", accepted, lookups)
		}
	})
}

func TestFailedLoginsAreDelayedButLockNoAccount(t *testing.T) {
	withCluster(t, withPlain+"connection.failed.authentication.delay.ms=1000", 1, func(c *cluster) {
		const guesses = 30
		took := elapsed(func() {
			for range guesses {
				_, _ = c.principal(password("alice", "guess"))
			}
		})
		if took < guesses {
			c.t.Errorf("%d guesses took %v s, want a second for each", guesses, took)
		}
		if !logsIn("alice", asAlice)(c) {
			c.t.Error("the right password is rejected after wrong ones, want it accepted")
		}
	})
}

func TestRemovingAPlainUserClosesNoConnectionAndRevokesNoToken(t *testing.T) {
	withCluster(t, withTokens, 1, func(c *cluster) {
		token := c.delegate()
		conn, err := c.connect(asAlice)
		c.Must(err)
		c.Must(c.alter(kmsg.ConfigResourceTypeBroker, "1", secure+"plain.sasl.jaas.config="+plainModule+"user_bob=b;"))
		advance(5)
		if logsIn("alice", asAlice)(c) {
			c.t.Fatal("the removed user logs in")
		}
		_, err = conn.Request(c.t.Context(), kmsg.NewPtrMetadataRequest())
		if tokenIsValid := logsIn("alice", token)(c); err != nil || !tokenIsValid {
			c.t.Errorf("the open connection: %v; the token is valid: %t; want both to work", err, tokenIsValid)
		}
	})
}
