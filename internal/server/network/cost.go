package network

import (
	"fmt"
	"reflect"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// TooCostlyError reports a request that needs, for itself or for its response, more memory than one request may use.
type TooCostlyError struct {
	Key       int16
	Size      int   // bytes of the request
	Cost, Max int64 // bytes of memory
}

func (e *TooCostlyError) Error() string {
	return fmt.Sprintf("%s request of %d bytes may need %d bytes of memory, and the limit is %d; "+
		"split the request or raise queued.max.request.bytes", kmsg.NameForKey(e.Key), e.Size, e.Cost, e.Max)
}

// Bytes of memory that one byte of a request can decode to. The worst case for kmsg is a small element with an unknown
// tagged field, for which it allocates a map. SyncGroup's tagged fields are removed before decoding.
const (
	fetchAmplification     = 24
	syncGroupAmplification = 18
	telemetryAmplification = 48 // PushTelemetry has no arrays, and so only one map
	kmsgAmplification      = 110
)

// Estimates of memory, in bytes.
const (
	emptyProduceCost = 100 << 10 // the partitions without records that a Produce request may name
	RequestCost      = 1 << 10   // any request in progress
	PartitionCost    = 512       // a partition of a Produce or Fetch request in progress
	elementCost      = 256       // a handler's copies of an array element, and its result
	heavyElementCost = 4 << 10   // an element with a goroutine, or with a topic's configuration
	tagMapCost       = 400       // kmsg's map of unknown tagged fields

	quorumPeerCost = extension.MaxQuorumPeerMessages * 32 // the slices of a QuorumPeer request
	tagCost        = 64                                   // an entry of that map
)

// envelopeOverhead is the most, in bytes, that forwarding is expected to add to a request.
const envelopeOverhead = 1 << 10

// decodeCost returns the most memory that a frame of size bytes and its decoded form can take. It returns
// *TooCostlyError above one and a half times requestMemory, except for Produce and raft requests, which only
// socket.request.max.bytes limits.
func decodeCost(key int16, size int, requestMemory int64) (int64, error) {
	cost, n := int64(wire.BufferSize(size)), int64(size)
	slack := requestMemory / 2
	switch key {
	case wire.KeyProduce:
		return cost + n + min(n*24, emptyProduceCost), nil
	case wire.KeyQuorumPeer:
		return cost + n + quorumPeerCost, nil // raft's entries are copied out of the frame
	case wire.KeyFetch:
		cost += n * fetchAmplification
	case keySyncGroup:
		cost += n * syncGroupAmplification
	case int16(kmsg.PushTelemetry):
		cost += n * telemetryAmplification
	case int16(kmsg.Envelope):
		// A controller accepts every request that a broker with the same limit admits.
		slack += cost + envelopeOverhead*kmsgAmplification
		fallthrough
	default:
		cost += n * kmsgAmplification
	}
	if cost-slack > requestMemory {
		return 0, &TooCostlyError{Key: key, Size: size, Cost: cost, Max: requestMemory + slack}
	}
	return cost, nil
}

// handlingCost estimates the memory of a request decoded by kmsg while its handler runs.
func handlingCost(r *Request) int64 {
	var f footprint
	f.add(reflect.ValueOf(r.Msg))
	cost := RequestCost + int64(wire.BufferSize(r.Size)+len(r.ClientID)) + f.bytes + f.elements*elementCost
	switch req := r.Msg.(type) {
	case *kmsg.CreateTopicsRequest:
		cost += int64(min(len(req.Topics), kafka.MaxRecordsPerRequest/2)) * heavyElementCost
	case *kmsg.AddPartitionsToTxnRequest:
		cost += int64(len(req.Transactions)) * heavyElementCost
	case *kmsg.EnvelopeRequest:
		cost = min(cost+int64(r.Size)*kmsgAmplification, DefaultRequestMemory/2) // its handler decodes the content
	}
	return cost
}

// SizeOf returns the bytes of memory reachable from a pointer to a message or to a part of one. Shared data counts once
// for each reference, so the result is also an upper estimate of the encoded size.
func SizeOf(message any) int64 {
	var f footprint
	f.add(reflect.ValueOf(message))
	return f.bytes
}

type footprint struct{ bytes, elements int64 }

// add counts the data that v refers to, without v itself.
func (f *footprint) add(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		f.bytes += int64(v.Len())
	case reflect.Pointer:
		if !v.IsNil() {
			f.bytes += int64(v.Type().Elem().Size())
			f.add(v.Elem())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			f.add(v.Field(i))
		}
	case reflect.Map:
		if v.Len() > 0 {
			f.bytes += tagMapCost + int64(v.Len())*tagCost
			for entry := v.MapRange(); entry.Next(); {
				f.add(entry.Value())
			}
		}
	case reflect.Slice:
		element := v.Type().Elem()
		f.bytes += int64(v.Len()) * int64(element.Size())
		if element.Kind() != reflect.Uint8 && element.Kind() != reflect.Int8 {
			f.elements += int64(v.Len())
			for i := range v.Len() {
				f.add(v.Index(i))
			}
		}
	}
}
