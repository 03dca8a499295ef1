package console_test

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"

	"github.com/stelelog/stele/internal/admin/registry"
)

func TestTheBuiltInRegistryIsShownAndDecodesRecords(t *testing.T) {
	s := start(t, "schema.registry.listen=127.0.0.1:0")
	s.expect(200, "/schemas", nil, "No subjects")
	for _, doc := range []string{"first", "<script>"} {
		schema := sr.Schema{Schema: `{"type":"record","name":"Order","doc":"` + doc + `","fields":[{"name":"item","type":"string"}]}`}
		_, err := registry.NewClient(s.kafka()).Register(t.Context(), "orders-value", schema)
		must(t, err)
	}
	s.expect(200, "/schemas", nil, "orders-value", "AVRO")
	s.expect(200, "/schema?subject=orders-value&version=1", nil, "Version 1 has the ID 1", "BACKWARD", "first")
	s.expect(404, "/schema?subject=orders-value&version=3", nil, "no such version")
	_, page := s.do("/schema?subject=orders-value", nil)
	if want := `<span class="added">&#43;  &#34;doc&#34;: &#34;&lt;script&gt;&#34;`; !strings.Contains(page, want) {
		t.Errorf("want the difference %s in:\n%s", want, page)
	}
	s.expect(200, "/create-topic", form("name=orders&partitions=1"))
	s.expect(200, "/topics/orders/produce", form(`value-format=schema&value={"item":"teapot"}`), "The record was produced")
	s.expect(200, "/topics/orders/p/0/0", nil, "Avro, schema 2", "teapot")
}
