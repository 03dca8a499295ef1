// Package wire implements the transport layer of the Kafka protocol: framing, headers, the API version table, buffer
// pools, allocation-light Produce and Fetch codecs, and a client connection. Other messages are encoded by kmsg.
//
// Start with [DecodeRequestHeader], [DecodeProduce], [FetchResponse.Append] and [Dial]. Every length and count is
// checked against the available bytes before memory is allocated.
//
// [Conn] is safe for concurrent use; its lock order is writing, then mu. A [Buffer] or [Names] has a single owner.
package wire
