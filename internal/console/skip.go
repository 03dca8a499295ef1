package console

import (
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/skip"
)

// planSkip resolves the fields of the skip form.
func (r *request) planSkip(fields url.Values) (*skip.Plan, error) {
	where, err := admin.ParseSelection(strings.TrimSpace(fields.Get("partition")))
	if err != nil || len(where.Partitions) != 1 {
		return nil, invalid("write the partition as TOPIC:PARTITION, such as orders:1")
	}
	wanted := skip.Request{
		Group: r.param("id"), Where: where, Offset: -1, CopyTo: strings.TrimSpace(fields.Get("copy")),
		SkipEarlier: fields.Has("earlier"),
	}
	if text := strings.TrimSpace(fields.Get("offset")); text != "" {
		wanted.Offset, err = strconv.ParseInt(text, 10, 64)
		if err != nil || wanted.Offset < 0 {
			return nil, invalid("%q is not an offset", text)
		}
	}
	return skip.Prepare(r.ctx, r.client, wanted)
}

// skipPage shows the form and, once it names a partition, the record.
func skipPage(r *request) error {
	view := struct {
		Group     string
		Form      url.Values
		Plan      *skip.Plan
		RecordURL string
	}{Group: r.param("id"), Form: r.URL.Query()}
	if r.failure != "" {
		view.Form = r.PostForm
	} else if r.param("partition") != "" {
		plan, err := r.planSkip(view.Form)
		if err != nil {
			r.reject(err)
		} else {
			view.Plan, view.RecordURL = plan, recordURL(plan.Topic, plan.Partition, plan.Offset)
		}
	}
	return r.render("skip", "Skip a record", view)
}

// skipRecord skips exactly the record of the preview, so a form that is sent twice skips no second record.
func skipRecord(r *request) error {
	plan, err := r.planSkip(r.PostForm)
	if err != nil {
		return r.again(skipPage, err)
	}
	isAsPreviewed := r.field("offset") == fmt.Sprint(plan.Offset) && r.field("committed") == fmt.Sprint(plan.Committed)
	if !plan.AlreadyPast && !isAsPreviewed {
		return r.again(skipPage, invalid("the group or the log has changed since the preview; nothing was changed"))
	}
	result, err := plan.Execute(r.ctx, r.client, skip.DefaultWatch, func(string) {})
	if err != nil && !result.Skipped {
		return r.again(skipPage, err)
	}
	view := movedView{Title: "Skip a record", Group: plan.Group}
	if result.Skipped {
		view.Undo = plan.UndoCommand()
	}
	if err != nil {
		// The text of a timeout would otherwise be replaced, and not say that the offset was committed.
		r.reject(errors.New(err.Error()))
	} else {
		view.Report = plan.Report(result)
	}
	return r.render("moved", view.Title, view)
}
