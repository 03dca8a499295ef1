package console

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// defaultPeriod is the value of the parameter since if there is none.
const defaultPeriod = "1m"

// period returns the parameter since, and its length in milliseconds.
func (r *request) period() (since string, millis int64, err error) {
	since = cmp.Or(r.param("since"), defaultPeriod)
	length, err := time.ParseDuration(since)
	if err != nil || length <= 0 || length > activity.History {
		return "", 0, invalid("since must be a period such as 5m; brokers keep the last 3h")
	}
	return since, length.Milliseconds(), nil
}

// clientTotals is the sum of all clients that a page has selected.
type clientTotals struct {
	clients.Usage
	Clients, Failing int
	// Summed is set if the brokers had no room for every client, so that there may be more than Clients.
	Summed bool
	// OwnOnly is set if ACLs hide the clients of other users.
	OwnOnly bool
	// Period is the time that the totals cover, such as "1m4s".
	Period string
}

func totalsOf(recorded clients.Activity) *clientTotals {
	t := &clientTotals{OwnOnly: recorded.OwnOnly(), Period: humanize.Duration(max(recorded.Window(), time.Second))}
	for _, u := range recorded.Summarize(clients.ByClient) {
		switch {
		case u.Host == activity.Other:
			// It can consist of minor requests of the listed clients, so it need not stand for any further one.
			t.Summed = true
		case u.Failed > 0:
			t.Clients++
			t.Failing++
		default:
			t.Clients++
		}
		t.Counts.Add(&u.Counts)
		t.RequestsPerSecond += u.RequestsPerSecond
		t.BytesInPerSecond += u.BytesInPerSecond
		t.BytesOutPerSecond += u.BytesOutPerSecond
		t.Connections += u.Connections
		t.Connects += u.Connects
		t.Software = append(t.Software, u.Software...)
	}
	slices.Sort(t.Software)
	t.Software = slices.Compact(t.Software)
	slices.SortFunc(t.Errors, func(a, b activity.ErrorCount) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Error, b.Error))
	})
	return t
}

// Verdict says in a sentence how many clients there were, and how many of them had errors.
func (t *clientTotals) Verdict() string {
	clients := humanize.Plural(t.Clients, "client")
	if t.Summed {
		clients = "at least " + clients
	}
	switch {
	case t.Failing == 0 && t.Failed > 0:
		return fmt.Sprintf("some of the clients that are summed as %s had errors in the last %s.", activity.Other, t.Period)
	case t.Clients == 0 && !t.Summed:
		return fmt.Sprintf("no client was active in the last %s.", t.Period)
	case t.Failing == 0:
		return fmt.Sprintf("%s had no errors in the last %s.", clients, t.Period)
	}
	return fmt.Sprintf("%d of %s had errors in the last %s.", t.Failing, clients, t.Period)
}

// keepClients removes the rows and connections of the clients that keep rejects.
func keepClients(recorded clients.Activity, keep func(activity.Client) bool) {
	for id, report := range recorded.Brokers {
		report.Rows = slices.DeleteFunc(report.Rows, func(row activity.Row) bool { return !keep(row.Client) })
		report.Connections = slices.DeleteFunc(report.Connections, func(c activity.Connections) bool { return !keep(c.Client) })
		recorded.Brokers[id] = report
	}
}

// usageTable is the view of the template of that name.
type usageTable struct {
	By   clients.Grouping
	Rows []usageRow
	// Phases selects the columns of time instead of those of traffic.
	Phases bool
	// Order is that of the rows. SortURLs has the link for each order, or is nil if the table cannot be sorted.
	Order    string
	SortURLs map[string]string
}

// usageRow is a line of a usageTable. URL leads to its details, unless it is empty.
type usageRow struct {
	*clients.Usage
	Name, URL string
}

// newUsageTable returns a table whose links keep the period since. narrow returns the link to the clients of one user,
// host or topic; only those groupings need it.
func newUsageTable(
	usages []*clients.Usage, by clients.Grouping, since string, narrow func(filter, value string) string,
) usageTable {
	table := usageTable{By: by}
	for _, u := range usages {
		row := usageRow{Usage: u}
		switch by {
		case clients.ByClient:
			row.Name = clientName(u.ClientID)
			row.URL = "/client?" + url.Values{"id": {u.ClientID}, "user": {u.Principal}, "host": {u.Host}, "since": {since}}.Encode()
		case clients.ByUser:
			row.Name, row.URL = userName(u.Principal), narrow("user", u.Principal)
		case clients.ByHost:
			row.Name, row.URL = u.Host, narrow("host", u.Host)
		case clients.ByTopic:
			row.Name, row.URL = u.Topic, narrow("topic", u.Topic)
		case clients.ByAPI:
			row.Name = u.API
		case clients.ByBroker:
			row.Name, row.URL = "Broker "+u.Broker, "/brokers/"+u.Broker
		}
		table.Rows = append(table.Rows, row)
	}
	return table
}

// HasConnections reports whether the rows have connections, which belong to no topic or API.
func (t usageTable) HasConnections() bool { return t.By != clients.ByTopic && t.By != clients.ByAPI }

// clientName returns a client ID in a form that is visible, so that it can be the text of a link.
func clientName(id string) string {
	isVisible := func(r rune) bool { return unicode.In(r, unicode.Letter, unicode.Number, unicode.Punct, unicode.Symbol) }
	switch {
	case id == "":
		return "(no client ID)"
	case !strings.ContainsFunc(id, isVisible):
		return strconv.QuoteToASCII(id)
	}
	return id
}

// userName returns a principal without its usual type. A connection that has not authenticated has none.
func userName(principal string) string {
	return cmp.Or(strings.TrimPrefix(principal, "User:"), "(not authenticated)")
}

// principalOf returns the principal that the text of a filter stands for.
func principalOf(user string) string {
	if user == "" || user == activity.Other || strings.Contains(user, ":") {
		return user
	}
	return "User:" + user
}

func clientsPage(r *request) error {
	view := struct {
		Topic, User, Host, ClientID, Since string
		Failing, Filtered                  bool
		TrafficURL, PhasesURL              string
		Totals                             *clientTotals
		Table                              usageTable
		Pager                              pager
	}{
		Topic: strings.TrimSpace(r.param("topic")), User: strings.TrimSpace(r.param("user")),
		Host: strings.TrimSpace(r.param("host")), ClientID: r.param("client"), Failing: r.param("failing") != "",
		TrafficURL: r.with("show", "traffic"), PhasesURL: r.with("show", "phases"),
	}
	view.Filtered = view.Topic+view.User+view.Host+view.ClientID != ""
	by := cmp.Or(clients.Grouping(r.param("by")), clients.ByClient)
	if !slices.Contains(clients.Groupings(), by) {
		return invalid("by must be one of %v", clients.Groupings())
	}
	order := cmp.Or(clients.UsageOrder(r.param("sort")), clients.SortByTraffic)
	if !slices.Contains(clients.UsageOrders(), order) {
		return invalid("sort must be one of %v", clients.UsageOrders())
	}
	since, windowMs, err := r.period()
	if err != nil {
		return err
	}
	recorded, err := clients.DescribeActivity(r.ctx, r.client,
		activity.Query{WindowMs: windowMs, Topic: view.Topic, Principal: principalOf(view.User), Host: view.Host})
	// Repeating a denied request would itself be recorded as a failing client.
	r.live = !admin.IsDenied(err)
	if err != nil {
		return err
	}
	r.incomplete(recorded.Missing...)
	// Client IDs often end in a generated part, so a part of one must be enough to find it.
	keepClients(recorded, func(c activity.Client) bool { return matches(view.ClientID, c.ID) })

	usages := recorded.Summarize(by)
	clients.SortUsages(usages, order)
	if view.Failing {
		usages = slices.DeleteFunc(usages, func(u *clients.Usage) bool { return u.Failed == 0 })
	}
	usages, view.Pager = paginate(r, usages)
	view.Since, view.Totals = since, totalsOf(recorded)
	view.Table = newUsageTable(usages, by, since, func(filter, value string) string {
		return r.with(filter, value, "by", string(clients.ByClient), "page", "1")
	})
	view.Table.Phases = r.param("show") == "phases"
	view.Table.Order, view.Table.SortURLs = string(order), map[string]string{}
	for _, order := range clients.UsageOrders() {
		view.Table.SortURLs[string(order)] = r.with("sort", string(order), "page", "1")
	}
	return r.render("clients", "Clients", view)
}

// clientPage shows one client ID of one principal on one host.
func clientPage(r *request) error {
	since, windowMs, err := r.period()
	if err != nil {
		return err
	}
	client := activity.Client{Principal: r.param("user"), ID: r.param("id"), Host: r.param("host")}
	query := activity.Query{WindowMs: windowMs, Principal: client.Principal, ClientID: client.ID, Host: client.Host}
	// JSON has replaced the bytes of an ID that are not UTF-8, so the broker would not recognize it.
	if strings.ContainsRune(client.ID, utf8.RuneError) {
		query.ClientID = ""
	}
	recorded, err := clients.DescribeActivity(r.ctx, r.client, query)
	r.live = !admin.IsDenied(err)
	if err != nil {
		return err
	}
	r.incomplete(recorded.Missing...)
	// An empty name in the query selects all clients, and not the one without a name.
	keepClients(recorded, func(c activity.Client) bool { return c == client })

	table := func(by clients.Grouping, usages []*clients.Usage) usageTable {
		return newUsageTable(usages, by, since, func(filter, value string) string {
			return "/clients?" + url.Values{filter: {value}, "since": {since}}.Encode()
		})
	}
	view := struct {
		activity.Client
		Name, Since                   string
		Totals                        *clientTotals
		APIs, Phases, Topics, Brokers usageTable
		Pager                         pager
	}{Client: client, Name: clientName(client.ID), Since: since, Totals: totalsOf(recorded)}
	// Connections are counted under a name that is no API. It needs a row only if some have failed.
	apis := slices.DeleteFunc(recorded.Summarize(clients.ByAPI), func(u *clients.Usage) bool { return u.Requests == 0 })
	view.APIs = table(clients.ByAPI, apis)
	view.Phases = view.APIs
	view.Phases.Phases = true
	topics, pager := paginate(r, recorded.Summarize(clients.ByTopic))
	view.Topics, view.Pager = table(clients.ByTopic, topics), pager
	view.Brokers = table(clients.ByBroker, recorded.Summarize(clients.ByBroker))
	return r.render("client", view.Name, view)
}

// topClients is the view of the card of that name, on the page of a topic or a broker.
type topClients struct {
	// Failure is why there is nothing else to show.
	Failure string
	Totals  *clientTotals
	Table   usageTable
	// AllURL leads to the clients page.
	AllURL string
}

// topClientsWindow is the length of defaultPeriod.
const topClientsWindow = time.Minute

// newTopClients returns the card for the result of a query over topClientsWindow.
func newTopClients(recorded clients.Activity, err error, allURL string) topClients {
	if err != nil {
		return topClients{Failure: classify(err).text}
	}
	usages := failingAndBusiest(recorded.Summarize(clients.ByClient))
	return topClients{
		Totals: totalsOf(recorded), Table: newUsageTable(usages, clients.ByClient, defaultPeriod, nil), AllURL: allURL,
	}
}

// failingAndBusiest selects a few of the usages, which are in the order of admin.SortByTraffic. The failing ones get only
// some of the rows: after a leader change many clients have had an error, and they would hide the busiest.
func failingAndBusiest(usages []*clients.Usage) []*clients.Usage {
	const maxFailing, maxRows = 3, 6
	others := usages[min(len(usages), maxFailing):]
	slices.SortStableFunc(others, func(a, b *clients.Usage) int {
		return cmp.Compare(b.BytesIn+b.BytesOut, a.BytesIn+a.BytesOut)
	})
	return head(usages, maxRows)
}

// rateText formats a rate, with a decimal only if it is small.
func rateText(perSecond float64) string {
	switch {
	case perSecond == 0:
		return "0"
	case perSecond < 0.05:
		return "<0.1"
	case perSecond < 10:
		return fmt.Sprintf("%.1f", perSecond)
	}
	return number(int64(perSecond + 0.5))
}

func byteRateText(perSecond float64) string {
	switch {
	case perSecond == 0:
		return "0 B/s"
	case perSecond < 1:
		return "<1 B/s"
	}
	return humanize.Bytes(int64(perSecond)) + "/s"
}

func latencyText(d time.Duration) string { return dashed(humanize.Latency(d)) }

// IsSummed reports whether the row stands for the clients that the brokers had no room for.
func (u usageRow) IsSummed() bool { return u.Host == activity.Other }

// Throttled returns the time for which quotas have held back the requests.
func (u usageRow) Throttled() time.Duration { return u.Time[activity.Throttle] }

// Slowest returns the highest latency of a request.
func (u usageRow) Slowest() time.Duration { return time.Duration(u.SlowestMicros) * time.Microsecond }

// MeanPhases returns the mean time of a request in each phase.
func (u usageRow) MeanPhases() (means activity.Phases) {
	for phase, spent := range u.Time {
		means[phase] = spent / time.Duration(max(u.Requests, 1))
	}
	return means
}

// phaseHeading is the heading of a column of usageRow.MeanPhases.
type phaseHeading struct{ Name, Meaning string }

// PhaseHeadings returns the headings of all phases.
func (usageTable) PhaseHeadings() [activity.NumPhases]phaseHeading {
	return [...]phaseHeading{
		activity.Queue:       {"Queue", "Reading the request, and waiting for memory"},
		activity.Processing:  {"Processing", "Computing a response that needs neither the disk nor another node"},
		activity.Disk:        {"Disk", "Appending, flushing or reading records"},
		activity.Replication: {"Replication", "Waiting for followers, a coordinator's commit or the controller"},
		activity.Wait:        {"Wait", "Waiting as the client has asked: for new records, or for the members of its group"},
		activity.Throttle:    {"Throttle", "Being held back by a quota"},
		activity.Send:        {"Send", "Writing the response"},
	}
}
