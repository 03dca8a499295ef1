package serve

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
)

// The compatible image has the scripts of the apache/kafka and confluentinc/cp-kafka images, for Testcontainers, health
// checks and init containers. Each script is a link to one wrapper, which calls `stele compat NAME ARGUMENT...`.

// compatTools are the scripts that work, by their name without .sh.
var compatTools = map[string]func(e *command.Env, cmd *cobra.Command, args []string) error{
	"kafka-server-start":        compatServerStart,
	"kafka-storage":             compatStorage,
	"kafka-topics":              compatTopics,
	"kafka-broker-api-versions": compatAPIVersions,
	"kafka-console-producer":    compatProducer,
	"kafka-console-consumer":    compatConsumer,
	"kafka-cluster":             compatCluster,
	"cub":                       compatCub,
	"zookeeper-server-start":    compatZooKeeper,
}

// compatReplacements names the command to use instead of each script that does not work.
var compatReplacements = map[string]string{
	"kafka-acls":                "stele acl",
	"kafka-configs":             "stele config",
	"kafka-consumer-groups":     "stele group",
	"kafka-delegation-tokens":   "stele token",
	"kafka-dump-log":            "stele log dump",
	"kafka-features":            "stele cluster features",
	"kafka-get-offsets":         "stele topic describe",
	"kafka-leader-election":     "stele partition elect",
	"kafka-metadata-quorum":     "stele quorum",
	"kafka-reassign-partitions": "stele partition reassign",
	"kafka-transactions":        "stele txn",
}

// CompatScripts returns the names of the scripts in the compatible image, without .sh.
func CompatScripts() []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(compatTools)), maps.Keys(compatReplacements))
	slices.Sort(names)
	return names
}

// NewCompatCommand returns `stele compat`.
func NewCompatCommand(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:                "compat SCRIPT [ARGUMENT...]",
		Short:              "Stand in for one of Kafka's scripts in the compatible image",
		Example:            "  stele compat kafka-topics --bootstrap-server localhost:9092 --list",
		Hidden:             true,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 || args[0] == "--help" {
				return cmd.Help()
			}
			name := strings.TrimSuffix(args[0], ".sh")
			switch name {
			case "launch": // the image's own command, and the last step of Confluent's
				return compatServe(cmd.Context(), e, serveOptions{})
			case "nc":
				return compatNetcat(cmd.Context(), e, args[1:])
			}
			if tool, ok := compatTools[name]; ok {
				return tool(e, cmd, args[1:])
			}
			if replacement, ok := compatReplacements[name]; ok {
				return command.Usagef("this image does not have %s: use `%s`", args[0], replacement)
			}
			return command.Usagef("this image does not have %s: see `stele --help`", args[0])
		},
	}
}

// runCommand runs the stele command to which a script's options were converted.
func runCommand(compat *cobra.Command, args []string) error {
	compat.Root().SetArgs(args)
	return compat.Root().ExecuteContext(compat.Context())
}

// newToolFlags returns an empty set of options for a script.
func newToolFlags(script string) *pflag.FlagSet {
	flags := pflag.NewFlagSet(script, pflag.ContinueOnError)
	flags.SetOutput(io.Discard)
	return flags
}

// parseToolFlags parses the options of a script. replacement is the command for the forms that it does not support.
func parseToolFlags(flags *pflag.FlagSet, args []string, replacement string) error {
	args = slices.Clone(args)
	for i, arg := range args {
		args[i] = unabbreviated(flags, arg)
	}
	err := flags.Parse(args)
	if err == nil && flags.NArg() > 0 {
		err = fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if err != nil {
		return command.Usagef("%s in this image supports only its common forms (%s): use `%s`; see `%[3]s --help`",
			flags.Name(), command.ParserName.ReplaceAllString(err.Error(), ""), replacement)
	}
	return nil
}

// unabbreviated completes an option, such as --partition, that is the start of exactly one. Kafka's tools allow that.
func unabbreviated(flags *pflag.FlagSet, arg string) string {
	start, isOption := strings.CutPrefix(arg, "--")
	if !isOption || flags.Lookup(start) != nil {
		return arg
	}
	var matches []string
	flags.VisitAll(func(f *pflag.Flag) {
		if strings.HasPrefix(f.Name, start) {
			matches = append(matches, "--"+f.Name)
		}
	})
	if len(matches) != 1 {
		return arg
	}
	return matches[0]
}

// startedLines are the lines of Kafka's log that Testcontainers modules and scripts wait for, with a place for the node
// ID.
const startedLines = `[BrokerLifecycleManager id=%[1]d] Transitioning from RECOVERY to RUNNING.
[KafkaServer id=%[1]d] started
[KafkaRaftServer nodeId=%[1]d] Kafka Server started
`

// compatServerStart is kafka-server-start.sh FILE [--override NAME=VALUE]...
func compatServerStart(e *command.Env, cmd *cobra.Command, args []string) error {
	if len(args) == 0 || strings.HasPrefix(args[0], "-") {
		return command.Usagef("kafka-server-start in this image takes a file and then only --override: " +
			"use `stele serve`")
	}
	o := serveOptions{NodeSettings: command.NodeSettings{ConfigFile: args[0]}}
	flags := newToolFlags("kafka-server-start")
	flags.StringArrayVar(&o.Set, "override", nil, "")
	if err := parseToolFlags(flags, args[1:], "stele serve"); err != nil {
		return err
	}
	return compatServe(cmd.Context(), e, o)
}

func compatServe(ctx context.Context, e *command.Env, o serveOptions) error {
	o.logFormat, o.logLevel, o.Environ = "text", "info", withoutOwnZooKeeper(os.Environ())
	o.onReady = func(c *config.Broker) { fmt.Fprintf(e.Out, startedLines, c.Int(config.NodeID)) }
	return serve(ctx, e, o)
}

var loopbackAddress = regexp.MustCompile(`^(localhost|127\.0\.0\.1):\d+$`)

// withoutOwnZooKeeper converts the variables of a broker that runs ZooKeeper in its own container, as some modules do by
// default, to those of a single node that is its own controller. Any other ZooKeeper may serve several brokers, each of
// which would then be a cluster of its own, so package config rejects it.
func withoutOwnZooKeeper(environ []string) []string {
	getenv := config.Sources{Env: environ}.Getenv
	if !loopbackAddress.MatchString(getenv("KAFKA_ZOOKEEPER_CONNECT")) || getenv("KAFKA_PROCESS_ROLES") != "" {
		return environ
	}
	var converted []string
	for _, pair := range environ {
		switch name, _, _ := strings.Cut(pair, "="); name {
		case "KAFKA_ZOOKEEPER_CONNECT":
			continue
		case "KAFKA_LISTENERS":
			pair += ",CONTROLLER://127.0.0.1:0"
		case "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP":
			pair += ",CONTROLLER:PLAINTEXT"
		}
		converted = append(converted, pair)
	}
	return converted
}

func compatZooKeeper(e *command.Env, _ *cobra.Command, _ []string) error {
	e.PrintLine("ZooKeeper is not started: Stele is its own controller")
	return nil
}

// compatStorage is kafka-storage.sh with the commands random-uuid, info and format.
func compatStorage(e *command.Env, cmd *cobra.Command, args []string) error {
	switch {
	case slices.Equal(args, []string{"random-uuid"}):
		e.PrintLine("%s", kafka.NewUUID(rand.Reader))
		return nil
	case len(args) > 0 && args[0] == "info":
		return runCommand(cmd, append([]string{"storage"}, args...))
	case len(args) == 0 || args[0] != "format":
		return command.Usagef("kafka-storage in this image supports only format, info and random-uuid: " +
			"use `stele storage`")
	}
	format, err := parseKafkaFormatArgs("kafka-storage format", args[1:])
	if err != nil {
		return err
	}
	return formatStorage(e, command.NodeSettings{ConfigFile: format.config, ClusterID: format.clusterID},
		format.options)
}
