package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// ClientSettings are the settings of a command's clients, from --command-config or a profile.
type ClientSettings struct {
	*clientconfig.Config
	Bootstrap []string
	ID, rack  string
	timeout   time.Duration // 0 for the default
	// Redirects has, by advertised address, the address that is dialed instead.
	Redirects map[string]string

	Tried  bool     // whether usableServers has tried the bootstrap servers
	Usable []string // its result
	// unavailable has the bootstrap servers that refused the connection, or were cut off, while others responded.
	unavailable []string
}

// transport returns d.Dial with the redirects.
func (s *ClientSettings) transport(d *admin.Dialer) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return d.Dial(ctx, network, cmp.Or(s.Redirects[address], address))
	}
}

// Connect creates the client for one command. options override the shared ones.
func (e *Env) Connect(
	cmdFlags interface{ Changed(string) bool }, options ...kgo.Opt,
) (*kgo.Client, *admin.Dialer, error) {
	s, err := e.ClientSettings(cmdFlags.Changed("bootstrap-server"))
	if err != nil {
		return nil, nil, err
	}
	d := admin.NewDialer(s.Bootstrap)
	e.dialer = d
	usable := e.usableServers(s)
	connector := &dialcheck.Connector{
		Transport: s.transport(d), TLS: s.TLSHandshake, SASL: s.SASL,
		OnFailure: func(err *dialcheck.Error, anyServed bool) {
			// Queries of the whole cluster still contact a skipped bootstrap server. Its failure must not end them.
			skipped := usable != nil && slices.Contains(s.Bootstrap, err.Addr) && !slices.Contains(usable, err.Addr)
			if skipped {
				return
			}
			// Once one broker works, a command may still have a partial result.
			if d.Rejected(err); !anyServed {
				e.Abort(err)
			}
		},
	}
	shared := slices.Concat(connector.Options(), admin.Options())
	shared = append(shared, kgo.SeedBrokers(s.Bootstrap...), kgo.ClientID(s.ID), kgo.Rack(s.rack), kgo.WithHooks(d))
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
		return nil, nil, AsUsage(err)
	}
	// The option keeps all bootstrap servers for admin.Connect, which tries them again in each pass of a command that
	// waits. Without addresses this call changes nothing.
	if err := client.UpdateSeedBrokers(usable...); err != nil {
		client.Close()
		return nil, nil, AsUsage(err)
	}
	return client, d, nil
}

// ConsumerOptions converts the shared client settings for package consumer.
func (e *Env) ConsumerOptions(cmdFlags interface{ Changed(string) bool }) (consumer.Options, *admin.Dialer, error) {
	s, err := e.ClientSettings(cmdFlags.Changed("bootstrap-server"))
	if err != nil {
		return consumer.Options{}, nil, err
	}
	d := admin.NewDialer(s.Bootstrap)
	options := consumer.Options{
		BootstrapServers: s.Bootstrap, ClientID: s.ID, ClientRack: s.rack, RetryBackoff: 20 * time.Millisecond,
		RequestTimeout: cmp.Or(s.timeout, 10*time.Second), Dialer: d.Dial, TLSHandshake: s.TLSHandshake,
	}
	if usable := e.usableServers(s); usable != nil {
		// A consumer tries all servers until one responds, and may need the unavailable ones after a rolling restart.
		options.BootstrapServers = slices.Concat(usable, s.unavailable)
	}
	for _, mechanism := range s.SASL {
		options.SASL = append(options.SASL, consumer.AdaptSASL(mechanism))
	}
	return options, d, nil
}

// ControllerAccess returns the credentials of the client that Connect has created.
func (e *Env) ControllerAccess() brokers.ControllerAccess {
	return brokers.ControllerAccess{TLS: e.Settings.TLSHandshake, SASL: e.Settings.SASL}
}

func isPort(text string) bool {
	port, err := strconv.ParseUint(text, 10, 16)
	return err == nil && port > 0
}

// ClientProperties returns the properties of --command-config or of the selected profile, and a name for messages.
func (e *Env) ClientProperties() (properties map[string]string, source string, err error) {
	if e.CommandConfig != "" {
		if e.Profile != "" {
			return nil, "", Usagef("--command-config and --profile cannot be combined")
		}
		if properties, err = ReadProperties(e.CommandConfig); err != nil {
			return nil, "", Usagef("--command-config: %w", err)
		}
		return properties, "--command-config " + e.CommandConfig, nil
	}
	profiles, err := OpenProfiles()
	if err != nil && cmp.Or(e.Profile, os.Getenv("STELE_PROFILE")) == "" {
		return nil, "", nil // no home directory, as in many containers
	} else if err != nil {
		return nil, "", err
	}
	if name := profiles.Selected(e.Profile); name != "" {
		properties, err = profiles.Read(name)
		source = "profile " + name
	}
	return properties, source, err
}

// ClientSettings loads the settings on first use. It warns about those that no command uses, since the file of an
// application also configures its producer or consumer.
func (e *Env) ClientSettings(bootstrapGiven bool) (*ClientSettings, error) {
	if e.Settings != nil {
		return e.Settings, nil
	}
	properties, source, err := e.ClientProperties()
	if err != nil {
		return nil, err
	}
	s := &ClientSettings{Bootstrap: e.Bootstrap, ID: extension.CommandClientID}
	s.Config, err = clientconfig.New(properties)
	if err != nil {
		return nil, Usagef("%s: %w", source, err)
	}
	var unused []string
	bootstrapSource := "--bootstrap-server"
	for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
		switch value := s.Properties[name]; name {
		case "bootstrap.servers":
			if !bootstrapGiven {
				s.Bootstrap, bootstrapSource = config.SplitList(value), source+": "+name
				s.Bootstrap = slices.DeleteFunc(s.Bootstrap, func(addr string) bool { return addr == "" })
			}
		case "client.id":
			s.ID = value
		case "client.rack":
			s.rack = value
		case "request.timeout.ms", "default.api.timeout.ms":
			ms, err := strconv.Atoi(value)
			if err != nil || ms <= 0 {
				return nil, Usagef("%s: %s=%s: expected a positive number of milliseconds", source, name, value)
			}
			s.timeout = min(max(saturate.Millis(int64(ms)), minRequestTimeout), maxRequestTimeout)
		default:
			if !isRegistryProperty(name, value) && !isWrittenByApply(name, value) {
				unused = append(unused, config.PrintableName(name))
			}
		}
	}
	if len(s.Bootstrap) == 0 {
		return nil, Usagef("%s is empty: write host:port, such as 127.0.0.1:9092", bootstrapSource)
	}
	for i, addr := range s.Bootstrap {
		if _, rest, ok := strings.Cut(addr, "://"); ok && bootstrapSource != "--bootstrap-server" {
			s.Bootstrap[i] = rest // Java ignores a scheme such as SASL_SSL://
		}
		if host, port, err := net.SplitHostPort(s.Bootstrap[i]); err != nil || host == "" || !isPort(port) {
			return nil, Usagef("%s %s: write host:port, such as 127.0.0.1:9092", bootstrapSource, addr)
		}
	}
	for _, warning := range s.Warnings {
		fmt.Fprintf(e.Err, "warning: %s: %s\n", source, warning)
	}
	if len(unused) > 0 {
		fmt.Fprintf(e.Err, "warning: %s: not used: %s\n", source, strings.Join(unused, ", "))
	}
	e.Settings = s
	return s, nil
}

// The range of request timeouts that franz-go accepts.
const minRequestTimeout, maxRequestTimeout = time.Second, 15 * time.Minute

// Limits say how long a command may use its client.
type Limits struct {
	// Total bounds all the work. With 0, the work may wait for the cluster for days.
	Total time.Duration
	// Request, unless it is 0, replaces the time that a broker may take to respond.
	Request time.Duration
	// StopIfUnreachable ends the work early if no broker responds at its advertised address.
	StopIfUnreachable bool
}

// The limits that most commands use.
var (
	// Ordinary outlasts a failover.
	Ordinary = Limits{Total: 2 * admin.RequestTimeout, StopIfUnreachable: true}
	// Brief is for a command that still has something to say if only the bootstrap server is reachable.
	Brief = Limits{Total: admin.RequestTimeout}
	// FailFast is for a description that skips a broker which hangs.
	FailFast = Limits{Total: 2 * admin.RequestTimeout, Request: admin.QueryTimeout / 2}
	// Unlimited is for a command that follows a long change, such as the removal of a broker.
	Unlimited = Limits{}
)

// WithClient runs work with a client for the cluster that the flags of cmd select, and adds advice on the connection to
// the error of work.
func (e *Env) WithClient(cmd *cobra.Command, limits Limits, work func(context.Context, *kgo.Client) error) error {
	var options []kgo.Opt
	if limits.Request > 0 {
		options = append(options, kgo.RequestTimeoutOverhead(limits.Request))
	}
	client, dialer, err := e.Connect(cmd.Flags(), options...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx := cmd.Context()
	if limits.StopIfUnreachable {
		var stop func()
		ctx, stop = CancelWhenAllUnreachable(ctx, client, dialer)
		defer stop()
	}
	if limits.Total > 0 {
		ctx, cancel := context.WithTimeout(ctx, limits.Total)
		defer cancel()
		return dialer.Explain(work(ctx, client))
	}
	// Only the first request gets advice. Later, an unreachable broker may be the one that is being removed.
	if err := client.Ping(ctx); err != nil {
		return dialer.Explain(err)
	}
	err = work(ctx, client)
	if errors.Is(err, context.Canceled) {
		// Go's text for that means nothing to an operator who has pressed Ctrl-C.
		return errors.New(strings.Replace(err.Error(), context.Canceled.Error(), "interrupted", 1))
	}
	return err
}

// Invocation returns a command for WithClient that has another context, or the flags of another tool. flags may be nil.
func Invocation(ctx context.Context, flags *pflag.FlagSet) *cobra.Command {
	cmd := &cobra.Command{}
	cmd.SetContext(ctx)
	cmd.Flags().AddFlagSet(flags)
	return cmd
}

// CancelWhenAllUnreachable returns a context that is cancelled if no broker responds at its advertised
// address. One unreachable broker is no reason to stop: a killed broker stays in the metadata until it is fenced.
func CancelWhenAllUnreachable(ctx context.Context, client *kgo.Client, d *admin.Dialer) (context.Context, func()) {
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
			err = ReachAnyBroker(ctx, client, brokers.NodeIDs())
		}
		if err != nil {
			cancel(err)
		}
	})
	return ctx, func() { cancel(nil); check.Wait() }
}

// NoteCause prints why an application waits, unless diagnose returns "". Each call has a new client, because an
// administrative client would stay with the old source after a switchover.
func (s *ClientSettings) NoteCause(
	ctx context.Context, notes io.Writer, diagnose func(context.Context, *kgo.Client) string,
) {
	// A failure of this client must not end the command.
	observer := &Env{Err: io.Discard, Settings: s, Abort: func(error) {}}
	client, _, err := observer.Connect(GivenBootstrap{})
	if err != nil {
		return // the command's own client has the same settings, and reports the error
	}
	defer client.Close()
	if why := diagnose(ctx, client); why != "" && ctx.Err() == nil {
		fmt.Fprintf(notes, "waiting: %s\n", why)
	}
}

// ReachAnyBroker fails if no broker responds at its advertised address, which means that the addresses are wrong. Some
// brokers that do not respond are just an outage.
func ReachAnyBroker(ctx context.Context, client *kgo.Client, brokers []int32) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	var requests sync.WaitGroup
	defer requests.Wait()
	defer cancel()
	results := make(chan error, len(brokers))
	for _, id := range brokers {
		requests.Go(func() {
			_, err := client.Broker(int(id)).Request(ctx, &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}})
			results <- err
		})
	}
	for range brokers {
		if err = <-results; err == nil {
			break
		}
	}
	return err
}

// WithConnectionFlags adds the flags that selected this cluster to each command of a fix, so that it can be pasted.
func (e *Env) WithConnectionFlags(cmd *cobra.Command, fix string) string {
	prefix := "stele "
	for _, flag := range [][2]string{
		{"bootstrap-server", strings.Join(e.Bootstrap, ",")}, {"command-config", e.CommandConfig}, {"profile",
			e.Profile},
	} {
		if cmd.Flags().Changed(flag[0]) {
			prefix += "--" + flag[0] + " " + humanize.ShellQuote(flag[1]) + " "
		}
	}
	rest, ok := strings.CutPrefix(fix, "stele ")
	if !ok {
		return fix
	}
	return prefix + quotedOrNextStep.ReplaceAllStringFunc(rest, func(match string) string {
		if match == nextStep {
			return " && " + prefix
		}
		return match
	})
}

// nextStep starts each further command of a fix.
const nextStep = " && stele "

// quotedOrNextStep also matches what humanize.ShellQuote writes, because a quoted name can contain nextStep.
var quotedOrNextStep = regexp.MustCompile(`'[^']*'|\\'|` + nextStep)

// GivenBootstrap makes Env.Connect use Env.Bootstrap, whatever the client properties say.
type GivenBootstrap struct{}

// Changed reports that every flag was given.
func (GivenBootstrap) Changed(string) bool { return true }

// DefaultBootstrap is where an unconfigured node listens, and where the commands look for one.
const DefaultBootstrap = "127.0.0.1:9092"
