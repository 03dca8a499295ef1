package serve

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/cli/command"
)

// consoleTool holds the options that Kafka's console producer and console consumer share.
type consoleTool struct {
	*toolConnection
	// command is the stele command that does the work: produce or consume.
	command     string
	topic       string
	assignments []string
}

func newConsoleTool(e *command.Env, script, command string) *consoleTool {
	c := &consoleTool{toolConnection: newToolConnection(e, script), command: command}
	c.flags.StringVar(&c.topic, "topic", "", "")
	c.flags.StringArrayVar(&c.assignments, "property", nil, "")
	c.alias(map[string]string{
		"broker-list": "bootstrap-server", "producer.config": "command-config", "consumer.config": "command-config",
		"reader-property": "property", "formatter-property": "property",
	})
	return c
}

// parseConsoleTool parses the options. properties has the supported names of --property with their defaults, and receives
// the given values.
func parseConsoleTool(e *command.Env, c *consoleTool, args []string, properties map[string]string) error {
	if err := parseTool(e, c.toolConnection, args, "stele "+c.command); err != nil {
		return err
	}
	if c.topic == "" {
		return command.Usagef("%s needs --topic", c.flags.Name())
	}
	for _, assignment := range c.assignments {
		name, value, _ := strings.Cut(assignment, "=")
		if _, isSupported := properties[name]; !isSupported {
			return command.Usagef("%s in this image does not support the property %s: use `stele %s`", c.flags.Name(),
				name, c.command)
		}
		properties[name] = value
	}
	return nil
}

// runConsoleTool waits for a broker, as Kafka's tools do, and runs the tool's command with the given flags.
func runConsoleTool(e *command.Env, cmd *cobra.Command, c *consoleTool, flags []string) error {
	awaitListener(cmd.Context(), e.Bootstrap)
	args := []string{c.command, c.topic, "--bootstrap-server", strings.Join(e.Bootstrap, ",")}
	return runCommand(cmd, append(args, flags...))
}

// compatProducer is kafka-console-producer.sh.
func compatProducer(e *command.Env, cmd *cobra.Command, args []string) error {
	c := newConsoleTool(e, "kafka-console-producer", "produce")
	acks := c.flags.String("request-required-acks", "all", "")
	codec := c.flags.String("compression-codec", "none", "")
	c.flags.Bool("sync", false, "") // stele produce always keeps the order, and fails if a record is not written
	properties := map[string]string{"parse.key": "false", "key.separator": "\t", "null.marker": ""}
	if err := parseConsoleTool(e, c, args, properties); err != nil {
		return err
	}
	flags := []string{"--acks", *acks, "--compression", *codec, "--null", properties["null.marker"]}
	if strings.EqualFold(properties["parse.key"], "true") {
		flags = append(flags, "--key-separator", properties["key.separator"])
	}
	return runConsoleTool(e, cmd, c, flags)
}

// compatConsumer is kafka-console-consumer.sh.
func compatConsumer(e *command.Env, cmd *cobra.Command, args []string) error {
	c := newConsoleTool(e, "kafka-console-consumer", "consume")
	fromBeginning := c.flags.Bool("from-beginning", false, "")
	count := c.flags.Uint("max-messages", 0, "")
	group := c.flags.String("group", "", "")
	isolation := c.flags.String("isolation-level", "read_uncommitted", "")
	properties := map[string]string{"print.key": "false", "key.separator": "\t"}
	if err := parseConsoleTool(e, c, args, properties); err != nil {
		return err
	}
	from := "latest"
	if *fromBeginning {
		from = "earliest"
	}
	format := "%v"
	if strings.EqualFold(properties["print.key"], "true") {
		format = "%k" + strings.ReplaceAll(properties["key.separator"], "%", "%%") + "%v"
	}
	return runConsoleTool(e, cmd, c, []string{
		"--from", from, "--format", format, "--count", fmt.Sprint(*count), "--group", *group, "--isolation", *isolation,
	})
}
