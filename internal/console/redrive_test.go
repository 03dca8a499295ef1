package console_test

import (
	"html"
	"net/url"
	"regexp"
	"strings"
	"testing"
)

func TestTheSearchRunsSimpleExpressionsAndCountsWhatItCouldNotCheck(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.fill(3)
	s.expect(200, "/topics/orders/produce", url.Values{"key": {"k"}, "value": {`{"total":7}`}, "headers": {"a=b"}})
	const page = "/topics/orders/messages?"
	s.expect(200, page+"where=.total>5", nil, "1 found in 4 records", "3 could not be checked", "not JSON")
	s.expect(200, page+"key=k&header=a%3Db", nil, "1 found in 4 records")
	s.expect(200, page+"until=-1h", nil, "Nothing matches")
	s.expect(400, page+"where=repeat(.)", nil, "the console cannot run")
	s.expect(400, "/topics/orders/redrive?preview&where=repeat(.)", nil, "stele redrive orders --where")
}

func TestARedriveSendsWhatItsPreviewHasShownOnce(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.fill(9)
	s.expect(200, "/create-topic", form("name=copy&partitions=1"))
	s.expect(200, "/topics/orders/redrive?preview", nil, "Would send no records", "no header names its original topic")
	const page = "/topics/orders/redrive?preview&to=copy"
	preview := s.expect(200, page, nil, "Would send 9 records from orders to copy.", "stele redrive orders --to copy")
	s.expect(404, "/topics/stele-redrive-orders-journal", nil)
	job := html.UnescapeString(regexp.MustCompile(`name="job" value="([^"]*)"`).FindStringSubmatch(preview)[1])
	s.expect(200, "/topics/orders/produce", form("value=later"))

	hostile := strings.Replace(job, `"selection":{}`, `"selection":{"where":"repeat(1)"}`, 1)
	s.expect(422, page, url.Values{"job": {hostile}}, "the console cannot run")
	hostile = strings.Replace(job, `"selection":{}`, `"selection":{"headers":[`+strings.Repeat(`"a",`, 50_000)+`"a"]}`, 1)
	s.expect(422, page, url.Values{"job": {hostile}}, "name at most 32")
	for range 2 {
		s.expect(200, page, url.Values{"job": {job}}, "The redrive is finished")
		s.expect(200, "/topics/copy/messages", nil, ">9 records.")
	}
	s.expect(200, page, nil, "Would send 1 record", "Left out 9 records")
}
