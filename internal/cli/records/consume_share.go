package records

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/cli/command"
)

// shareFetchRecords is the most records that one fetch locks.
const shareFetchRecords = 500

// shareFetchWait is short because the client fetches from one broker at a time, also from those without records.
const shareFetchWait = 50 * time.Millisecond

var acknowledgements = map[string]kgo.AckStatus{
	"accept": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject,
}

// consumeShare prints records as a member of a share group, and acknowledges each after it has been printed.
func consumeShare(
	e *command.Env, cmd *cobra.Command, o consumeOptions, notes io.Writer, print func(io.Writer, *kgo.Record) error,
) error {
	for _, flag := range []string{"group", "from", "partition", "isolation", "stop-at-end"} {
		if cmd.Flags().Changed(flag) {
			return command.Usagef("--share-group and --%s cannot be combined: "+
				"the group's settings share.auto.offset.reset and share.isolation.level select the records", flag)
		}
	}
	status, ok := acknowledgements[o.acknowledge]
	if !ok || o.count < 0 {
		return command.Usagef("expected accept, release or reject for --acknowledge, and no negative --count")
	}
	ctx := cmd.Context()
	err := e.WithClient(command.Invocation(ctx, cmd.Flags()), command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		ends, err := admin.ListOffsets(ctx, kadm.NewClient(client).ListEndOffsets, o.topics...)
		if err = cmp.Or(err, ends.Error()); err != nil {
			return admin.WrapError(consuming(o), err)
		}
		// The client would retry its join forever. Other errors are left to the join.
		if g, err := groups.Describe(ctx, client, o.shareGroup); err == nil && g.Protocol != groups.ShareProtocol {
			return fmt.Errorf("%s: the group %s exists and is not a share group; choose another name, or delete it",
				consuming(o), o.shareGroup)
		}
		return nil
	})
	if err != nil {
		return o.noteInterrupt(ctx, notes, err)
	}
	stop := noteIfTurnedAway(ctx, e.Settings, notes)
	defer stop()
	// A record that is fetched and not printed loses a delivery attempt, so fetches get smaller towards the end. A
	// client's fetch size is fixed; the steep reduction limits the number of clients to four.
	for remaining := cmp.Or(o.count, math.MaxInt64); remaining > 0 && err == nil; {
		size := min(max(1, remaining/16), shareFetchRecords)
		remaining, err = shareMember(e, cmd, o, size, remaining, status, notes, print)
	}
	return err
}

func consuming(o consumeOptions) string { return "consume " + strings.Join(o.topics, ", ") }

// shareMember joins the group and fetches up to size records at a time. It returns the number of records that remain
// to be printed once that size is too large, allowing for one fetch that the client may start before a poll returns.
func shareMember(
	e *command.Env, cmd *cobra.Command, o consumeOptions, size, remaining int64, status kgo.AckStatus, notes io.Writer,
	print func(io.Writer, *kgo.Record) error,
) (int64, error) {
	failures := make(chan error, 1)
	client, d, err := e.Connect(cmd.Flags(), kgo.ShareGroup(o.shareGroup), kgo.ConsumeTopics(o.topics...),
		kgo.ShareMaxRecords(int32(size)), kgo.ShareMaxRecordsStrict(), kgo.FetchMaxWait(shareFetchWait), applicationSoftware(),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if err := results.Error(); err != nil {
				select {
				case failures <- err:
				default:
				}
			}
		}))
	if err != nil {
		return 0, err
	}
	defer client.Close() // leaves the group
	ctx, cancel := command.CancelWhenAllUnreachable(cmd.Context(), client, d)
	defer cancel()
	out := o.newBatchWriter(ctx, e.Out, notes)
	for remaining >= 2*size-1 {
		fetches := client.PollRecords(ctx, int(size))
		records := fetches.Records()
		if err := printAndAcknowledge(ctx, client, records, status, print, out); err != nil {
			return 0, err
		}
		if err := fetches.Err(); err != nil {
			return 0, o.noteInterrupt(cmd.Context(), notes, d.Explain(admin.WrapError(consuming(o), err)))
		}
		select {
		case err := <-failures:
			fmt.Fprintf(notes, "note: printed records may be delivered again: %v\n", err)
		default:
		}
		remaining -= int64(len(records))
	}
	return remaining, nil
}

// printAndAcknowledge releases the records if they cannot be printed.
func printAndAcknowledge(
	ctx context.Context, client *kgo.Client, records []*kgo.Record, status kgo.AckStatus,
	print func(io.Writer, *kgo.Record) error, out batchWriter,
) (err error) {
	for i := 0; i < len(records) && err == nil; i++ {
		err = print(out, records[i])
	}
	if err == nil {
		err = out.Flush()
	}
	if err != nil {
		status, err = kgo.AckRelease, fmt.Errorf("%w: %w", errOutput, err)
	}
	for _, r := range records {
		r.Ack(status)
	}
	// Acknowledge even after an interrupt.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), admin.RequestTimeout)
	defer cancel()
	if failure := client.FlushAcks(ctx); err == nil && failure != nil {
		err = admin.WrapError("acknowledge records", failure)
	}
	return err
}
