package records

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

const selectionHelp = `A record must meet all conditions. --from and --until take an offset, a time such as
2026-01-31T10:00, or a duration back such as -1h. --where takes a jq expression on the value,
which must be JSON or have a schema. A record matches if a result is neither false nor null.`

// addSelectionFlags adds the flags with which find and redrive select records.
func addSelectionFlags(cmd *cobra.Command, s *search.Selection) {
	flags := cmd.Flags()
	flags.Int32SliceVarP(&s.Partitions, "partition", "p", nil, "only these partitions")
	flags.StringVarP(&s.From, "from", "f", "", "only records at or after this offset or time")
	flags.StringVar(&s.Until, "until", "", "only records before this offset or time")
	flags.IntVar(&s.Last, "last", 0, "only this many of the newest matches, of all partitions together")
	flags.StringVarP(&s.Key, "key", "k", "", "only records with exactly this key")
	flags.StringArrayVarP(&s.Headers, "header", "H", nil,
		"only records with this header, as NAME or NAME=VALUE (repeatable)")
	flags.StringVar(&s.Text, "text", "", "only records with this text in the key, the value or a header, ignoring case")
	flags.StringVarP(&s.Where, "where", "w", "", "only records whose value meets this jq expression")
}

// newSearch returns the search for the selection flags, or a usage error.
func newSearch(cmd *cobra.Command, selection search.Selection, o search.Options) (*search.Search, error) {
	// With an unset shell variable, --key "$ID" would otherwise select every record.
	for _, name := range []string{"from", "until", "last", "key", "text", "where", "to"} {
		if flag := cmd.Flags().Lookup(name); flag != nil && flag.Changed && flag.Value.String() == flag.DefValue {
			return nil, command.Usagef("--%s %q has no effect; give it a value, or leave it out", name, flag.DefValue)
		}
	}
	s, err := search.New(selection, o)
	if err != nil {
		return nil, command.AsUsage(err)
	}
	return s, nil
}

type findOptions struct {
	selection         search.Selection
	count             int
	format, isolation string
}

// NewFindCommand returns `stele find`.
func NewFindCommand(e *command.Env) *cobra.Command {
	var o findOptions
	cmd := &cobra.Command{
		Use:   "find TOPIC",
		Short: "Search a topic by time, key, header, text or a jq expression",
		Long: `Search the records that a topic has now, and print the matches. No group is joined.

` + selectionHelp + `

The records of a partition are printed in order. With --last, all are sorted by time.
--format has the same fields as in stele consume.

The verdict goes to standard error. The exit status is 1 if matches may be missing, because
a partition could not be read, or a record could not be decoded or evaluated.`,
		Example: `  stele find orders --last 10
  stele find orders --key customer-17 --from -24h
  stele find orders --header trace-id=4bf92f --output json
  stele find orders --where '.status == "failed" and .total > 100'`,
		Args: cobra.ExactArgs(1),
	}
	addSelectionFlags(cmd, &o.selection)
	schemas := AddSchemaFlags(cmd)
	flags := cmd.Flags()
	flags.IntVarP(&o.count, "count", "n", 0, "stop after this many matches (0: no limit)")
	flags.StringVar(&o.format, "format", "%T %p/%o %k %v", "output format of a record")
	flags.StringVar(&o.isolation, "isolation", "read_committed",
		"read_committed, or read_uncommitted to include aborted and open transactions")
	command.CompleteFlag(cmd, "isolation", "read_committed", "read_uncommitted")
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return find(e, cmd, args[0], o, schemas) }
	return cmd
}

// errEnoughMatches ends a search at --count.
var errEnoughMatches = errors.New("enough matches")

func find(e *command.Env, cmd *cobra.Command, name string, o findOptions, schemas *SchemaFlags) error {
	ctx := cmd.Context()
	o.selection.Uncommitted = o.isolation == "read_uncommitted"
	if !o.selection.Uncommitted && o.isolation != "read_committed" {
		return command.Usagef("--isolation %s: use read_committed or read_uncommitted", o.isolation)
	}
	if o.count < 0 {
		return command.Usagef("--count %d: expected a number of records, or 0 for no limit", o.count)
	}
	decoder, err := NewDecoder(e, cmd, schemas)
	if err != nil {
		return err
	}
	print, err := RecordPrinter(ctx, e, o.format, decoder, e.Err)
	if err != nil {
		return err
	}
	status := newStatusLine(e.Err)
	s, err := newSearch(cmd, o.selection, search.Options{Decoder: decoder, Now: time.Now(), Progress: status.showRead})
	if err != nil {
		return err
	}
	client, dialer, err := e.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	retrier := admin.NewRetrier(client)
	topic, err := admin.DescribeTopicState(ctx, client, name)
	if admin.IsDenied(err) {
		return fmt.Errorf("%w (this needs READ on topic %s)", err, name)
	}
	if err != nil {
		return dialer.Explain(err)
	}
	found, out := 0, bufio.NewWriterSize(e.Out, 64<<10)
	err = s.Find(ctx, retrier, topic, func(records []*records.ScannedRecord) error {
		release := status.hide()
		defer release()
		if o.count > 0 {
			records = records[:min(len(records), o.count-found)]
		}
		for _, r := range records {
			if err := print(out, r.ClientRecord(name)); err != nil {
				return err
			}
		}
		found += len(records)
		if err := out.Flush(); err != nil || o.count == 0 || found < o.count {
			return err
		}
		return errEnoughMatches
	})
	status.clear()
	return showFindVerdict(ctx, e, name, found, s.Report(), err)
}

// findVerdict says what a search has covered.
type findVerdict struct {
	Topic string `json:"topic"`
	Found int    `json:"found"`
	// Complete is set if every selected record was checked, so that no match is missing.
	Complete       bool `json:"complete"`
	StoppedAtCount bool `json:"stoppedAtCount"`
	Interrupted    bool `json:"interrupted"`
	search.Report
}

// showFindVerdict prints the verdict of a search that has ended with err. Even as JSON it goes to standard error, so
// that `produce --format json` can read the output.
func showFindVerdict(
	ctx context.Context, e *command.Env, topic string, found int, report search.Report, err error,
) error {
	notes, problems := report.Notes(), report.Problems()
	verdict := findVerdict{Topic: topic, Found: found, Complete: err == nil && len(problems) == 0, Report: report}
	switch {
	case errors.Is(err, errEnoughMatches):
		verdict.StoppedAtCount = true
		notes = append(notes, "The search stopped at --count, so there may be more.")
	case err != nil && ctx.Err() != nil:
		verdict.Interrupted = true
		e.Incomplete(errors.New("the search was interrupted"))
	case err != nil:
		return err
	}
	for _, problem := range problems {
		e.Incomplete(errors.New(problem))
	}
	if e.Output == "json" {
		return json.NewEncoder(e.Err).Encode(verdict)
	}
	fmt.Fprintf(e.Err, "Found %s in %s, of %d searched.\n", humanize.Plural(found, "record"), topic, report.Read)
	for _, note := range notes {
		fmt.Fprintln(e.Err, note)
	}
	return nil
}
