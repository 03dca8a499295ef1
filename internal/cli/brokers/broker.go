// Package brokers has the commands that describe and change the nodes of a cluster: `stele broker`, `balancer`,
// `cluster` and `quorum`.
package brokers

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// NewCommand returns `stele broker`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "broker",
		Short: "List, add and remove brokers, and take them out of service for maintenance",
		Example: `  stele broker list
  stele broker maintenance 2
  stele broker resume 2
  stele broker remove 4`,
	}
	cmd.AddCommand(newBrokerList(e), newBrokerMaintenance(e), newBrokerResume(e), newBrokerAdd(e), newBrokerRemove(e))
	return cmd
}

// brokerCommand completes a command whose arguments are broker IDs. work runs without a time limit.
func brokerCommand(
	e *command.Env, cmd *cobra.Command, work func(ctx context.Context, client *kgo.Client, ids []int32) error,
) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = cobra.MinimumNArgs(1), cobra.NoFileCompletions
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var ids []int32
		for _, arg := range args {
			id, err := strconv.ParseUint(arg, 10, 31)
			if err != nil {
				return command.Usagef("%s %s: the id of a broker is a number; `stele broker list` shows them",
					command.ShortPath(cmd), arg)
			}
			ids = append(ids, int32(id))
		}
		slices.Sort(ids)
		return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
			return work(ctx, client, slices.Compact(ids))
		})
	}
	return cmd
}

func newBrokerMaintenance(e *command.Env) *cobra.Command {
	var o brokers.MaintenanceOptions
	cmd := brokerCommand(e, &cobra.Command{
		Use:   "maintenance ID...",
		Short: "Move leadership off a broker, if it can be stopped safely",
		Long: `Prepare a broker for a stop. When this command succeeds, the node leads no partition and is not
the active controller, and stopping it interrupts no client. It keeps its replicas, however long
it is down, and stays in maintenance across restarts until stele broker resume.

The request is rejected if the stop would leave a partition without a leader or below
min.insync.replicas, or the quorum without a majority. Brokers that are down, in maintenance or
being removed count as stopped. A topic with one replica, and a cluster of one node, need --force.`,
		Example: `  stele broker maintenance 2
  stele broker maintenance 2 --wait 30m    # in a rolling restart
  stele broker maintenance 1 4 --dry-run   # can this rack be stopped?`,
	}, func(ctx context.Context, client *kgo.Client, ids []int32) error {
		result, err := brokers.StartMaintenance(ctx, client, ids, o, e.PrintProgress)
		if result.Rejected && brokers.CanBeMaintained(result) {
			return fmt.Errorf("%w; --wait waits until it is safe, and --force accepts the outage", err)
		}
		if err != nil {
			return err
		}
		return showMaintenance(e, result, o.DryRun)
	})
	cmd.Flags().BoolVar(&o.Force, "force", false, "start the maintenance even if stopping the node causes an outage")
	cmd.Flags().BoolVar(&o.DryRun, "dry-run", false, "only check whether the node can be stopped safely")
	cmd.Flags().DurationVar(&o.Wait, "wait", 0, "keep trying for this long while the maintenance is rejected as unsafe")
	return cmd
}

func showMaintenance(e *command.Env, result extension.BrokerChanged, dryRun bool) error {
	if e.Output == "json" {
		return e.JSON(result)
	}
	for _, b := range result.Brokers {
		switch isSafe := len(result.Obstacles) == 0; {
		case dryRun && isSafe:
			e.PrintLine("Broker %d can be put into maintenance safely; nothing was changed.", b.ID)
		case dryRun:
			e.PrintLine("Broker %d cannot be stopped without an outage; nothing was changed.", b.ID)
		case isSafe:
			e.PrintLine("Broker %d is in maintenance and can be stopped. Afterwards, run `stele broker resume %[1]d`.",
				b.ID)
		default:
			e.PrintLine("Broker %d is in maintenance, but stopping it causes an outage. Afterwards, run `stele broker "+
				"resume %[1]d`.", b.ID)
		}
		if b.Leaders > 0 && !dryRun {
			e.PrintLine("It still leads %s that no other broker can take over.",
				humanize.Plural(b.Leaders, "partition"))
		}
	}
	for _, risk := range result.Obstacles {
		e.PrintLine("warning: %s", risk)
	}
	return nil
}

func newBrokerResume(e *command.Env) *cobra.Command {
	return brokerCommand(e, &cobra.Command{
		Use:   "resume ID...",
		Short: "End the maintenance of a broker, or cancel its removal",
		Long: `Return a broker to service, whether it is running yet or not. It leads partitions again once its
replicas are in sync. If it was being removed, the balancer moves replicas back to it.`,
		Example: "  stele broker resume 2",
	}, func(ctx context.Context, client *kgo.Client, ids []int32) error {
		result, err := brokers.Change(ctx, client, "resume "+admin.NameBrokers(ids),
			extension.BrokerChange{Action: extension.ResumeService, Brokers: ids})
		if err != nil {
			return err
		}
		return showResumed(e, result)
	})
}

func showResumed(e *command.Env, result extension.BrokerChanged) error {
	if e.Output == "json" {
		return e.JSON(result)
	}
	for _, b := range result.Brokers {
		verdict := "is in service again"
		if !b.Changed {
			verdict = "was already in service"
		}
		if b.Fenced {
			verdict += ", but is fenced: it is down, or still starting"
		}
		e.PrintLine("Broker %d %s.", b.ID, verdict)
	}
	return nil
}

// NewResizer returns a Resizer that has the credentials of the command, and prints its progress.
func NewResizer(e *command.Env, client *kgo.Client) brokers.Resizer {
	return brokers.Resizer{Client: client, Access: e.ControllerAccess(), Progress: e.PrintProgress}
}

func newBrokerAdd(e *command.Env) *cobra.Command {
	var timeout time.Duration
	cmd := brokerCommand(e, &cobra.Command{
		Use:   "add ID...",
		Short: "Wait for new brokers, and add their controllers to the quorum",
		Long: `Wait until the brokers are running, and give those with the controller role a vote, up to five
voters. A broker that was removed may register again with its old disks.

A new node without the controller role needs no command: it joins when it starts, and the
balancer moves replicas to it.`,
		Example: "  stele broker add 2 3",
	}, func(ctx context.Context, client *kgo.Client, ids []int32) error {
		result, err := NewResizer(e, client).Add(ctx, ids, timeout)
		if err != nil {
			return err
		}
		return showAdded(e, result)
	})
	cmd.Flags().DurationVar(&timeout, "wait", 5*time.Minute, "how long to wait for the brokers; 0 for no limit")
	return cmd
}

func showAdded(e *command.Env, result brokers.Resized) error {
	if e.Output == "json" {
		return e.JSON(result)
	}
	for _, b := range result.Brokers {
		if b.Mode == extension.Maintenance {
			e.PrintLine("Broker %d is in the cluster, but in maintenance; `stele broker resume %[1]d` ends that.", b.ID)
		} else {
			e.PrintLine("Broker %d is in the cluster.", b.ID)
		}
	}
	printQuorumChange(e, result, "has")
	e.PrintLine("`stele balancer status` shows the replicas that are moving.")
	return nil
}

func newBrokerRemove(e *command.Env) *cobra.Command {
	var o brokers.RemovalOptions
	var unregisterOnly, force bool
	confirm := &command.Confirmation{Question: "Remove these brokers?"}
	cmd := brokerCommand(e, &cobra.Command{
		Use:   "remove ID...",
		Short: "Move the replicas and the vote off a broker, and unregister it",
		Long: `Remove a broker, running or dead, without losing records or redundancy. The balancer moves its
replicas to other brokers. Then its vote goes to a controller that has none, if there is one, and
it is unregistered. Stop it only after that. Remove several brokers with one command, so that no
replica is copied twice.

The request is rejected at once if the other brokers cannot take the replicas, or the remaining
voters would have no majority. If the command is interrupted, the replicas keep moving; run it
again to finish, or stele broker resume to cancel.

A removed node cannot register again with the same disks, until stele broker add allows it.

--unregister-only is for a cluster whose controllers run Apache Kafka, and for a broker whose disks
held the only replicas. It moves neither replicas nor the vote. The broker must be stopped; it leaves
every ISR, no longer limits feature upgrades, and registers again if it is restarted. This is
rejected while the broker has replicas, which would stay assigned to it, unless --force is given.`,
		Example: "  stele broker remove 4 --dry-run\n  stele broker remove 4 5",
	}, func(ctx context.Context, client *kgo.Client, ids []int32) error {
		if unregisterOnly {
			return unregisterBrokers(ctx, e, client, ids, force, confirm.Previewing)
		}
		o.DryRun = confirm.Previewing
		o.CheckStarted = confirm.DryRun
		result, err := NewResizer(e, client).Remove(ctx, ids, o)
		if err != nil {
			return err
		}
		return showRemoval(e, result, o)
	})
	cmd.PreRunE = func(*cobra.Command, []string) error {
		switch {
		case force && !unregisterOnly:
			return command.Usagef("broker remove: --force needs --unregister-only; " +
				"a removal that moves replicas cannot be forced")
		case unregisterOnly && (o.NoWait || o.IfExists):
			return command.Usagef("broker remove: --unregister-only cannot be combined with --no-wait or --if-exists")
		}
		return nil
	}
	cmd.Flags().BoolVar(&unregisterOnly, "unregister-only", false, "unregister a stopped broker, and move nothing")
	cmd.Flags().BoolVar(&force, "force", false, "with --unregister-only: unregister the broker although it has replicas")
	cmd.Flags().BoolVar(&o.NoWait, "no-wait", false, "return once the replicas start to move; run it again to finish")
	cmd.Flags().BoolVar(&o.IfExists, "if-exists", false, "skip a broker that is not registered")
	return e.Destructive(cmd, confirm)
}

// unregisterBrokers is `stele broker remove --unregister-only`. It stops at the first broker that fails.
func unregisterBrokers(ctx context.Context, e *command.Env, client *kgo.Client, ids []int32, force, dryRun bool) error {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(ids))*admin.RequestTimeout)
	defer cancel()
	if dryRun {
		for _, id := range ids {
			if err := brokers.CheckUnregister(ctx, client, id, force); err != nil {
				return err
			}
		}
		return e.ShowPreview("unregister " + admin.NameBrokers(ids) + ", without moving any replica or vote")
	}
	for _, id := range ids {
		if err := brokers.UnregisterBroker(ctx, client, id, force); err != nil {
			return err
		}
		e.PrintLine("Broker %d is unregistered.", id)
	}
	if e.Output == "json" {
		return e.JSON(map[string]any{"unregistered": ids})
	}
	return nil
}

func showRemoval(e *command.Env, result brokers.Resized, o brokers.RemovalOptions) error {
	if e.Output == "json" {
		return e.JSON(result)
	}
	for _, b := range result.Brokers {
		replicas := humanize.Plural(b.Replicas, "replica")
		switch {
		case b.Removed:
			e.PrintLine("Broker %d is removed. Stop it if it still runs; it cannot register again with the same disks.",
				b.ID)
		case !b.Registered:
			e.PrintLine("Broker %d is not registered.", b.ID)
		case o.DryRun:
			e.PrintLine("Broker %d can be removed, which moves %s; nothing was changed.", b.ID, replicas)
		default:
			e.PrintLine("Broker %d is draining, with %s to move. Run this again without --no-wait to finish.", b.ID,
				replicas)
		}
	}
	if o.DryRun || o.NoWait {
		printQuorumChange(e, result, "would have")
	} else {
		printQuorumChange(e, result, "has")
	}
	return nil
}

// printQuorumChange describes the quorum if its voters have changed, and warns if it has become more fragile.
func printQuorumChange(e *command.Env, result brokers.Resized, verb string) {
	if slices.Equal(result.Voters, result.VotersBefore) {
		return
	}
	tolerates, tolerated := (len(result.Voters)-1)/2, (len(result.VotersBefore)-1)/2
	e.PrintLine("The quorum %s %s (%s), of which %d may fail.", verb, humanize.Plural(len(result.Voters), "voter"),
		humanize.IDs(result.Voters), tolerates)
	if tolerates == 0 && (tolerated > 0 || len(result.Voters) > 1) {
		e.PrintLine("warning: the failure of any voter stops the quorum; " +
			"start more nodes with the controller role, up to three, and run `stele broker add`")
	}
	if !result.VotersAreConfigured {
		e.PrintLine("The nodes' controller.quorum.voters or controller.quorum.bootstrap.servers should list " +
			"these voters.")
	}
}
