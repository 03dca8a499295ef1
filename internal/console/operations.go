package console

import (
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func eventsPage(r *request) error {
	recorded, gaps, err := history.NewEventReader(r.client).Next(r.ctx)
	if err != nil {
		return err
	}
	view := struct {
		Search, Kind string
		Warnings     bool
		Kinds        []events.Kind
		Events       []*events.Event
		Gaps         []string
		Pager        pager
	}{Search: r.param("q"), Kind: r.param("kind"), Warnings: r.param("warnings") != "", Kinds: events.Kinds(), Gaps: gaps}
	recorded = slices.DeleteFunc(recorded, func(e *events.Event) bool {
		// As in `stele events`, the routine events of internal topics are shown only on request.
		routine := strings.HasPrefix(e.Topic, "__") && !e.Warning && e.Kind != events.Denied
		return (view.Kind != "" && string(e.Kind) != view.Kind) || (view.Warnings && !e.Warning) ||
			(routine && !strings.HasPrefix(view.Search, "__")) ||
			!matches(view.Search, e.Topic, e.Group, e.Message, e.Cause, e.Actor, string(e.Reason))
	})
	slices.Reverse(recorded)
	view.Events, view.Pager = paginate(r, recorded)
	return r.render("events", "Events", view)
}

func transactionsPage(r *request) error {
	ctx, cancel := r.limited()
	defer cancel()
	txns := transactions.New(r.client)
	listed, missing, err := txns.List(ctx, kmsg.NewPtrListTransactionsRequest())
	if err != nil {
		return err
	}
	view := struct {
		Search       string
		Transactions []transactions.Transaction
		Pager        pager
	}{Search: r.param("q")}
	listed = slices.DeleteFunc(listed, func(t transactions.ListedTransaction) bool { return !matches(view.Search, t.ID) })
	closed := func(t transactions.ListedTransaction) int {
		if t.State == "Ongoing" || strings.HasPrefix(t.State, "Prepare") {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(listed, func(a, b transactions.ListedTransaction) int { return closed(a) - closed(b) })
	listed, view.Pager = paginate(r, listed)
	view.Transactions = make([]transactions.Transaction, len(listed))
	errs := make([]error, len(listed))
	var queries sync.WaitGroup
	for i, t := range listed {
		queries.Go(func() {
			view.Transactions[i], errs[i] = txns.Describe(ctx, t.ID)
			if errs[i] != nil {
				view.Transactions[i] = transactions.Transaction{
					ID: t.ID, State: t.State, ProducerID: t.ProducerID, Coordinator: t.Coordinator, ProducerEpoch: -1,
					AgeMs: -1,
				}
			}
		})
	}
	queries.Wait()
	r.incomplete(append(errs, missing)...)
	return r.render("transactions", "Transactions", view)
}

type moveRow struct {
	reassign.MoveStatus
	Percent int64
}

func reassignmentsPage(r *request) error {
	r.live = true
	ctx, cancel := r.limited()
	defer cancel()
	layout, err := reassign.New(r.client, func(string) {}).Layout(ctx, nil)
	if err != nil {
		return err
	}
	view := struct {
		reassign.PlanStatus
		Moves []moveRow
		Pager pager
	}{PlanStatus: layout.Status(layout.InProgress())}
	var visible []reassign.MoveStatus
	visible, view.Pager = paginate(r, view.Partitions)
	for _, m := range visible {
		row := moveRow{MoveStatus: m}
		if total := m.Size * int64(len(m.Added())); total > 0 {
			row.Percent = 100 * max(0, total-m.ToCopy) / total
		}
		view.Moves = append(view.Moves, row)
	}
	view.Warnings = head(view.Warnings, 10)
	return r.render("reassignments", "Reassignments", view)
}
