//go:build browser

package browser

import (
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// skipAndTrim uses a topic and a group of its own, and deletes both.
func skipAndTrim(c *cluster, b *tab) {
	ctx := c.t.Context()
	b.open("/create-topic", "Replication factor")
	b.fill("[name=name]", "invoices", "[name=partitions]", "1", "[name=replicas]", "2")
	b.click("form .primary", "The topic was created")
	for _, value := range []string{`{"total":12}`, `{"total":"twelve"}`, `{"total":13}`} {
		must(c.t, c.client.ProduceSync(ctx, &kgo.Record{Topic: "invoices", Value: []byte(value)}).FirstErr())
	}
	offsets := kadm.Offsets{}
	offsets.AddOffset("invoices", 0, 0, -1)
	must(c.t, c.adm.CommitAllOffsets(ctx, "accounting", offsets))

	b.open("/group?id=accounting", "Next record")
	b.click("td a[href*='/group/skip']", "may be a good one")
	b.fill(".toolbar [name=offset]", "1")
	b.click(".toolbar button", "1 earlier record", "twelve")
	b.screenshot("skip")
	b.eval("document.querySelector('[name=earlier]').checked = true")
	b.click("#preview button", "has skipped", "--offsets invoices:0=0")
	b.screenshot("skipped")

	b.open("/topics/invoices/config", "Trim this topic")
	b.click("a[href$=trim]", "Enter a position")
	b.fill("[name=before]", "end")
	b.click(".toolbar button", "up to 3 records", "loses 1")
	b.screenshot("trim")
	b.confirm("invoices", "The records were deleted")

	b.open("/topics/invoices/config", "Change the replication factor")
	b.fill("[name=replicas]", "3")
	b.click("[action$=replicas] button", "would have 3 replicas")
	b.screenshot("replicas")
	b.confirm("", "The replication factor was set")

	_, err := c.adm.DeleteGroup(ctx, "accounting")
	must(c.t, err)
	_, err = c.adm.DeleteTopic(ctx, "invoices")
	must(c.t, err)
}
