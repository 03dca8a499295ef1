// Package wire implements the transport layer of the Kafka protocol: framing, headers, the API version table, buffer
// pools, and allocation-light Produce and Fetch codecs. Other messages are encoded by kmsg. Client connections are in
// package rpc.
//
// Start with [DecodeRequestHeader], [DecodeProduce] and [FetchResponse.Append]. Every length and count is checked
// against the available bytes before memory is allocated.
//
// A [Buffer] or [Names] has a single owner.
package wire
