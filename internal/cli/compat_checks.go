package cli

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
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
)

// compatNetcat is nc -z HOST PORT, which succeeds if the port accepts a connection.
func (e *env) compatNetcat(ctx context.Context, args []string) error {
	flags := newToolFlags("nc")
	flags.BoolP("zero", "z", false, "")
	flags.BoolP("nodns", "n", false, "")
	isVerbose := flags.BoolP("verbose", "v", false, "")
	seconds := flags.UintP("wait", "w", 10, "")
	if err := flags.Parse(args); err != nil || flags.NArg() != 2 {
		return usagef("nc -z in this image has only one form: use `nc -z [-v] [-w SECONDS] HOST PORT`")
	}
	dialer := net.Dialer{Timeout: time.Duration(*seconds) * time.Second}
	conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(flags.Arg(0), flags.Arg(1)))
	if err != nil {
		return err
	}
	if *isVerbose {
		fmt.Fprintf(e.err, "Connected to %s.\n", conn.RemoteAddr())
	}
	return conn.Close()
}

// compatCub is cub kafka-ready -b ADDRESS BROKERS SECONDS, which waits until a cluster has that many brokers.
func (e *env) compatCub(cmd *cobra.Command, args []string) error {
	c := e.newToolConnection("cub")
	c.alias(map[string]string{"bootstrap_broker_list": "bootstrap-server", "config": "command-config"})
	flagsErr := c.flags.Parse(args)
	brokers, brokersErr := strconv.Atoi(c.flags.Arg(1))
	seconds, secondsErr := strconv.Atoi(c.flags.Arg(2))
	if c.flags.Arg(0) != "kafka-ready" || errors.Join(flagsErr, brokersErr, secondsErr) != nil {
		return usagef("cub in this image has only one form: use `cub kafka-ready -b ADDRESS [-c FILE] BROKERS SECONDS`")
	}
	if err := e.useToolAddress(c, "stele doctor"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), time.Duration(seconds)*time.Second)
	defer cancel()
	awaitListener(ctx, e.bootstrap)
	found := 0
	for {
		cluster, err := e.toolMetadata(ctx, c)
		if _, isUsage := errors.AsType[usageError](err); isUsage {
			return err
		}
		found = max(found, len(cluster.Brokers))
		if found >= brokers {
			return nil
		}
		if !chans.Sleep(ctx, brokerRetry) {
			return errors.Join(fmt.Errorf("%s has %s after %d s, expected %d", c.bootstrap,
				humanize.Plural(found, "broker"), seconds, brokers), err)
		}
	}
}

// compatCluster is kafka-cluster.sh cluster-id.
func (e *env) compatCluster(cmd *cobra.Command, args []string) error {
	if len(args) == 0 || args[0] != "cluster-id" {
		return usagef("kafka-cluster in this image supports only cluster-id: use `stele cluster`")
	}
	c := e.newToolConnection("kafka-cluster")
	c.alias(map[string]string{"config": "command-config"})
	if err := e.parseTool(c, args[1:], "stele cluster describe"); err != nil {
		return err
	}
	awaitListener(cmd.Context(), e.bootstrap)
	cluster, err := e.toolMetadata(cmd.Context(), c)
	if err != nil {
		return err
	}
	e.printLine("Cluster ID: %s", cluster.Cluster)
	return nil
}

// toolMetadata returns the ID and the brokers of the cluster that a tool's options name.
func (e *env) toolMetadata(ctx context.Context, c *toolConnection) (cluster kadm.Metadata, err error) {
	err = e.withClient(ctx, c.flags, func(ctx context.Context, client *kgo.Client) error {
		if cluster, err = kadm.NewClient(client).BrokerMetadata(ctx); err != nil {
			return admin.WrapError("list the brokers", err)
		}
		return nil
	})
	return cluster, err
}
