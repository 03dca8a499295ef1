package console_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestTheHistoryPageShowsTheChangesOfAPeriod(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.fill(1)
	s.expect(200, "/history", nil, "orders", "topic created", "Not known")
	s.expect(200, "/history?details=on", nil, "All changes", "topic created", "Traffic, errors and lag")
	s.expect(200, "/history?since=2d&until=1d", nil, "No changes in this period")
	s.expect(400, "/history?since=soon", nil, "is not a time")
}

func TestTheHistoryPageStartsWithAFewChanges(t *testing.T) {
	t.Parallel()
	s := start(t)
	for i := range 8 {
		s.expect(200, "/create-topic", form(fmt.Sprint("name=topic-", i)))
	}
	if page := s.expect(200, "/history", nil, "topic-7", "details=on"); strings.Count(page, "<tr>") > 6 {
		t.Errorf("got %d rows, want a heading and five changes", strings.Count(page, "<tr>"))
	}
	s.expect(200, "/history?details=on", nil, "topic-0", "topic-7")
}
