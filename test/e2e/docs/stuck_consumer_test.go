package docs

import "testing"

func stuckConsumerAndTopicChanges(t *testing.T) {
	const guide = "stuck-consumer.md"
	h, _ := exampleCluster(t, "transaction.state.log.num.partitions=1")
	h.sh(`seq 50 | stele produce orders --partition 1
stele group reset-offsets billing --topic orders:1 --to 40 --yes`)
	h.follow(guide, "Find the record")
	h.follow(guide, "Skip it")
	h.sh("stele group describe billing | grep -E 'orders +1 +43 '")
	h.follow(guide, "Move a group further, or back")
	h.sh("stele group describe billing | grep -E 'orders +1 +40 '")

	h.follow("change-topic.md", "")
	h.sh(`test -z "$(stele consume orders --from earliest --stop-at-end)"`)

	// The originals have been trimmed, so the copies alone must be enough.
	h.follow(guide, "Send the copies again")
	h.awaitOutput("echo records: $(stele consume orders --from earliest --stop-at-end | wc -l).", "records: 2.")
}
