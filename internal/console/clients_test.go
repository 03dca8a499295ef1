package console_test

import (
	"html"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

var clientLink = regexp.MustCompile(`href="(/client\?[^"]*)"`)

// listedClients returns the links to clients on a page, and the ID in each, in their order.
func (s *site) listedClients(path string) (links, ids []string) {
	for _, m := range clientLink.FindAllStringSubmatch(s.expect(200, path, nil), -1) {
		link, err := url.Parse(html.UnescapeString(m[1]))
		must(s, err)
		links, ids = append(links, link.String()), append(ids, link.Query().Get("id"))
	}
	return links, ids
}

func TestClientsAreFilteredSortedAndLinkedWhateverTheirID(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.expect(200, "/create-topic", form("name=orders&partitions=1&configs=max.message.bytes=5000"))
	for id, size := range map[string]int{"big": 4000, "": 1500, " ": 500, "not-\xff-utf8": 100, "rejected": 6000} {
		client := s.kafka(kgo.ClientID(id), kgo.ProducerBatchCompression(kgo.NoCompression()))
		client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, size)})
		// A request can be recorded after its response was sent, but not after that of the next. The sizes differ enough
		// for the order not to depend on the second.
		client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, size)})
	}
	const replaced = "not-\uFFFD-utf8"
	for query, want := range map[string][]string{
		"":                            {"rejected", "big", "", " ", replaced},
		"&sort=in&user=ANONYMOUS":     {"big", "", " ", replaced, "rejected"},
		"&sort=name&host=127.0.0.1":   {"", " ", "big", replaced, "rejected"},
		"&failing=on&show=phases":     {"rejected"},
		"&client=BI&since=3h&page=99": {"big"},
		"&user=nobody":                nil,
		"&host=192.0.2.1":             nil,
	} {
		if _, got := s.listedClients("/clients?topic=orders" + query); !slices.Equal(got, want) {
			t.Errorf("%s lists %q, want %q", query, got, want)
		}
	}
	s.expect(200, "/clients?topic=orders", nil, "1 of 5 clients had errors", "MESSAGE_TOO_LARGE", "(no client ID)", `>" "<`)

	links, ids := s.listedClients("/topics/orders")
	if len(links) != 5 {
		t.Fatalf("the topic's page lists %q, want its five clients", ids)
	}
	for i, link := range links {
		body := s.expect(200, link, nil, "By API", "Produce", "By topic", "Time by phase")
		if failed := strings.Contains(body, "MESSAGE_TOO_LARGE"); failed != (ids[i] == "rejected") {
			t.Errorf("the page of client %q shows the error: %v; want it only for the rejected client", ids[i], failed)
		}
	}
	for _, by := range []string{"user", "host", "topic", "api", "broker"} {
		s.expect(200, "/clients?by="+by, nil, `data-by="`+by+`"`, "MESSAGE_TOO_LARGE")
	}
	for _, path := range []string{
		"/clients?by=x", "/clients?sort=x", "/clients?since=4h", "/client?since=-1s", "/activity/bytes?window=x",
	} {
		s.expect(400, path, nil, "Invalid request")
	}
}
