package wire

import "github.com/twmb/franz-go/pkg/kmsg"

// Stele's tagged fields in admin responses (KIP-482). The numbers are far above Kafka's, and other clients ignore them.
const (
	// TagTransactionClientID and TagTransactionClientHost identify, in a DescribeTransactions response, the client that
	// last used a transactional ID.
	TagTransactionClientID   = 10000
	TagTransactionClientHost = 10001
	// TagDiskSpace holds a JSON-encoded DiskSpace in a directory of a DescribeLogDirs response.
	TagDiskSpace = 21332
	// TagDenials holds, in an Envelope response, a JSON list of the operations that the forwarded request was denied.
	TagDenials = 21333
	// TagMetadataOffset holds, in an Envelope response, an int64: the offset of the last metadata record that was
	// committed when the controller responded.
	TagMetadataOffset = 21334
)

// DiskSpace describes how close the volume of a log directory is to being full.
type DiskSpace struct {
	Level       string `json:"level"` // name of the diskspace.Level
	SoftLimit   int64  `json:"softLimitBytes"`
	Reserve     int64  `json:"reserveBytes"`
	BytesPerSec int64  `json:"bytesPerSecond"`        // fill rate; 0 if unknown
	SecondsLeft *int64 `json:"secondsLeft,omitempty"` // until writes are rejected; nil if the volume is not filling
	// ObservedSeconds is the period over which the fill rate was measured.
	ObservedSeconds int64 `json:"observedSeconds,omitempty"`
	// OtherBytesPerSec is the part of the fill rate that the directory's logs do not explain, if it is at least half.
	OtherBytesPerSec int64 `json:"otherBytesPerSecond,omitempty"`
	// Growing lists the fastest-growing topics that contribute to the fill rate, fastest first.
	Growing []TopicGrowth `json:"growing,omitempty"`
}

// TopicGrowth is the growth rate of a topic in one log directory.
type TopicGrowth struct {
	Topic       string `json:"topic"`
	BytesPerSec int64  `json:"bytesPerSecond"`
}

// TransactionClient returns the client that last used a transactional ID. Both values are empty if the coordinator does
// not know the client or is an Apache Kafka broker.
func TransactionClient(s *kmsg.DescribeTransactionsResponseTransactionState) (id, host string) {
	s.UnknownTags.Each(func(tag uint32, value []byte) {
		switch tag {
		case TagTransactionClientID:
			id = string(value)
		case TagTransactionClientHost:
			host = string(value)
		}
	})
	return id, host
}
