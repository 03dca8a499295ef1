package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// clientSettings are the settings of a command's clients, from --command-config or a profile.
type clientSettings struct {
	*clientconfig.Config
	bootstrap []string
	id, rack  string
	timeout   time.Duration // 0 for the default
	// redirects has, by advertised address, the address that is dialed instead.
	redirects map[string]string

	tried  bool     // whether usableServers has tried the bootstrap servers
	usable []string // its result
	// stopped has the bootstrap servers that refused the connection while others responded.
	stopped []string
}

// transport returns d.Dial with the redirects.
func (s *clientSettings) transport(d *admin.Dialer) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return d.Dial(ctx, network, cmp.Or(s.redirects[address], address))
	}
}

// connect creates the client for one command. options override the shared ones.
func (e *env) connect(
	cmdFlags interface{ Changed(string) bool }, options ...kgo.Opt,
) (*kgo.Client, *admin.Dialer, error) {
	s, err := e.clientSettings(cmdFlags.Changed("bootstrap-server"))
	if err != nil {
		return nil, nil, err
	}
	d := admin.NewDialer(s.bootstrap)
	e.dialer = d
	usable := e.usableServers(s)
	connector := &dialcheck.Connector{
		Transport: s.transport(d), TLS: s.TLSHandshake, SASL: s.SASL,
		OnFailure: func(err *dialcheck.Error, anyServed bool) {
			// Queries of the whole cluster still contact a skipped bootstrap server. Its failure must not end them.
			skipped := usable != nil && slices.Contains(s.bootstrap, err.Addr) && !slices.Contains(usable, err.Addr)
			if skipped {
				return
			}
			// Once one broker works, a command may still have a partial result.
			if d.Rejected(err); !anyServed {
				e.abort(err)
			}
		},
	}
	shared := append(connector.Options(), kgo.SeedBrokers(s.bootstrap...), kgo.ClientID(s.id), kgo.Rack(s.rack),
		kgo.RetryTimeout(admin.RequestTimeout), kgo.MetadataMinAge(20*time.Millisecond), kgo.WithHooks(d),
		admin.Software())
	if usable != nil {
		// A server has accepted these settings, so a broker that closes the connection is at a limit or stopping. The
		// client would otherwise assume wrong TLS settings, and not try the next broker.
		shared = append(shared, kgo.AlwaysRetryEOF())
	}
	if s.timeout > 0 {
		shared = append(shared, kgo.RequestTimeoutOverhead(s.timeout))
	}
	client, err := kgo.NewClient(append(shared, options...)...)
	if err != nil {
		return nil, nil, usageError{err}
	}
	// The option keeps all bootstrap servers for admin.Connect, which tries them again in each pass of a command that
	// waits. Without addresses this call changes nothing.
	if err := client.UpdateSeedBrokers(usable...); err != nil {
		client.Close()
		return nil, nil, usageError{err}
	}
	return client, d, nil
}

// consumerOptions converts the shared client settings for package consumer.
func (e *env) consumerOptions(cmdFlags interface{ Changed(string) bool }) (consumer.Options, *admin.Dialer, error) {
	s, err := e.clientSettings(cmdFlags.Changed("bootstrap-server"))
	if err != nil {
		return consumer.Options{}, nil, err
	}
	d := admin.NewDialer(s.bootstrap)
	options := consumer.Options{
		BootstrapServers: s.bootstrap, ClientID: s.id, ClientRack: s.rack, RetryBackoff: 20 * time.Millisecond,
		RequestTimeout: cmp.Or(s.timeout, 10*time.Second), Dialer: d.Dial, TLSHandshake: s.TLSHandshake,
	}
	if usable := e.usableServers(s); usable != nil {
		// A consumer tries all servers until one responds, and may need the stopped ones after a rolling restart.
		options.BootstrapServers = slices.Concat(usable, s.stopped)
	}
	for _, mechanism := range s.SASL {
		options.SASL = append(options.SASL, consumer.AdaptSASL(mechanism))
	}
	return options, d, nil
}

// controllerAccess returns the credentials of the client that connect has created.
func (e *env) controllerAccess() brokers.ControllerAccess {
	return brokers.ControllerAccess{TLS: e.client.TLSHandshake, SASL: e.client.SASL}
}

func isPort(text string) bool {
	port, err := strconv.ParseUint(text, 10, 16)
	return err == nil && port > 0
}

// clientProperties returns the properties of --command-config or of the selected profile, and a name for messages.
func (e *env) clientProperties() (properties map[string]string, source string, err error) {
	if e.commandConfig != "" {
		if e.profile != "" {
			return nil, "", usagef("--command-config and --profile cannot be combined")
		}
		if properties, err = readProperties(e.commandConfig); err != nil {
			return nil, "", usagef("--command-config: %w", err)
		}
		return properties, "--command-config " + e.commandConfig, nil
	}
	profiles, err := openProfiles()
	if err != nil && cmp.Or(e.profile, os.Getenv("STELE_PROFILE")) == "" {
		return nil, "", nil // no home directory, as in many containers
	} else if err != nil {
		return nil, "", err
	}
	if name := profiles.selected(e.profile); name != "" {
		properties, err = profiles.read(name)
		source = "profile " + name
	}
	return properties, source, err
}

// clientSettings loads the settings on first use. It warns about those that no command uses, since the file of an
// application also configures its producer or consumer.
func (e *env) clientSettings(bootstrapGiven bool) (*clientSettings, error) {
	if e.client != nil {
		return e.client, nil
	}
	properties, source, err := e.clientProperties()
	if err != nil {
		return nil, err
	}
	s := &clientSettings{bootstrap: e.bootstrap, id: extension.CommandClientID}
	s.Config, err = clientconfig.New(properties)
	if err != nil {
		return nil, usagef("%s: %w", source, err)
	}
	var unused []string
	bootstrapSource := "--bootstrap-server"
	for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
		switch value := s.Properties[name]; name {
		case "bootstrap.servers":
			if !bootstrapGiven {
				s.bootstrap, bootstrapSource = config.SplitList(value), source+": "+name
				s.bootstrap = slices.DeleteFunc(s.bootstrap, func(addr string) bool { return addr == "" })
			}
		case "client.id":
			s.id = value
		case "client.rack":
			s.rack = value
		case "request.timeout.ms", "default.api.timeout.ms":
			ms, err := strconv.Atoi(value)
			if err != nil || ms <= 0 {
				return nil, usagef("%s: %s=%s: expected a positive number of milliseconds", source, name, value)
			}
			s.timeout = min(max(saturate.Millis(int64(ms)), minRequestTimeout), maxRequestTimeout)
		default:
			if !isRegistryProperty(name, value) && !isWrittenByApply(name, value) {
				unused = append(unused, config.PrintableName(name))
			}
		}
	}
	if len(s.bootstrap) == 0 {
		return nil, usagef("%s is empty: write host:port, such as 127.0.0.1:9092", bootstrapSource)
	}
	for i, addr := range s.bootstrap {
		if _, rest, ok := strings.Cut(addr, "://"); ok && bootstrapSource != "--bootstrap-server" {
			s.bootstrap[i] = rest // Java ignores a scheme such as SASL_SSL://
		}
		if host, port, err := net.SplitHostPort(s.bootstrap[i]); err != nil || host == "" || !isPort(port) {
			return nil, usagef("%s %s: write host:port, such as 127.0.0.1:9092", bootstrapSource, addr)
		}
	}
	for _, warning := range s.Warnings {
		fmt.Fprintf(e.err, "warning: %s: %s\n", source, warning)
	}
	if len(unused) > 0 {
		fmt.Fprintf(e.err, "warning: %s: not used: %s\n", source, strings.Join(unused, ", "))
	}
	e.client = s
	return s, nil
}

// The range of request timeouts that franz-go accepts.
const minRequestTimeout, maxRequestTimeout = time.Second, 15 * time.Minute

// withAdmin is withClient for a kadm client.
func (e *env) withAdmin(
	ctx context.Context, flags interface{ Changed(string) bool }, work func(context.Context, *kadm.Client) error,
) error {
	return e.withClient(ctx, flags, func(ctx context.Context, client *kgo.Client) error {
		return work(ctx, kadm.NewClient(client))
	})
}

// withClient runs work with a client and a timeout, and adds connection advice to its error. It stops early if no
// advertised address is reachable.
func (e *env) withClient(
	ctx context.Context, flags interface{ Changed(string) bool }, work func(context.Context, *kgo.Client) error,
) error {
	client, d, err := e.connect(flags)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := cancelWhenAllUnreachable(ctx, client, d)
	defer cancel()
	ctx, stop := context.WithTimeout(ctx, 2*admin.RequestTimeout)
	defer stop()
	err = work(ctx, client)
	return d.Explain(err)
}

// cancelWhenAllUnreachable returns a context that is cancelled if no broker responds at its advertised
// address. One unreachable broker is no reason to stop: a killed broker stays in the metadata until it is fenced.
func cancelWhenAllUnreachable(ctx context.Context, client *kgo.Client, d *admin.Dialer) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	oneUnreachable, release := d.CancelWhenUnreachable(ctx)
	var check sync.WaitGroup
	check.Go(func() {
		defer release()
		<-oneUnreachable.Done()
		if ctx.Err() != nil {
			return
		}
		brokers, err := kadm.NewClient(client).ListBrokers(ctx)
		if err == nil {
			err = reachAnyBroker(ctx, client, brokers.NodeIDs())
		}
		if err != nil {
			cancel(err)
		}
	})
	return ctx, func() { cancel(nil); check.Wait() }
}

// withRequestTimeout runs f with a client for at most admin.RequestTimeout.
func (e *env) withRequestTimeout(cmd *cobra.Command, f func(ctx context.Context, client *kgo.Client) error) error {
	return e.withTimeLimit(cmd, admin.RequestTimeout, f)
}

// withFailFastClient runs f with a client whose short request timeout lets it skip an unresponsive broker.
func (e *env) withFailFastClient(cmd *cobra.Command, f func(ctx context.Context, client *kgo.Client) error) error {
	return e.withTimeLimit(cmd, 2*admin.RequestTimeout, f, kgo.RequestTimeoutOverhead(admin.QueryTimeout/2))
}

// withTimeLimit runs f with a client for at most limit, and adds connection advice to its error.
func (e *env) withTimeLimit(
	cmd *cobra.Command, limit time.Duration, f func(context.Context, *kgo.Client) error, options ...kgo.Opt,
) error {
	client, d, err := e.connect(cmd.Flags(), options...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), limit)
	defer cancel()
	err = f(ctx, client)
	return d.Explain(err)
}
