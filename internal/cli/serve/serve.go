// Package serve has the commands that prepare and run nodes: `stele serve`, `init`, `dev`, `temp`, `ready`, `storage`
// and `pod`. It also has `stele compat`, which stands in for Kafka's scripts in the compatible image.
package serve

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	applycmd "github.com/stelelog/stele/internal/cli/apply"
	backupcmd "github.com/stelelog/stele/internal/cli/backup"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/memory"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/node/s3store"
	"github.com/stelelog/stele/internal/node/schemaregistry"
	"github.com/stelelog/stele/internal/node/webconsole"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
	"github.com/stelelog/stele/internal/telemetry/profiles"
)

type serveOptions struct {
	command.NodeSettings
	logFormat string
	logLevel  string
	// interactive is set if standard error is a terminal, and no flag asks for a log.
	interactive bool
	// exitDelay is the time between a clean stop of the node and the end of the process.
	exitDelay time.Duration
	// onReady is set only by the compatible image.
	onReady func(*config.Broker)
}

// NewCommand returns `stele serve`.
func NewCommand(e *command.Env) *cobra.Command {
	var o serveOptions
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run a node: broker, controller, or both",
		Long: `Run a node. By default it is both broker and controller, listens on 127.0.0.1:9092 (clients)
and 127.0.0.1:9093 (controller), and stores data in ./stele-data, which it formats on first start.
Without --config and --set, it also serves a schema registry on 127.0.0.1:8081.
In a terminal, such a development node prints a welcome, and logs only warnings and errors.
--log-level info shows its whole log.

Settings have Kafka's names. In order of precedence they come from --set, the environment
(num.partitions is STELE_NUM_PARTITIONS), the --config file, and the defaults. With
STELE_CONTAINER=true, as in the container image, the variables of the apache/kafka image work too,
and STORAGE_FORMAT_ARGS holds options of stele storage format for the first start.

If STELE_APPLY names a file of stele apply, a broker applies that file once it is ready.`,
		Example: `  stele serve
  stele serve --data-dir /var/lib/stele --set num.partitions=6
  stele serve --config server.properties
  stele serve --set listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://127.0.0.1:9093 \
              --set advertised.listeners=PLAINTEXT://broker-1.example.com:9092`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.exitDelay < 0 {
				return command.Usagef("--exit-delay is %v; pass 0 or a positive duration, such as 5s", o.exitDelay)
			}
			o.DirGiven = cmd.Flags().Changed("data-dir")
			asksForLog := cmd.Flags().Changed("log-format") || cmd.Flags().Changed("log-level")
			o.interactive = command.IsTerminal(e.Err) && !asksForLog
			return serve(cmd.Context(), e, o)
		},
	}
	flags := cmd.Flags()
	o.AddFlags(cmd)
	flags.StringVar(&o.logFormat, "log-format", "text", "text or json")
	flags.StringVar(&o.logLevel, "log-level", "info", "debug, info, warn or error")
	flags.DurationVar(&o.exitDelay, "exit-delay", 0, "after a clean stop, wait this long before exiting; for Kubernetes pods")
	command.CompleteFlag(cmd, "log-format", "text", "json")
	command.CompleteFlag(cmd, "log-level", "debug", "info", "warn", "error")
	return cmd
}

// serve runs a node until ctx is done or the node fails.
func serve(ctx context.Context, e *command.Env, o serveOptions) error {
	var format kafkaFormatArgs
	if sources := o.Sources(); sources.Container {
		var err error
		if format, err = containerFormatArgs(sources.Getenv(formatVariable)); err != nil {
			return err
		}
		o.ClusterID, o.ConfigFile = format.clusterID, cmp.Or(o.ConfigFile, format.config)
	}
	c, warnings, err := o.Parse()
	if err != nil {
		return err
	}
	startFile, err := applycmd.LoadStartFile(e, o.Sources().Getenv)
	if err != nil {
		return err
	}
	// A container can have a terminal, but programs read its log, and its addresses and paths are not the user's.
	welcomes := o.interactive && o.IsDevelopment() && !o.Sources().Container
	if welcomes {
		o.logLevel = "warn"
	}
	logger, level, err := metrics.NewLogger(e.Err, o.logFormat, o.logLevel)
	if err != nil {
		return command.AsUsage(err)
	}
	logger = events.LimitLog(logger)
	for _, w := range warnings {
		logger.Warn("configuration warning", "source", w.Source, "name", w.Name, "cause", w.Message)
	}
	backgroundCtx, stopBackground := context.WithCancel(ctx)
	var background sync.WaitGroup
	shortages := make(chan struct{}, 1)
	background.Go(func() { memory.Manage(backgroundCtx, shortages) })
	defer background.Wait()
	defer stopBackground()

	options := node.Options{
		LogLevel: level, MemoryLimit: memory.Limit(), CollectGarbage: true, Profiles: profiles.Handler(),
		Console: webconsole.New, Stores: backupcmd.Stores, Format: format.options, MemoryShortages: shortages,
		AWSIdentity: s3store.AWSIdentity, Release: e.Release, Registry: schemaregistry.New,
	}
	if o.IsDevelopment() {
		options.DefaultRegistryAddress = "127.0.0.1:8081"
		// A container's ports are reached from outside its own loopback interface.
		if o.Sources().Container {
			options.DefaultRegistryAddress = ":8081"
		}
	}
	options.OnReady = func(n *node.Node) {
		background.Go(func() {
			// Whoever waits for the output of onReady, as Testcontainers does, then finds the file's topics.
			if startFile != nil {
				startFile.RunAsBroker(backgroundCtx, n, logger)
			}
			if o.onReady != nil {
				o.onReady(c)
			}
			if welcomes {
				printWelcome(e.Err, c, n)
			}
		})
	}
	err = node.Run(ctx, c, logger, options)
	if errors.Is(err, datadir.ErrFormatOptions) {
		return command.Usagef("%s: %w", formatVariable, err)
	}
	if err == nil && o.exitDelay > 0 {
		// A pod loses its address when its process ends, and packets for that address are then dropped. A Java producer that
		// still takes this node for its coordinator would wait 10 seconds for a connection. While the address exists, the
		// connection is refused, and the producer finds the new coordinator at once.
		untilNextSignal, stop := signal.NotifyContext(context.WithoutCancel(ctx), os.Interrupt, syscall.SIGTERM)
		defer stop()
		logger.Info("waiting before the exit", "delay", o.exitDelay.String())
		chans.Sleep(untilNextSignal, o.exitDelay)
	}
	return err
}
