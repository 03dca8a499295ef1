package serve

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/embedded/azure"
	"github.com/stelelog/stele/embedded/gcs"
	"github.com/stelelog/stele/embedded/s3"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/node"
)

// tempAddress is the line that stele temp prints.
type tempAddress struct {
	BootstrapServers string `json:"bootstrapServers"`
	PID              int    `json:"pid"`
}

// NewTempCommand returns `stele temp`.
func NewTempCommand(e *command.Env) *cobra.Command {
	var brokers int
	var topics, settings []string
	cmd := &cobra.Command{
		Use:   "temp",
		Short: "Run a temporary node on free ports, for tests",
		Long: `Run a temporary node on free loopback ports, for the tests of a program in any language. When it
serves clients and the topics exist, it prints one line of JSON and nothing more:

  {"bootstrapServers":"127.0.0.1:40231","pid":4711}

It stops and deletes its data when the process that started it ends, or on SIGTERM, SIGINT or
SIGHUP. Warnings and errors go to standard error. Unlike in stele serve, nothing is synced to
disk, a new group does not wait for more members, and the environment holds no settings.`,
		Example: `  stele temp
  stele temp --topic orders:3 --topic payments --set auto.create.topics.enable=false
  stele temp --brokers 3`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o, err := tempOptions(brokers, topics, settings)
			if err != nil {
				return err
			}
			return temp(cmd.Context(), e, o)
		},
	}
	flags := cmd.Flags()
	flags.IntVar(&brokers, "brokers", 1, "number of brokers, 1 to 32")
	flags.StringArrayVarP(&topics, "topic", "t", nil, "topic to create, as NAME or NAME:PARTITIONS; may be repeated")
	flags.StringArrayVarP(&settings, "set", "s", nil, "setting name=value; may be repeated")
	return cmd
}

func tempOptions(brokers int, topics, settings []string) (embedded.Options, error) {
	o := embedded.Options{
		Brokers: brokers, Settings: map[string]string{}, Parts: []embedded.Part{s3.Part(), azure.Part(), gcs.Part()},
	}
	if brokers < 1 || brokers > 32 {
		return o, command.Usagef("--brokers %d: expected 1 to 32", brokers)
	}
	for _, topic := range topics {
		name, count, hasCount := strings.Cut(topic, ":")
		partitions, err := strconv.ParseInt(count, 10, 32)
		if hasCount && (err != nil || partitions < 1) {
			return o, command.Usagef("--topic %s: write NAME or NAME:PARTITIONS, such as orders:3", topic)
		}
		o.Topics = append(o.Topics, embedded.Topic{Name: name, Partitions: int32(partitions)})
	}
	given, err := command.ParseSettings(settings)
	for name, value := range given {
		// The temporary nodes serve no HTTP. Package embedded would reject these settings without its console.
		if !node.IsConsoleSetting(name) {
			o.Settings[name] = *value
		}
	}
	return o, err
}

// parentCheckInterval is how soon stele temp notices that its parent has ended. Linux could send a signal instead, but
// does so when the parent's thread ends, which in a JVM can be long before the tests do.
const parentCheckInterval = 100 * time.Millisecond

// inTermsOfFlags adapts the errors of package embedded.
var inTermsOfFlags = strings.NewReplacer("embedded: ", "", "Options.Settings", "--set", "the package", "stele temp")

func temp(ctx context.Context, e *command.Env, o embedded.Options) error {
	parent := os.Getppid()
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP)
	defer stop()
	o.Logger = slog.New(slog.NewTextHandler(e.Err, &slog.HandlerOptions{Level: slog.LevelWarn}))
	cluster, err := embedded.Start(ctx, o)
	if err != nil {
		return errors.New(inTermsOfFlags.Replace(err.Error()))
	}
	// If the parent ended before its ID was read, its end of the pipe is closed and this fails.
	err = json.NewEncoder(e.Out).Encode(tempAddress{cluster.BootstrapServers(), os.Getpid()})
	for err == nil && ctx.Err() == nil && os.Getppid() == parent {
		chans.Sleep(ctx, parentCheckInterval)
	}
	return errors.Join(err, cluster.Close())
}
