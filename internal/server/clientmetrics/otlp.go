package clientmetrics

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// The OTLP messages that matter here each have their first member as field 1: MetricsData.resource_metrics,
// ResourceMetrics.resource, Resource.attributes, KeyValue.key and AnyValue.string_value. MetricsData has the same
// encoding as the ExportMetricsServiceRequest of an endpoint.
const (
	firstField protowire.Number = 1
	valueField protowire.Number = 2 // KeyValue.value
)

func appendBytes(dst []byte, field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(dst, field, protowire.BytesType), value)
}

// split calls first with the value of each occurrence of field 1, and returns the encoding of all other fields.
func split(message []byte, first func(value []byte) error) (rest []byte, err error) {
	for len(message) > 0 {
		field, typ, n := protowire.ConsumeField(message)
		switch {
		case n < 0 || (field == firstField && typ != protowire.BytesType):
			return nil, ErrMalformed
		case field == firstField:
			_, _, tag := protowire.ConsumeTag(message)
			value, _ := protowire.ConsumeBytes(message[tag:])
			if err := first(value); err != nil {
				return nil, err
			}
		default:
			rest = append(rest, message[:n]...)
		}
		message = message[n:]
	}
	return rest, nil
}

// addAttributes returns the MetricsData in data with attributes added to each resource. They replace attributes with
// the same keys, so that a client cannot pose as another. It returns ErrTooLarge if the result exceeds limit bytes.
func addAttributes(data []byte, attributes []attribute, limit int64) (out []byte, err error) {
	var added []byte
	for _, a := range attributes {
		text := strings.ToValidUTF8(fmt.Sprintf("%.255s", a.value), "?") // an endpoint rejects invalid UTF-8
		pair := appendBytes(appendBytes(nil, firstField, []byte(a.key)), valueField, appendBytes(nil, firstField, []byte(text)))
		added = appendBytes(added, firstField, pair)
	}
	var resource []byte
	keep := func(pair []byte) error {
		reserved := false
		_, err := split(pair, func(key []byte) error {
			reserved = slices.ContainsFunc(attributes, func(a attribute) bool { return a.key == string(key) })
			return nil
		})
		if !reserved {
			resource = appendBytes(resource, firstField, pair)
		}
		return err
	}
	_, err = split(data, func(resourceMetrics []byte) error {
		resource = append(resource[:0], added...)
		rest, err := split(resourceMetrics, func(own []byte) error {
			rest, err := split(own, keep)
			resource = append(resource, rest...)
			return err
		})
		out = appendBytes(out, firstField, append(appendBytes(nil, firstField, resource), rest...))
		if err == nil && int64(len(out)) > limit {
			return ErrTooLarge
		}
		return err
	})
	return out, err
}
