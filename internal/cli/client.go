package cli

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/saturate"
)

// connect creates the client for one command. options override the shared ones.
func (e *env) connect(
	cmdFlags interface{ Changed(string) bool }, options ...kgo.Opt,
) (*kgo.Client, *admin.Dialer, error) {
	bootstrap, shared, err := e.clientConfig(cmdFlags.Changed("bootstrap-server"))
	if err != nil {
		return nil, nil, err
	}
	if len(bootstrap) == 0 {
		return nil, nil, usagef("--bootstrap-server is empty: write host:port, such as 127.0.0.1:9092")
	}
	for _, addr := range bootstrap {
		if host, port, err := net.SplitHostPort(addr); err != nil || host == "" || !isPort(port) {
			return nil, nil, usagef("--bootstrap-server %s: write host:port, such as 127.0.0.1:9092", addr)
		}
	}
	d := admin.NewDialer(bootstrap)
	shared = append(shared, kgo.SeedBrokers(bootstrap...), kgo.Dialer(d.Dial), kgo.RetryTimeout(admin.RequestTimeout),
		kgo.MetadataMinAge(20*time.Millisecond))
	client, err := kgo.NewClient(append(shared, options...)...)
	if err != nil {
		return nil, nil, usageError{err}
	}
	return client, d, nil
}

// consumerOptions converts the shared client settings for package consumer.
func (e *env) consumerOptions(cmdFlags interface{ Changed(string) bool }) (consumer.Options, *admin.Dialer, error) {
	client, d, err := e.connect(cmdFlags)
	if err != nil {
		return consumer.Options{}, nil, err
	}
	defer client.Close()
	o := consumer.Options{BootstrapServers: d.Bootstrap, RetryBackoff: 20 * time.Millisecond}
	o.ClientID, _ = client.OptValue(kgo.ClientID).(string)
	o.ClientRack, _ = client.OptValue(kgo.Rack).(string)
	o.RequestTimeout, _ = client.OptValue(kgo.RequestTimeoutOverhead).(time.Duration)
	o.TLS, _ = client.OptValue(kgo.DialTLSConfig).(*tls.Config)
	o.SASL, _ = client.OptValue(kgo.SASL).([]sasl.Mechanism)
	o.Dialer, _ = client.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))
	return o, d, nil
}

func isPort(text string) bool {
	port, err := strconv.ParseUint(text, 10, 16)
	return err == nil && port > 0
}

// clientConfig parses --command-config. Unsupported settings are rejected rather than ignored.
func (e *env) clientConfig(bootstrapGiven bool) (bootstrap []string, options []kgo.Opt, err error) {
	bootstrap = e.bootstrap
	if e.commandConfig == "" {
		return bootstrap, []kgo.Opt{kgo.ClientID("stele")}, nil
	}
	text, err := os.ReadFile(e.commandConfig)
	if err != nil {
		return nil, nil, usagef("--command-config: %w", err)
	}
	clientID := "stele"
	for _, setting := range config.ParseProperties(string(text)) {
		name, value := setting.Key, setting.Value
		switch name {
		case "bootstrap.servers":
			if !bootstrapGiven {
				bootstrap = strings.Split(value, ",")
			}
		case "client.id":
			clientID = value
		case "request.timeout.ms", "default.api.timeout.ms":
			ms, err := strconv.Atoi(value)
			if err != nil || ms <= 0 {
				return nil, nil, usagef("--command-config %s: %s=%s: expected a positive number of milliseconds",
					e.commandConfig, name, value)
			}
			options = append(options, kgo.RequestTimeoutOverhead(saturate.Millis(int64(ms))))
		case "client.rack":
			options = append(options, kgo.Rack(value))
		case "security.protocol":
			if value != "PLAINTEXT" {
				return nil, nil,
					usagef("--command-config %s: security.protocol=%s: only PLAINTEXT works in this version",
						e.commandConfig, value)
			}
		default:
			return nil, nil, usagef("--command-config %s: %s is not a setting that this version uses", e.commandConfig,
				name)
		}
	}
	return bootstrap, append(options, kgo.ClientID(clientID)), nil
}

// withAdmin is withClient for a kadm client.
func (e *env) withAdmin(
	ctx context.Context, flags interface{ Changed(string) bool }, work func(context.Context, *kadm.Client) error,
) error {
	return e.withClient(ctx, flags, func(ctx context.Context, client *kgo.Client) error {
		return work(ctx, kadm.NewClient(client))
	})
}

// withClient runs work with a client and a timeout, and adds connection advice to its error. It stops early if an
// advertised address is unreachable.
func (e *env) withClient(
	ctx context.Context, flags interface{ Changed(string) bool }, work func(context.Context, *kgo.Client) error,
) error {
	client, d, err := e.connect(flags)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := d.CancelWhenUnreachable(ctx)
	defer cancel()
	ctx, stop := context.WithTimeout(ctx, 2*admin.RequestTimeout)
	defer stop()
	if err := work(ctx, client); err != nil {
		return d.Explain(err)
	}
	return nil
}

// withRequestTimeout runs f with a client for at most admin.RequestTimeout.
func (e *env) withRequestTimeout(cmd *cobra.Command, f func(ctx context.Context, client *kgo.Client) error) error {
	client, d, err := e.connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), admin.RequestTimeout)
	defer cancel()
	if err := f(ctx, client); err != nil {
		return d.Explain(err)
	}
	return nil
}

// withFailFastClient runs f with a client whose short request timeout lets it skip an unresponsive broker.
func (e *env) withFailFastClient(cmd *cobra.Command, f func(ctx context.Context, client *kgo.Client) error) error {
	client, d, err := e.connect(cmd.Flags(), kgo.RequestTimeoutOverhead(admin.QueryTimeout/2))
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), 2*admin.RequestTimeout)
	defer cancel()
	if err := f(ctx, client); err != nil {
		return d.Explain(err)
	}
	return nil
}
