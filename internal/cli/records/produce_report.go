package records

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/linewriter"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// maxShownRanges limits the ranges of lines that an error lists for each outcome.
const maxShownRanges = 10

// incompleteProduce is the JSON output of a produce that did not write all of its input.
type incompleteProduce struct {
	Topic   string `json:"topic"`
	Records int64  `json:"records"`
	linewriter.Report
}

// explainFailure returns why produce has stopped, with advice.
func (o *produceOptions) explainFailure(ctx context.Context, d *admin.Dialer, err error) error {
	what := "produce to topic " + o.topic
	_, badInput := errors.AsType[linewriter.InputError](err)
	_, rejected := errors.AsType[*kerr.Error](err)
	failed, hasLine := errors.AsType[linewriter.RecordError](err)
	switch {
	case badInput:
	case errors.Is(err, kerr.PolicyViolation):
		// The client library drops the broker's message, and the code alone does not say what to do.
		return admin.WrapError(what, err,
			"a mirrored topic is read-only until it is promoted; `stele mirror status` lists those topics")
	case admin.IsDenied(err):
		return admin.WrapError(what, err, "it needs WRITE on the topic")
	case failed.IsTooLarge():
		what += fmt.Sprintf(": line %d (%d bytes, the largest of the rejected records)", failed.Line, failed.Bytes)
		return admin.WrapTopicError(what, o.topic, err)
	case errors.Is(err, kerr.InvalidRecord) && hasLine:
		return admin.WrapError(fmt.Sprintf("%s: the batch that starts at line %d", what, failed.Line), err,
			"a compacted topic needs a key in each record, and one with schema.id.validation needs --value-schema latest or --key-schema latest")
	case rejected && hasLine:
		return admin.WrapTopicError(fmt.Sprintf("%s: the batch that starts at line %d", what, failed.Line), o.topic, err)
	case rejected:
		return admin.WrapError(what, err)
	case ctx.Err() != nil:
		err = errors.New("interrupted")
	case linewriter.IsNoSuchPartition(err) && o.keepPartition && hasLine:
		err = fmt.Errorf("line %d names a partition that the topic does not have; add partitions, or omit --keep-partition",
			failed.Line)
	case linewriter.IsNoSuchPartition(err) && !o.keepPartition:
		err = fmt.Errorf("there is no partition %d; `stele topic describe %s` lists them", o.partition, o.topic)
	case errors.Is(err, linewriter.ErrTimeout):
		err = d.Explain(fmt.Errorf("%w; `stele topic describe %s` shows whether the topic exists, and partitions "+
			"without a leader or with too few in sync", err, o.topic))
	default:
		err = d.Explain(err)
	}
	return fmt.Errorf("%s: %w", what, err)
}

// reportIncomplete returns cause together with what has become of each line.
func reportIncomplete(e *command.Env, topic string, report linewriter.Report, cause error) error {
	full := incompleteProduce{topic, report.Written.Count(), report}
	limit, rest := maxShownRanges, ""
	ranges := max(len(report.Written), len(report.Unknown), len(report.NotWritten))
	if e.Output == "json" {
		cause = errors.Join(cause, json.NewEncoder(e.Out).Encode(full))
	} else if ranges > limit {
		// If one partition fails, its lines are scattered over the input. Running the command again cannot recover the list.
		if path, err := saveReport(full); err == nil {
			rest = "; all line numbers are in " + path
		} else {
			limit = ranges
		}
	}
	return fmt.Errorf("%w; %s%s", cause, describeLines(report, limit), rest)
}

func saveReport(report incompleteProduce) (path string, err error) {
	file, err := os.CreateTemp("", "stele-produce-*.json")
	if err != nil {
		return "", err
	}
	err = json.NewEncoder(file).Encode(report)
	return file.Name(), errors.Join(err, file.Close())
}

// describeLines lists at most limit ranges for each outcome.
func describeLines(report linewriter.Report, limit int) string {
	if report.NotWrittenFrom == 1 {
		return "nothing was written"
	}
	var parts []string
	if len(report.Written) > 0 {
		parts = append(parts, "written: "+listLines(report.Written, limit))
	}
	if len(report.Unknown) > 0 {
		parts = append(parts, "unknown whether written: "+listLines(report.Unknown, limit))
	}
	notWritten := fmt.Sprintf("everything from line %d on", report.NotWrittenFrom)
	if len(report.NotWritten) > 0 {
		notWritten = listLines(report.NotWritten, limit) + ", and " + notWritten
	}
	return strings.Join(append(parts, "not written: "+notWritten), "; ")
}

func listLines(lines linewriter.Lines, limit int) string {
	if lines.Count() == 1 {
		return fmt.Sprint("line ", lines[0].First)
	}
	var ranges []string
	shown := min(len(lines), limit)
	for _, r := range lines[:shown] {
		if r.First == r.Last {
			ranges = append(ranges, fmt.Sprint(r.First))
		} else {
			ranges = append(ranges, fmt.Sprintf("%d-%d", r.First, r.Last))
		}
	}
	text := "lines " + strings.Join(ranges, ", ")
	if omitted := lines[shown:].Count(); omitted > 0 {
		text += " and " + humanize.Plural(int(omitted), "other line")
	}
	return text
}
