// Package clientconfig reads a Kafka client's properties file, so that a Go program can connect with the same file as a
// Java or librdkafka client: PEM, PKCS12 and JKS stores; PLAIN, SCRAM, delegation tokens, OAUTHBEARER and GSSAPI; and
// the file, directory and environment variable config providers.
//
// It is separate from package consumer because it links the Kerberos, OAuth and key store libraries.
package clientconfig

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security/authn"
)

// Config holds a client's credentials and its other properties. Several clients may use it at the same time.
type Config struct {
	// TLSHandshake secures a connection to address (host:port). It is nil unless security.protocol uses TLS.
	TLSHandshake func(ctx context.Context, conn net.Conn, address string) (net.Conn, error)
	// SASL has one mechanism if security.protocol uses SASL, and is empty otherwise.
	SASL []sasl.Mechanism
	// Properties are those that are not about credentials, such as bootstrap.servers and group.id.
	Properties map[string]string
	// Warnings describe security properties that have no effect.
	Warnings []string

	credentials *authn.Client
}

// Load reads a properties file and the key stores that it names. It contacts no server, and its errors contain no
// secret. Relative paths in the file are resolved against the working directory, as in Java.
func Load(path string) (*Config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	properties := map[string]string{}
	for _, p := range config.ParseProperties(string(text)) {
		properties[p.Key] = p.Value
	}
	c, err := New(properties)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

// New is Load for properties that have already been parsed.
func New(properties map[string]string) (*Config, error) {
	properties, err := config.ExpandClient(properties, config.Sources{Env: os.Environ(), ReadFile: os.ReadFile})
	if err != nil {
		return nil, err
	}
	credentials, err := authn.NewClient(properties, authn.Env{})
	if err != nil {
		return nil, err
	}
	c := &Config{Properties: map[string]string{}, Warnings: credentials.Warnings, credentials: credentials}
	if credentials.Protocol.TLS() {
		c.TLSHandshake = credentials.Secure
	}
	if credentials.SASL != nil {
		c.SASL = []sasl.Mechanism{credentials.SASL}
	}
	for name, value := range properties {
		if !authn.IsClientProperty(name) {
			c.Properties[name] = strings.TrimSpace(value)
		}
	}
	return c, nil
}

// Dial connects to a broker, with TLS if it is configured. For a franz-go client, pass it to kgo.Dialer and pass
// c.SASL to kgo.SASL.
func (c *Config) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return c.credentials.Dialer((&net.Dialer{}).DialContext)(ctx, network, address)
}

// javaAssignors maps the classes in partition.assignment.strategy to their protocol names.
var javaAssignors = strings.NewReplacer(
	"org.apache.kafka.clients.consumer.RangeAssignor", string(consumer.RangeAssignor),
	"org.apache.kafka.clients.consumer.RoundRobinAssignor", string(consumer.RoundRobinAssignor),
	"org.apache.kafka.clients.consumer.StickyAssignor", string(consumer.StickyAssignor),
	"org.apache.kafka.clients.consumer.CooperativeStickyAssignor", string(consumer.CooperativeStickyAssignor),
)

// ConsumerOptions returns options with the credentials and every property that [consumer.Options.Set] accepts. unused
// lists the other properties, such as key.deserializer, in order. An invalid value is an error.
func (c *Config) ConsumerOptions() (options consumer.Options, unused []string, err error) {
	options = consumer.Options{TLSHandshake: c.TLSHandshake}
	for _, mechanism := range c.SASL {
		options.SASL = append(options.SASL, consumer.AdaptSASL(mechanism))
	}
	for _, name := range slices.Sorted(maps.Keys(c.Properties)) {
		value := c.Properties[name]
		if name == "partition.assignment.strategy" {
			value = javaAssignors.Replace(value)
		}
		if err := options.Set(name, value); errors.Is(err, consumer.ErrUnknownProperty) {
			unused = append(unused, name)
		} else if err != nil {
			return consumer.Options{}, nil, err
		}
	}
	return options, unused, nil
}

// Close stops the renewal of Kerberos tickets. Call it after closing the clients that use c.
func (c *Config) Close() { c.credentials.Close() }
