package groups

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
)

// Total is a group with the sum of its lag, as a row of a list.
type Total struct {
	ListedGroup
	Topics     []string `json:"-"`
	Partitions int      `json:"-"`
	// Lag counts records. It is -1 if the group has no partitions, or if the lag of one is unknown.
	Lag int64 `json:"lag"`
	// LagTime is the longest delay, or nil if none is known.
	LagTime *Seconds `json:"lagSeconds"`
}

// NewTotal sums up a group's lag in one topic, or in all if topic is empty.
func NewTotal(group ListedGroup, lag GroupLag, topic string) Total {
	total := Total{ListedGroup: group}
	isKnown := true
	for _, p := range lag.All() {
		isOtherTopic := topic != "" && p.Topic != topic
		if isOtherTopic || p.Ignored {
			continue
		}
		total.Partitions++
		total.Lag += p.Lag
		isKnown = isKnown && p.Lag >= 0
		if p.LagTime != nil && p.Delay() >= total.LagTime.OrZero() {
			total.LagTime = p.LagTime
		}
		if !slices.Contains(total.Topics, p.Topic) {
			total.Topics = append(total.Topics, p.Topic)
		}
	}
	if total.Partitions == 0 || !isKnown {
		total.Lag = -1
	}
	return total
}

// Totals returns a Total for each of the groups, in their order. missing is why some lags are unknown.
func Totals(ctx context.Context, client *kgo.Client, listed []ListedGroup) (totals []Total, missing error) {
	totals = []Total{}
	if len(listed) == 0 {
		return totals, nil
	}
	var names []string
	for _, g := range listed {
		names = append(names, g.Group)
	}
	lags, missing, err := Lags(ctx, client, admin.QueryTimeout, names...)
	byName := map[string]GroupLag{}
	for _, lag := range lags {
		byName[lag.Group] = lag
	}
	for _, g := range listed {
		totals = append(totals, NewTotal(g, byName[g.Group], ""))
	}
	return totals, errors.Join(missing, err)
}
