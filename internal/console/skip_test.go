package console_test

import (
	"regexp"
	"testing"
)

func TestARecordIsSkippedAsPreviewed(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.commit(s.fill(30), "billing", "orders", 3)
	const page = "/group/skip?id=billing"
	s.expect(200, "/group?id=billing", nil, page+"&partition=orders:0", "#findings-of-stele-group-explain")
	s.expect(200, page+"&partition=orders:0", nil, "/topics/orders/p/0/3", "may be a good one")
	s.expect(200, page+"&partition=orders:0&offset=5", nil, "2 earlier records", `name="earlier"`)
	s.expect(400, page, form("partition=orders:0&offset=5&committed=4&earlier=on"), "changed since the preview")
	s.expect(422, page, form("partition=orders:0&offset=5&committed=3"), "may not have processed them")
	confirmed := form("partition=orders:0&offset=5&committed=3&earlier=on")
	s.expect(200, page, confirmed, "has skipped", "--offsets orders:0=3")
	s.expect(200, page, confirmed, "already past")
	s.expect(200, "/group/reset?id=billing&partitions=0&to=earliest", nil, "Reset 1 offset<", "reads 6 again")
}

func TestChangesOfATopicSayWhatTheyDelete(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.commit(s.fill(30), "billing", "orders", 3)
	s.expect(200, "/topics", nil, "Last write")
	s.expect(200, "/topics/orders/config", form("name=retention.ms&value=1000"), "up to 30 of its 30 records")
	s.expect(422, "/topics/orders/replicas", form("replicas=2"), "change the replication factor of orders to 2")

	const page = "/topics/orders/trim"
	preview := s.expect(200, page+"?before=5&partitions=0", nil, "up to 5 records", "billing", "loses 2")
	id := regexp.MustCompile(`name="id" value="([^"]+)"`).FindStringSubmatch(preview)[1]
	s.expect(400, page, form("offsets=0+5&confirm=other&id="+id), "nothing was changed")
	s.expect(422, page, form("offsets=0+5&confirm=orders&id=earlier"), "was created again")
	s.expect(200, page, form("offsets=0+5&confirm=orders&id="+id), "The records were deleted", "<dd>25</dd>")
}
