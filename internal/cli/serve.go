package cli

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/node/s3store"
	"github.com/stelelog/stele/internal/node/webconsole"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
	"github.com/stelelog/stele/internal/telemetry/profiles"
)

type serveOptions struct {
	configFile string
	set        []string
	dataDir    string
	dirGiven   bool // --data-dir was set explicitly
	logFormat  string
	logLevel   string
	// interactive is set if standard error is a terminal, and no flag asks for a log.
	interactive bool
	// exitDelay is the time between a clean stop of the node and the end of the process.
	exitDelay time.Duration

	// The compatible image sets the remaining fields.

	environ   []string // replaces the process's environment, unless it is nil
	clusterID string   // see config.Sources.ClusterID
	onReady   func(*config.Broker)
}

func newServe(e *env) *cobra.Command {
	var o serveOptions
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run a node: broker, controller, or both",
		Long: `Run a node. By default it is both broker and controller, listens on 127.0.0.1:9092 (clients)
and 127.0.0.1:9093 (controller), and stores data in ./stele-data, which it formats on first start.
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
				return usagef("--exit-delay is %v; pass 0 or a positive duration, such as 5s", o.exitDelay)
			}
			o.dirGiven = cmd.Flags().Changed("data-dir")
			asksForLog := cmd.Flags().Changed("log-format") || cmd.Flags().Changed("log-level")
			o.interactive = isTerminal(e.err) && !asksForLog
			return e.serve(cmd.Context(), o)
		},
	}
	flags := cmd.Flags()
	o.nodeFlags(cmd)
	flags.StringVar(&o.logFormat, "log-format", "text", "text or json")
	flags.StringVar(&o.logLevel, "log-level", "info", "debug, info, warn or error")
	flags.DurationVar(&o.exitDelay, "exit-delay", 0, "after a clean stop, wait this long before exiting; for Kubernetes pods")
	completeFlag(cmd, "log-format", "text", "json")
	completeFlag(cmd, "log-level", "debug", "info", "warn", "error")
	return cmd
}

// sources returns the inputs of the configuration, except for the file.
func (o serveOptions) sources() config.Sources {
	sources := config.Sources{
		Set: o.set, Env: o.environ, DataDir: o.dataDir, ReadFile: os.ReadFile, ClusterID: o.clusterID,
	}
	if sources.Env == nil {
		sources.Env = os.Environ()
	}
	sources.Container = sources.Getenv("STELE_CONTAINER") == "true"
	return sources
}

func (o serveOptions) parse() (*config.Broker, []config.Warning, error) {
	sources := o.sources()
	if sources.Container && !o.dirGiven {
		sources.DataDir = ""
	}
	if sources.Container {
		file, err := sources.ContainerFile(o.configFile)
		if err != nil {
			return nil, nil, usageError{err}
		}
		o.configFile = file
	}
	sources.FileName = o.configFile
	if o.isDevelopment() {
		// In development, a new group need not wait for more members.
		sources.File, sources.FileName = "group.initial.rebalance.delay.ms=0", "default"
	} else if o.configFile != "" {
		text, err := os.ReadFile(o.configFile)
		if err != nil {
			return nil, nil, usagef("--config: %w", err)
		}
		sources.File = string(text)
	}
	c, warnings, err := config.Parse(sources)
	if err != nil {
		return nil, warnings, usageError{err}
	}
	// a deliberate override
	set := slices.ContainsFunc(o.set, func(s string) bool { return strings.HasPrefix(s, "log.dirs=") })
	if dirs, _ := c.Given("log.dirs"); o.dirGiven && !set && dirs != o.dataDir {
		warnings = append(warnings, config.Warning{
			Source: "--data-dir", Name: "log.dirs",
			Message: "ignored because log.dirs or log.dir is set; use --set log.dirs=" + o.dataDir + " to override it",
		})
	}
	return c, warnings, nil
}

// isDevelopment reports whether the node is unconfigured: it has no file, no --set and no quorum in its environment.
func (o serveOptions) isDevelopment() bool {
	return o.configFile == "" && len(o.set) == 0 && !slices.ContainsFunc(o.sources().Env, setsQuorum)
}

func setsQuorum(variable string) bool { return strings.Contains(variable, "_CONTROLLER_QUORUM_") }

// serve runs a node until ctx is done or the node fails.
func (e *env) serve(ctx context.Context, o serveOptions) error {
	var format kafkaFormatArgs
	if sources := o.sources(); sources.Container {
		var err error
		if format, err = containerFormatArgs(sources.Getenv(formatVariable)); err != nil {
			return err
		}
		o.clusterID, o.configFile = format.clusterID, cmp.Or(o.configFile, format.config)
	}
	c, warnings, err := o.parse()
	if err != nil {
		return err
	}
	startFile, err := e.loadStartFile(o.sources().Getenv)
	if err != nil {
		return err
	}
	// A container can have a terminal, but programs read its log, and its addresses and paths are not the user's.
	welcomes := o.interactive && o.isDevelopment() && !o.sources().Container
	if welcomes {
		o.logLevel = "warn"
	}
	logger, level, err := metrics.NewLogger(e.err, o.logFormat, o.logLevel)
	if err != nil {
		return usageError{err}
	}
	logger = events.LimitLog(logger)
	for _, w := range warnings {
		logger.Warn("configuration warning", "source", w.Source, "name", w.Name, "cause", w.Message)
	}
	backgroundCtx, stopBackground := context.WithCancel(ctx)
	var background sync.WaitGroup
	shortages := make(chan struct{}, 1)
	background.Go(func() { manageMemory(backgroundCtx, shortages) })
	defer background.Wait()
	defer stopBackground()

	options := node.Options{
		LogLevel: level, MemoryLimit: memoryLimit(), CollectGarbage: true, Profiles: profiles.Handler(),
		Console: webconsole.New, Stores: stores, Format: format.options, MemoryShortages: shortages,
		AWSIdentity: s3store.AWSIdentity,
	}
	options.OnReady = func(n *node.Node) {
		background.Go(func() {
			// Whoever waits for the output of onReady, as Testcontainers does, then finds the file's topics.
			if startFile != nil {
				startFile.applyAsBroker(backgroundCtx, n, logger)
			}
			if o.onReady != nil {
				o.onReady(c)
			}
			if welcomes {
				printWelcome(e.err, c, n)
			}
		})
	}
	err = node.Run(ctx, c, logger, options)
	if errors.Is(err, datadir.ErrFormatOptions) {
		return usagef("%s: %w", formatVariable, err)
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
