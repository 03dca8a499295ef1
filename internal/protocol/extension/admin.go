package extension

import "github.com/twmb/franz-go/pkg/kmsg"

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
	// Discarded is the size of the records that are kept for the grace period, and are deleted at the soft limit.
	Discarded int64 `json:"discardedBytes,omitempty"`
	// Growing lists the fastest-growing topics that contribute to the fill rate, fastest first.
	Growing []TopicGrowth `json:"growing,omitempty"`
}

// TopicGrowth is the growth rate of a topic in one log directory.
type TopicGrowth struct {
	Topic       string `json:"topic"`
	BytesPerSec int64  `json:"bytesPerSecond"`
}

type transactionClient struct{ ID, Host string }

// SetTransactionClient adds the client ID and the host that last used a transactional ID to s.
func SetTransactionClient(s *kmsg.DescribeTransactionsResponseTransactionState, id, host string) {
	TagTransactionClient.SetStruct(&s.UnknownTags, &transactionClient{id, host})
}

// TransactionClient returns what SetTransactionClient added, or empty strings.
func TransactionClient(s *kmsg.DescribeTransactionsResponseTransactionState) (id, host string) {
	var client transactionClient
	if !TagTransactionClient.ReadStruct(&s.UnknownTags, &client) {
		return "", ""
	}
	return client.ID, client.Host
}
