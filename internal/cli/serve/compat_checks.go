package serve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// compatNetcat is nc -z HOST PORT, which succeeds if the port accepts a connection.
func compatNetcat(ctx context.Context, e *command.Env, args []string) error {
	flags := newToolFlags("nc")
	flags.BoolP("zero", "z", false, "")
	flags.BoolP("nodns", "n", false, "")
	isVerbose := flags.BoolP("verbose", "v", false, "")
	seconds := flags.UintP("wait", "w", 10, "")
	if err := flags.Parse(args); err != nil || flags.NArg() != 2 {
		return command.Usagef("nc -z in this image has only one form: use `nc -z [-v] [-w SECONDS] HOST PORT`")
	}
	dialer := net.Dialer{Timeout: time.Duration(*seconds) * time.Second}
	conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(flags.Arg(0), flags.Arg(1)))
	if err != nil {
		return err
	}
	if *isVerbose {
		fmt.Fprintf(e.Err, "Connected to %s.\n", conn.RemoteAddr())
	}
	return conn.Close()
}

// compatCub is cub kafka-ready -b ADDRESS BROKERS SECONDS, which waits until a cluster has that many brokers.
func compatCub(e *command.Env, cmd *cobra.Command, args []string) error {
	c := newToolConnection(e, "cub")
	c.alias(map[string]string{"bootstrap_broker_list": "bootstrap-server", "config": "command-config"})
	flagsErr := c.flags.Parse(args)
	brokers, brokersErr := strconv.Atoi(c.flags.Arg(1))
	seconds, secondsErr := strconv.Atoi(c.flags.Arg(2))
	if c.flags.Arg(0) != "kafka-ready" || errors.Join(flagsErr, brokersErr, secondsErr) != nil {
		return command.Usagef("cub in this image has only one form: " +
			"use `cub kafka-ready -b ADDRESS [-c FILE] BROKERS SECONDS`")
	}
	if err := useToolAddress(e, c, "stele doctor"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), time.Duration(seconds)*time.Second)
	defer cancel()
	awaitListener(ctx, e.Bootstrap)
	found := 0
	var err error
	for range admin.Attempts(ctx, admin.NoTimeout) {
		var cluster kadm.Metadata
		cluster, err = toolMetadata(ctx, e, c)
		if command.IsUsage(err) {
			return err
		}
		found = max(found, len(cluster.Brokers))
		if found >= brokers {
			return nil
		}
	}
	return errors.Join(fmt.Errorf("%s has %s after %d s, expected %d", c.bootstrap, humanize.Plural(found, "broker"),
		seconds, brokers), err)
}

// compatCluster is kafka-cluster.sh cluster-id.
func compatCluster(e *command.Env, cmd *cobra.Command, args []string) error {
	if len(args) == 0 || args[0] != "cluster-id" {
		return command.Usagef("kafka-cluster in this image supports only cluster-id: use `stele cluster`")
	}
	c := newToolConnection(e, "kafka-cluster")
	c.alias(map[string]string{"config": "command-config"})
	if err := parseTool(e, c, args[1:], "stele cluster describe"); err != nil {
		return err
	}
	awaitListener(cmd.Context(), e.Bootstrap)
	cluster, err := toolMetadata(cmd.Context(), e, c)
	if err != nil {
		return err
	}
	e.PrintLine("Cluster ID: %s", cluster.Cluster)
	return nil
}

// toolMetadata returns the ID and the brokers of the cluster that a tool's options name.
func toolMetadata(ctx context.Context, e *command.Env, c *toolConnection) (cluster kadm.Metadata, err error) {
	err = e.WithClient(command.Invocation(ctx, c.flags), command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		if cluster, err = kadm.NewClient(client).BrokerMetadata(ctx); err != nil {
			return admin.WrapError("list the brokers", err)
		}
		return nil
	})
	return cluster, err
}
