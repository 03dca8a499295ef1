package console

import (
	"cmp"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// maxIncidentsShown bounds the size of the history page.
const maxIncidentsShown = 50

func historyPage(r *request) error {
	view := struct {
		Since, Until   string
		History        report.History
		Changes        []*events.Event
		DetailsURL     string
		OlderIncidents int
		Pager          pager
	}{Since: cmp.Or(r.param("since"), "24h"), Until: r.param("until")}
	period, err := admin.ParsePeriod(view.Since, view.Until, time.Now().UTC())
	if err != nil {
		return invalid("%v", err)
	}
	view.History, err = report.ReadHistory(r.ctx, r.client, period)
	if err != nil {
		return err
	}
	if r.param("details") == "" {
		view.DetailsURL = r.with("details", "on")
		return r.render("history", "History", view)
	}
	view.OlderIncidents = max(0, len(view.History.Incidents)-maxIncidentsShown)
	view.History.Incidents = view.History.Incidents[view.OlderIncidents:]
	view.Changes, view.Pager = paginate(r, view.History.AllChanges())
	return r.render("history-details", "History", view)
}
