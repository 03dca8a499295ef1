package console

import (
	"errors"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/protocol/extension"
)

type balancerMoveRow struct {
	extension.BalancerMove
	Percent int64 // -1 if the size is not known
}

type balancedBrokerRow struct {
	extension.BalancedBroker
	// Share is the broker's bytes as a percentage of those of the broker with the most, or -1.
	Share int64
}

func balancerPage(r *request) error {
	r.live = true
	ctx, cancel := r.limited()
	defer cancel()
	status, err := brokers.DescribeBalancer(ctx, r.client)
	if errors.Is(err, admin.ErrNotSupported) {
		return notFound("%v", err)
	}
	if err != nil {
		return err
	}
	view := struct {
		Status   brokers.Balancer
		Tone     string
		Brokers  []balancedBrokerRow
		Moves    []balancerMoveRow
		Unlisted int
	}{Status: status, Tone: "info", Unlisted: status.Running - len(status.Moves)}
	if len(status.Blocked) > 0 || status.Paused || len(status.Shortfalls()) > 0 {
		view.Tone = "warning"
	} else if status.Idle() && status.Mode != extension.BalancerOff {
		view.Tone = "good"
	}
	var most int64
	for _, b := range status.Brokers {
		most = max(most, b.Bytes)
	}
	for _, b := range status.Brokers {
		view.Brokers = append(view.Brokers, balancedBrokerRow{b, percent(b.Bytes, most)})
	}
	for _, m := range status.Moves {
		row := balancerMoveRow{m, -1}
		if total := m.Size * int64(len(m.Adding)); m.BytesLeft >= 0 {
			row.Percent = percent(max(0, total-m.BytesLeft), total)
		}
		view.Moves = append(view.Moves, row)
	}
	return r.render("balancer", "Balancer", view)
}

// percent returns part as a percentage of whole, or -1 if either is unknown or whole is 0.
func percent(part, whole int64) int64 {
	if part < 0 || whole <= 0 {
		return -1
	}
	return int64(100 * float64(part) / float64(whole))
}
