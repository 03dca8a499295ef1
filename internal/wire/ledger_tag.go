package wire

import "github.com/twmb/franz-go/pkg/kmsg"

// TagLedger is the tagged field (KIP-482) of DescribeCluster by which a broker's cause ledger is read: in the request
// the JSON of a ledger.ID, in the answer that of the ledger.Page after it. It is a tag and not an API of its own because
// any client library can send it, and Apache Kafka passes it over. Kafka numbers its own tags from 0.
const TagLedger = 32000

// LedgerField is the content of TagLedger, nil when it is not there.
func LedgerField(tags *kmsg.Tags) (content []byte) {
	tags.Each(func(tag uint32, value []byte) {
		if tag == TagLedger {
			content = value
		}
	})
	return content
}
