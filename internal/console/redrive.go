package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/redrive"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/internal/base/humanize"
)

// A redrive is a series of requests, like a search. Each continues the job from its journal in the cluster, and reads
// the job's records from their start. A step is longer than a preview, so that it has time left to send.
const (
	redrivePreviewTimeout = 5 * time.Second
	redriveStepTime       = 8 * time.Second
)

// maxJobBytes limits the posted job. It is enough for 4,000 partitions.
const maxJobBytes = 256 << 10

type redriveView struct {
	Topic topicHeader
	Query url.Values
	// Report is the preview, or nil before the user asks for one.
	Report *redrive.Report
	// Command does the same on the command line.
	Command string
	Step    redriveStep
}

// redriveStep is the state of the button that sends.
type redriveStep struct {
	URL string
	// Job is the previewed job as JSON.
	Job string
	// Sent counts the records of all steps so far, and Total those of the preview.
	Sent, Total       int
	Started, Finished bool
	// Automatic makes the browser request the next step by itself.
	Automatic bool
	Problems  []string
}

// redriveOptions returns the options for the rate in the URL.
func (r *request) redriveOptions() (redrive.Options, error) {
	options := redrive.Options{Search: r.searchOptions()}
	if text := r.param("rate"); text != "" {
		rate, err := strconv.ParseUint(text, 10, 31)
		if err != nil {
			return options, invalid("enter the rate as records per second, such as 100")
		}
		options.Rate = int(rate)
	}
	return options, nil
}

func redrivePage(r *request) error {
	t, err := r.topic("redrive")
	if err != nil {
		return err
	}
	view := redriveView{Topic: t, Query: r.URL.Query()}
	if view.Query.Has("preview") {
		if err := view.preview(r); err != nil {
			r.reject(err)
		}
	}
	return r.render("redrive", t.Name, view)
}

func (v *redriveView) preview(r *request) error {
	wanted := redrive.Request{Topic: v.Topic.Name, To: strings.TrimSpace(r.param("to")), Selection: r.selection()}
	wanted.Selection.From = strings.TrimSpace(r.param("from"))
	if text := r.param("partition"); text != "" {
		p, err := v.Topic.partition(text)
		if err != nil {
			return err
		}
		wanted.Selection.Partitions = []int32{p.Partition}
	}
	options, err := r.redriveOptions()
	if err != nil {
		return err
	}
	v.Command = redriveCommand(wanted, options.Rate)
	if _, err := search.New(wanted.Selection, options.Search); err != nil {
		return invalid("%v", err)
	}
	release, err := r.h.scans.acquire(r.ctx)
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := context.WithTimeout(r.ctx, redrivePreviewTimeout)
	defer cancel()
	var report redrive.Report
	planned, err := redrive.Plan(ctx, r.client, wanted, options)
	if err == nil {
		report, err = planned.Preview(ctx)
	}
	if err != nil && ctx.Err() != nil {
		return errors.New("the preview takes too long for the console, because there are many records or a broker is " +
			"down; choose a partition or a later start, or use the command below")
	}
	if err != nil {
		return err
	}
	job, err := json.Marshal(planned.Job)
	v.Report, v.Step = &report, redriveStep{URL: r.with(), Job: string(job), Total: report.Records}
	return err
}

// redriveCommand returns the command line for what the form can ask for.
func redriveCommand(wanted redrive.Request, rate int) string {
	command, s := "stele redrive "+wanted.Topic, wanted.Selection
	if s.From != "" || s.Until != "" {
		command = "TZ=UTC " + command // the command would read a time without a zone as local time
	}
	for _, flag := range []struct{ name, value string }{
		{"to", wanted.To}, {"partition", humanize.IDs(s.Partitions)}, {"from", s.From}, {"until", s.Until},
		{"key", s.Key}, {"header", strings.Join(s.Headers, "")}, {"text", s.Text}, {"where", s.Where},
	} {
		if flag.value != "" {
			command += fmt.Sprintf(" --%s %s", flag.name, humanize.ShellQuote(flag.value))
		}
	}
	if rate > 0 {
		command += fmt.Sprint(" --rate ", rate)
	}
	return command
}

// sendRedriveStep continues the posted job for a few seconds.
func sendRedriveStep(r *request) error {
	step := redriveStep{URL: r.with(), Job: r.field("job"), Started: true}
	// The counts are only displayed, so 0 will do for a malformed one.
	step.Sent, _ = strconv.Atoi(r.field("sent"))
	step.Total, _ = strconv.Atoi(r.field("total"))
	if err := step.run(r); err != nil {
		e := classify(err)
		r.status, step.Problems = e.status, []string{e.text}
	}
	return r.fragment("redrive-step", step)
}

func (s *redriveStep) run(r *request) error {
	var job redrive.Job
	isValid := len(s.Job) <= maxJobBytes && json.Unmarshal([]byte(s.Job), &job) == nil
	if !isValid || job.Topic != r.PathValue("topic") {
		return invalid("the form has no usable preview of this topic; preview again, or choose a partition")
	}
	options, err := r.redriveOptions()
	if err != nil {
		return err
	}
	release, err := r.h.scans.acquire(r.ctx)
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := context.WithTimeout(r.ctx, redriveStepTime)
	defer cancel()
	opened, err := redrive.Open(ctx, r.client, job, options)
	if err != nil {
		return err
	}
	report, err := opened.Run(ctx)
	s.Sent += report.Records
	s.Finished = report.Finished
	// A step that has sent nothing in its time would fail in the same way again.
	timeIsUp := !report.Finished && ctx.Err() != nil && !errors.Is(err, redrive.ErrTakenOver)
	if timeIsUp && report.Records > 0 {
		s.Problems = report.Doubts
		s.Automatic = len(s.Problems) == 0 // the next step would hide them
		return nil
	}
	s.Problems = report.Problems()
	if err != nil {
		return fmt.Errorf("send the records: %w", err)
	}
	return nil
}
