package differential

import "github.com/twmb/franz-go/pkg/kmsg"

// Finding is one difference between Apache Kafka's and Stele's responses to the same request.
type Finding struct {
	Key, Version int16
	// Path names the field, such as Topics[].Partitions[].ErrorCode, or is "(fate)" if the kinds of outcome differ.
	Path string
	// Kafka and Stele are the two values as text.
	Kafka, Stele string
	// Request is the request, with symbols for IDs, or nil if raw bytes were sent.
	Request kmsg.Request
	// KafkaElement and SteleElement are the innermost structs that contain the field, or nil.
	KafkaElement, SteleElement any
	// KafkaResponse and SteleResponse are the complete responses, or nil.
	KafkaResponse, SteleResponse any
	// Malformed is set if the request's bytes were corrupted, and Odd if its fields were mutated.
	Malformed, Odd bool
}
