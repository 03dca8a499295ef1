package cli

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
)

// shareFetchRecords is the most records that one fetch locks.
const shareFetchRecords = 500

var acknowledgements = map[string]kgo.AckStatus{
	"accept": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject,
}

// consumeShare prints records as a member of a share group, and acknowledges each after it has been printed.
func (e *env) consumeShare(cmd *cobra.Command, o consumeOptions, print func(io.Writer, *kgo.Record) error) error {
	for _, flag := range []string{"group", "from", "partition", "isolation", "stop-at-end"} {
		if cmd.Flags().Changed(flag) {
			return usagef("--share-group and --%s cannot be combined: the group's settings share.auto.offset.reset "+
				"and share.isolation.level select the records", flag)
		}
	}
	status, ok := acknowledgements[o.acknowledge]
	if !ok || o.count < 0 {
		return usagef("expected accept, release or reject for --acknowledge, and no negative --count")
	}
	ctx, what := cmd.Context(), "consume "+strings.Join(o.topics, ", ")
	err := e.withAdmin(ctx, cmd.Flags(), func(ctx context.Context, adm *kadm.Client) error {
		ends, err := admin.ListOffsets(ctx, adm.ListEndOffsets, o.topics...)
		if err = cmp.Or(err, ends.Error()); err != nil {
			return admin.WrapError(what, err)
		}
		return nil
	})
	if err != nil {
		return ignoreInterrupt(ctx, err)
	}
	most := int64(shareFetchRecords)
	if o.count > 0 {
		most = min(most, o.count) // a record that is fetched and not printed loses a delivery attempt
	}
	failures := make(chan error, 1)
	client, d, err := e.connect(cmd.Flags(), kgo.ShareGroup(o.shareGroup), kgo.ConsumeTopics(o.topics...),
		kgo.ShareMaxRecords(int32(most)), kgo.ShareMaxRecordsStrict(), kgo.FetchMaxWait(pollTimeout),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if err := results.Error(); err != nil {
				select {
				case failures <- err:
				default:
				}
			}
		}))
	if err != nil {
		return err
	}
	defer client.Close() // leaves the group
	ctx, cancel := d.CancelWhenUnreachable(ctx)
	defer cancel()
	out := bufio.NewWriterSize(e.out, 64<<10)
	for printed := int64(0); o.count == 0 || printed < o.count; {
		if o.count > 0 {
			most = min(most, o.count-printed)
		}
		fetches := client.PollRecords(ctx, int(most))
		records := fetches.Records()
		if err := printAndAcknowledge(ctx, client, records, status, print, out); err != nil {
			return err
		}
		if err := fetches.Err(); err != nil {
			return ignoreInterrupt(cmd.Context(), d.Explain(admin.WrapError(what, err)))
		}
		select {
		case err := <-failures:
			fmt.Fprintf(e.err, "note: printed records may be delivered again: %v\n", err)
		default:
		}
		printed += int64(len(records))
	}
	return nil
}

// printAndAcknowledge releases the records if they cannot be printed.
func printAndAcknowledge(
	ctx context.Context, client *kgo.Client, records []*kgo.Record, status kgo.AckStatus,
	print func(io.Writer, *kgo.Record) error, out *bufio.Writer,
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
