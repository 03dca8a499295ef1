package console

import (
	"fmt"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

func brokerPage(r *request) error {
	id, err := parseBrokerID(r.PathValue("id"))
	if err != nil {
		return err
	}
	r.live = true
	loads, err := brokers.Loads(r.ctx, r.client)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(loads, func(b *brokers.BrokerLoad) bool { return b.Broker.Broker == id })
	if at < 0 {
		return notFound("no broker %d is registered", id)
	}
	view := struct {
		*brokers.BrokerLoad
		ID      int32
		Report  rules.Report
		Checked bool
		// Problems has those that name the broker in their cause or in a consequence.
		Problems []rules.Problem
		Disks    []diskRow
		// NoDisks is why Disks is empty.
		NoDisks string
		Clients topClients
	}{BrokerLoad: loads[at], ID: id}

	var queries sync.WaitGroup
	var unchecked error
	queries.Go(func() { view.Report, unchecked = r.diagnose() })
	// Clients are not told the address of a fenced broker, so it cannot be asked.
	if !view.Fenced {
		queries.Go(func() {
			query := activity.Query{WindowMs: topClientsWindow.Milliseconds()}
			recorded, err := clients.DescribeBrokerActivity(r.ctx, r.client, id, query)
			view.Clients = newTopClients(recorded, err, "")
		})
		dirs, err := brokers.DescribeBrokerLogDirs(r.ctx, r.client, id)
		if err != nil {
			view.NoDisks = classify(err).text
		}
		for _, dir := range dirs {
			view.Disks = append(view.Disks, newDiskRow(dir))
		}
	}
	queries.Wait()
	r.incomplete(unchecked)
	view.Checked = unchecked == nil

	namesBroker := func(f rules.Finding) bool { return slices.Contains(f.Nodes, id) }
	for _, p := range view.Report.Problems() {
		if namesBroker(p.Finding) || slices.ContainsFunc(p.Consequences, namesBroker) {
			view.Problems = append(view.Problems, p)
		}
	}
	view.Report.Acknowledged = slices.DeleteFunc(view.Report.Acknowledged,
		func(a rules.Acknowledged) bool { return !namesBroker(a.Finding) })
	return r.render("broker", fmt.Sprint("Broker ", id), view)
}
