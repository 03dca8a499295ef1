package console_test

import "testing"

func TestTheHistoryPageShowsTheChangesOfAPeriod(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.fill(1)
	s.expect(200, "/history", nil, "orders", "topic created", "Not known")
	s.expect(200, "/history?since=2d&until=1d", nil, "No changes in this period")
	s.expect(400, "/history?since=soon", nil, "is not a time")
}
