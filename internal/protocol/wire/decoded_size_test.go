package wire

import (
	"errors"
	"reflect"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fillResponse gives every field below v a value other than its default, and every struct an unknown tagged field.
func fillResponse(v reflect.Value, depth int) {
	const maxDepth = 12
	if tags, isTags := v.Addr().Interface().(*kmsg.Tags); isTags {
		tags.Set(1000, []byte{1, 2})
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString("text")
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillResponse(v.Elem(), depth+1)
	case reflect.Slice:
		for i := 0; i < 2 && depth < maxDepth; i++ {
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			fillResponse(v.Index(i), depth+1)
		}
	case reflect.Struct:
		for _, field := range v.Fields() {
			fillResponse(field, depth+1)
		}
	default:
		v.Set(otherThan(v))
	}
}

// If the two disagreed about a layout, a peer could hide an array from DecodedSize.
func TestDecodedSizeReadsEveryResponseExactlyAsKmsgWritesIt(t *testing.T) {
	t.Parallel()
	for key := range int16(kmsg.MaxKey + 1) {
		resp := kmsg.ResponseForKey(key)
		if _, served := Lookup(key); resp == nil || !served {
			continue
		}
		fillResponse(reflect.ValueOf(resp).Elem(), 0)
		for version := range resp.MaxVersion() + 1 {
			resp.SetVersion(version)
			body := resp.AppendTo(nil)
			_, whole := DecodedSize(resp, body)
			_, truncated := DecodedSize(resp, body[:len(body)-1])
			if whole != nil || !errors.Is(truncated, ErrMalformed) {
				t.Errorf("%s v%d: got %v, and %v without the last byte; want only the latter to fail", kmsg.NameForKey(key),
					version, whole, truncated)
			}
		}
	}
}
