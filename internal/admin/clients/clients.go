package clients

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// Activity is what the brokers have recorded of their clients.
type Activity struct {
	Query   activity.Query
	Brokers map[int32]activity.Report
	// Missing lists why the result is incomplete.
	Missing []error `json:"-"`
}

// DescribeActivity asks every unfenced broker for the rows that q selects. It fails only if no broker responds. A
// client without DESCRIBE on the cluster gets only the clients of its own principal; see OwnOnly.
func DescribeActivity(ctx context.Context, client *kgo.Client, q activity.Query) (Activity, error) {
	reports, err := admin.CallBrokers(ctx, client, "list the clients of", call.Activity, q)
	if err = cmp.Or(err, reports.AllFailed()); err != nil {
		return Activity{}, err
	}
	a := Activity{Query: q, Brokers: map[int32]activity.Report{}, Missing: reports.Missing}
	for i, broker := range reports.Brokers {
		a.Brokers[broker] = reports.Values[i]
	}
	return a, nil
}

// QueryActivity returns each broker's answer to a query. missing names the brokers that failed.
func QueryActivity(ctx context.Context, d *admin.Direct, q activity.Query) (reports map[int32]activity.Report, missing error) {
	return admin.FanOut(d, func(_ int32, conn *kgo.Broker) (activity.Report, error) { return call.Activity.Send(ctx, conn, q) })
}

// Settings describes, in one sentence each, the settings of a topic's clients that weaken its guarantees. It returns nothing
// unless the query names a topic.
func (a Activity) Settings() (sentences []string) {
	if a.Query.Topic == "" {
		return nil
	}
	usages := a.Summarize(ByClient)
	isTransactional := slices.ContainsFunc(usages, func(u *Usage) bool { return u.TransactionalBatches > 0 })
	for _, setting := range []struct {
		text string
		has  func(*Usage) bool
	}{
		{"with acks=0 or acks=1, which can lose records in a failover", func(u *Usage) bool { return u.UnreplicatedBatches > 0 }},
		{"without idempotence, so a retry can duplicate or reorder records", func(u *Usage) bool { return u.UnsequencedBatches > 0 }},
		{"with read_uncommitted, so aborted records are read too", func(u *Usage) bool { return isTransactional && u.UncommittedBytes > 0 }},
	} {
		const shown = 5
		var names []string
		for _, u := range usages {
			if setting.has(u) && !slices.Contains(names, u.ClientID) && len(names) < shown {
				names = append(names, u.ClientID)
			}
		}
		if names != nil {
			sentences = append(sentences, fmt.Sprintf("clients %s: %s", setting.text, strings.Join(names, ", ")))
		}
	}
	return sentences
}

// OwnOnly reports whether ACLs have hidden the clients of other principals.
func (a Activity) OwnOnly() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(a.Brokers)), func(r activity.Report) bool { return r.OwnOnly })
}

// Window returns the longest time that the report of a broker covers.
func (a Activity) Window() (longest time.Duration) {
	for _, report := range a.Brokers {
		longest = max(longest, time.Duration(report.WindowMs)*time.Millisecond)
	}
	return longest
}

// Habits describes the wasteful habits of the clients, in one sentence each.
func (a Activity) Habits() []string {
	var habits []activity.Habit
	for _, id := range slices.Sorted(maps.Keys(a.Brokers)) {
		report := a.Brokers[id]
		habits = append(habits, report.Habits()...)
	}
	return DescribeHabits(habits)
}

// DescribeHabits sums the habits that several brokers have seen, and returns one sentence for each, most frequent first.
func DescribeHabits(habits []activity.Habit) (sentences []string) {
	var sums []activity.Habit
	for _, h := range habits {
		at := slices.IndexFunc(sums, func(sum activity.Habit) bool { return sum.Client == h.Client && sum.API == h.API })
		if at >= 0 {
			sums[at].PerSecond += h.PerSecond
		} else if h.Meaning() != "" {
			sums = append(sums, h)
		}
	}
	slices.SortStableFunc(sums, func(a, b activity.Habit) int { return cmp.Compare(b.PerSecond, a.PerSecond) })
	for _, h := range sums {
		what := h.API + " requests"
		if h.API == activity.Connection {
			what = "connections"
		}
		who := fmt.Sprintf("client %s at %s", h.ID, h.Host)
		if h.ID == "" {
			who = "the host " + h.Host
		}
		// A broker on which the rate is too low to be a habit has not reported its share.
		sentences = append(sentences,
			fmt.Sprintf("%s has lately made at least %d %s a second: %s", who, int64(h.PerSecond), what, h.Meaning()))
	}
	return sentences
}

// Grouping says what one Usage stands for.
type Grouping string

// The groupings.
const (
	ByClient Grouping = "client" // a client id of one principal on one host
	ByUser   Grouping = "user"
	ByHost   Grouping = "host"
	ByTopic  Grouping = "topic"
	ByAPI    Grouping = "api"
	ByBroker Grouping = "broker"
)

// Groupings lists all groupings.
func Groupings() []Grouping { return []Grouping{ByClient, ByUser, ByHost, ByTopic, ByAPI, ByBroker} }

// UsageKey identifies a Usage. Only the fields of its Grouping are set. A name is activity.Other for what the brokers
// have summed.
type UsageKey struct {
	Principal string `json:"principal,omitempty"`
	ClientID  string `json:"clientId,omitempty"`
	Host      string `json:"host,omitempty"`
	Topic     string `json:"topic,omitempty"`
	API       string `json:"api,omitempty"`
	Broker    string `json:"broker,omitempty"` // its ID
}

// Usage is the activity of one client, user, host, topic, API or broker, summed over the brokers.
type Usage struct {
	UsageKey
	// Counts has its errors in the order of their frequency. A connection that was rejected counts as a failed request.
	activity.Counts
	RequestsPerSecond float64 `json:"requestsPerSecond"`
	BytesInPerSecond  float64 `json:"bytesInPerSecond"`
	BytesOutPerSecond float64 `json:"bytesOutPerSecond"`
	// Connections counts those that are open now, and Connects those that were opened in the window. Both are 0 by topic
	// and by API, and Connects is also 0 if the query names a topic.
	Connections int   `json:"connections"`
	Connects    int64 `json:"connects"`
	// Software and Topics are sorted. Topics has those that were written or read, or had an error.
	Software []string `json:"software"`
	Topics   []string `json:"topics"`
}

// MeanBatch returns the mean size of the accepted batches in bytes, or -1 if there was none.
func (u *Usage) MeanBatch() int64 {
	if u.Batches == 0 {
		return -1
	}
	return u.BytesIn / u.Batches
}

func (g Grouping) keyOf(broker int32, k activity.Key) UsageKey {
	switch g {
	case ByUser:
		return UsageKey{Principal: k.Principal}
	case ByHost:
		return UsageKey{Host: k.Host}
	case ByTopic:
		return UsageKey{Topic: k.Topic}
	case ByAPI:
		return UsageKey{API: k.API}
	case ByBroker:
		return UsageKey{Broker: fmt.Sprint(broker)}
	}
	return UsageKey{Principal: k.Principal, ClientID: k.ID, Host: k.Host}
}

// Summarize adds up the brokers' rows. The result is in the order of SortByTraffic, and never nil.
func (a Activity) Summarize(by Grouping) []*Usage {
	usages := map[UsageKey]*Usage{}
	usageOf := func(key UsageKey) *Usage {
		if usages[key] == nil {
			usages[key] = &Usage{UsageKey: key, Software: []string{}, Topics: []string{}}
		}
		return usages[key]
	}
	// The rows of topics repeat parts of the rows of whole requests, so only one of the two kinds may be added.
	addsTopicRows := by == ByTopic || a.Query.Topic != ""
	for broker, report := range a.Brokers {
		for i := range report.Rows {
			row := &report.Rows[i]
			if by == ByTopic && row.Topic == "" {
				continue
			}
			u := usageOf(by.keyOf(broker, row.Key))
			u.Software, u.Topics = withName(u.Software, row.Software), withName(u.Topics, row.Topic)
			if addsTopicRows == (row.Topic != "") {
				u.add(row, report.WindowMs)
			}
		}
	}
	for broker, report := range a.Brokers {
		for _, open := range report.Connections {
			key := by.keyOf(broker, activity.Key{Client: open.Client})
			// A connection belongs to no topic or API. With a topic in the query, only its users are of interest.
			if by == ByTopic || by == ByAPI || (a.Query.Topic != "" && usages[key] == nil) {
				continue
			}
			u := usageOf(key)
			u.Connections += open.Count
			u.Software = withName(u.Software, open.Software)
		}
	}
	all := slices.AppendSeq([]*Usage{}, maps.Values(usages))
	for _, u := range all {
		slices.SortFunc(u.Errors, func(a, b activity.ErrorCount) int {
			return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Error, b.Error))
		})
	}
	SortUsages(all, SortByTraffic)
	return all
}

// add adds a row that covers windowMs.
func (u *Usage) add(row *activity.Row, windowMs int64) {
	counts := row.Counts
	if row.API == activity.Connection {
		u.Connects += counts.Requests
		counts.Requests = counts.Failed
	}
	u.Counts.Add(&counts)
	// A broker that has just started covers almost no time, which would give absurd rates.
	seconds := max(float64(windowMs)/1000, 1)
	u.RequestsPerSecond += float64(counts.Requests) / seconds
	u.BytesInPerSecond += float64(counts.BytesIn) / seconds
	u.BytesOutPerSecond += float64(counts.BytesOut) / seconds
}

// withName adds a name to a sorted set, unless it is empty.
func withName(names []string, name string) []string {
	at, listed := slices.BinarySearch(names, name)
	if listed || name == "" {
		return names
	}
	return slices.Insert(names, at, name)
}

// UsageOrder is an order of usages. Each but SortByName puts the largest first.
type UsageOrder string

// The orders.
const (
	SortByTraffic     UsageOrder = "traffic" // by errors, and then by bytes in and out
	SortByBytesIn     UsageOrder = "in"
	SortByBytesOut    UsageOrder = "out"
	SortByRequests    UsageOrder = "requests"
	SortByErrors      UsageOrder = "errors"
	SortByLatency     UsageOrder = "latency"
	SortByThrottle    UsageOrder = "throttle"
	SortByConnections UsageOrder = "connections"
	SortByName        UsageOrder = "name"
)

// UsageOrders lists all orders.
func UsageOrders() []UsageOrder {
	return []UsageOrder{
		SortByTraffic, SortByBytesIn, SortByBytesOut, SortByRequests, SortByErrors, SortByLatency, SortByThrottle,
		SortByConnections, SortByName,
	}
}

// SortUsages sorts usages. Equal ones are sorted by traffic, and then by name.
func SortUsages(usages []*Usage, order UsageOrder) {
	rank := func(u *Usage) int64 {
		switch order {
		case SortByBytesIn:
			return u.BytesIn
		case SortByBytesOut:
			return u.BytesOut
		case SortByRequests:
			return u.Requests
		case SortByLatency:
			return int64(u.MeanLatency())
		case SortByThrottle:
			return int64(u.Time[activity.Throttle])
		case SortByConnections:
			return int64(u.Connections)
		}
		// This is also the default: a client whose every write is rejected has no traffic, and would come last.
		return u.Failed
	}
	slices.SortFunc(usages, func(a, b *Usage) int {
		byName := cmp.Or(cmp.Compare(a.ClientID, b.ClientID), cmp.Compare(a.Principal, b.Principal),
			cmp.Compare(a.Host, b.Host), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.API, b.API),
			cmp.Compare(len(a.Broker), len(b.Broker)), cmp.Compare(a.Broker, b.Broker))
		if order == SortByName {
			return byName
		}
		return cmp.Or(cmp.Compare(rank(b), rank(a)), cmp.Compare(b.BytesIn+b.BytesOut, a.BytesIn+a.BytesOut),
			cmp.Compare(b.Requests, a.Requests), byName)
	})
}

// DescribeBrokerActivity is like DescribeActivity, but asks only one broker, within QueryTimeout.
func DescribeBrokerActivity(ctx context.Context, client *kgo.Client, broker int32, q activity.Query) (Activity, error) {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	report, err := call.Activity.Send(ctx, client.Broker(int(broker)), q)
	if err != nil {
		return Activity{}, admin.DescribeTimeout(admin.WrapError(fmt.Sprint("list the clients of broker ", broker), err))
	}
	return Activity{Query: q, Brokers: map[int32]activity.Report{broker: report}}, nil
}
