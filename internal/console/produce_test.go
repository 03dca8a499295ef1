package console_test

import (
	"testing"

	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"
)

func TestProduceFormEncodesWithTheSchemasOfTheTopic(t *testing.T) {
	registry := srfake.New()
	defer registry.Close()
	registry.SeedSchema("orders-key", 1, 1, sr.Schema{
		Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; message A {} message B { string customer = 1; }`,
	})
	registry.SeedSchema("orders-value", 1, 2, sr.Schema{Schema: `{"type":"record","name":"Order","fields":[
		{"name":"total","type":{"type":"bytes","logicalType":"decimal","precision":6,"scale":2}}]}`})
	s := start(t, "console.schema.registry.url="+registry.URL())
	s.expect(200, "/create-topic", form("name=orders&partitions=1"))

	const page, fields = "/topics/orders/produce", `key-format=schema&value-format=schema&key={"customer":"ann"}`
	s.expect(400, page, form(fields), "name one of its message types: A, B")
	s.expect(400, page, form(fields+`&key-message=B&value={"total":"much"}`), "field .total: expected a decimal")
	s.expect(200, page, form(fields+`&key-message=B&value={"total":12.34}`), "The record was produced")
	s.expect(200, "/topics/orders/p/0/0", nil, `"customer"`, "12.34")
	const want = "\x00\x00\x00\x00\x02\x04\x04\xd2"
	if _, got := s.do("/topics/orders/p/0/0?download=value", nil); got != want {
		t.Errorf("the value is %q, want %q", got, want)
	}
}
