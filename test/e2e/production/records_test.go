//go:build interop

package production

import (
	"testing"

	"github.com/stelelog/stele/test/harness/production"
)

// The guides in this file add records to their example topic, or remove some. In the applications' topic orders, that
// would be a wrong result, so the example topic has another name.

func TestGuidesForRecordsAndTopics(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		findRedriveAndConvert(c)
		skipAndChangeATopic(c)
		c.ExpectDrift("delete topic purchases", "delete topic refunds", "delete topic review",
			"delete topic payments.dead", "delete topic setting orders remove min.insync.replicas")
	})
}

func findRedriveAndConvert(c *production.Cluster) {
	c.Follow("find.md", "Find records", "orders", "purchases")
	c.Sh(c.Commands("find.md", "See the newest records", "orders", "purchases"), `"id":3`)
	c.Sh(c.Commands("find.md", "Search by time, key, header or text", "orders", "purchases"), "bob")
	c.Sh(c.Commands("find.md", "Search by the fields of the value", "orders", "purchases"), "Found 1 record")

	c.Follow("redrive.md", "Send records again", "orders", "refunds")
	c.Sh(c.Commands("redrive.md", "Return dead letters", "orders", "refunds"), "Left out 1 record")
	c.Sh(c.Commands("redrive.md", "Copy records to another topic"), "Sent 2 records")

	c.Declare(production.Declarations{Topics: "drafts: {}\nletters: {}\nsales: {}\ncorrected: {}"})
	c.Sh(c.Commands("record-formats.md", "Copy records exactly"), `"key":"ann"`)
	c.Sh(c.Commands("record-formats.md", "Decode and encode with a schema"), "12.34")
	c.Sh(c.Commands("record-formats.md", "Edit decoded records"), "43.21")
	c.Sh(c.Commands("record-formats.md", "If produce stops early"), "written: lines 1-2")
}

func skipAndChangeATopic(c *production.Cluster) {
	c.Declare(production.Declarations{Topics: "payments: {partitions: 3}", Applications: "billing: {reads: [payments]}"})
	const asBilling = "stele consume payments --group billing --stop-at-end " +
		"--command-config production/clients/billing/java.properties"
	c.Sh("seq 0 49 | stele produce payments --partition 1")
	c.Sh(asBilling + " --from earliest --count 40 | tail -n 1")
	c.Follow("stuck-consumer.md", "Find the record", "orders", "payments")
	c.Follow("stuck-consumer.md", "Skip it", "orders", "payments")
	c.Sh(asBilling+" | xargs", "43 44 45 46 47 48 49\n")
	c.Follow("stuck-consumer.md", "Send the copies again", "orders", "payments")
	c.Sh(asBilling+" | sort | xargs", "40 41\n")
	c.Follow("stuck-consumer.md", "Move a group further, or back", "orders", "payments")
	c.Sh(asBilling+" --count 1", "40\n")

	c.Follow("change-topic.md", "Find large and unused topics")
	c.Follow("change-topic.md", "Delete old records, or all", "orders", "payments")
	c.Sh(`test -z "$(stele consume payments --from earliest --stop-at-end)" && stele group delete billing --yes`)
	c.Follow("change-topic.md", "Lower the retention")
	c.Suite.During("a change of the replication factor", func() {
		c.Follow("change-topic.md", "Change the replication factor")
	})
}

func TestUndeleteAndErase(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Suite.AcrossUndelete(func() { c.Follow("undelete.md", "Undo a deletion") })

		c.Declare(production.Declarations{
			Topics: "payments: {}\nclicks: {}\ncustomers: {settings: {cleanup.policy: compact}}",
		})
		c.Sh("echo 'written before the deletion' | stele produce payments")
		c.Follow("undelete.md", "If the name has been taken", "orders", "payments")
		c.Sh("stele consume payments --from earliest --stop-at-end", "written before the deletion")
		c.Follow("undelete.md", "Free the space now")
		c.Follow("undelete.md", "Protect a topic")
		c.MustFail("stele topic delete orders --yes", "protected against deletion")

		c.Sh(`echo ann:secret-address | stele produce customers --key-separator :
echo secret-click | stele produce clicks
stele topic create leaked
echo secret-password | stele produce leaked
stele backup create with-secrets`)
		inBucket := "grep -rl secret-password " + c.BucketDir()
		c.Sh(inBucket)
		c.Follow("erase.md", "Erase one key")
		c.Follow("erase.md", "Erase the records of a topic")
		c.Follow("erase.md", "Shorten the backup's history")
		c.Follow("erase.md", "Erase a whole topic")
		c.Await(inBucket+" || echo erased", "erased")
		c.ExpectDrift("delete topic payments-interim-", "delete topic setting orders remove deletion.protection.enable",
			"delete topic setting customers remove max.compaction.lag.ms",
			"delete topic setting clicks remove retention.ms",
			"delete topic setting clicks remove remote.log.backup.retention.ms")
	})
}
