package wire

import (
	"fmt"
	"reflect"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Any string of a request may end up in a record, which Kafka must be able to read after a migration. So handlers see
// only strings that Kafka can represent: valid UTF-8 of at most kafka.MaxStringBytes.

func stringTooLong(what string) error {
	return malformed(fmt.Sprintf("%s is longer than %d bytes", what, kafka.MaxStringBytes))
}

// NormalizeStrings applies kafka.DecodedString to every string of a request that kmsg has decoded. It returns
// ErrMalformed if one is then longer than kafka.MaxStringBytes. Kafka closes the connection for such a request too.
func NormalizeStrings(req kmsg.Request) error {
	if !normalize(reflect.ValueOf(req)) {
		return stringTooLong("a string of the " + kmsg.NameForKey(req.Key()) + " request")
	}
	return nil
}

// normalize reports whether all strings in v fit.
func normalize(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.String:
		decoded := kafka.DecodedString(v.String())
		if decoded != v.String() {
			v.SetString(decoded)
		}
		return len(decoded) <= kafka.MaxStringBytes
	case reflect.Pointer:
		return v.IsNil() || normalize(v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			if !normalize(v.Field(i)) {
				return false
			}
		}
	case reflect.Slice:
		if element := v.Type().Elem().Kind(); element != reflect.String && element != reflect.Struct {
			return true // such as a million bytes, which must not be visited one by one
		}
		for i := range v.Len() {
			if !normalize(v.Index(i)) {
				return false
			}
		}
	}
	return true
}

// text is NormalizeStrings for one string that r has read. It fails r if the string is too long. names may be nil.
func (r *fieldReader) text(raw []byte, names *Names) string {
	decoded := names.intern(raw)
	if len(decoded) > kafka.MaxStringBytes {
		r.null = true
	}
	return decoded
}

// AppendResponseBody appends an encoded response. It first truncates the error messages in resp that are longer than
// kafka.MaxStringBytes. A message that quotes a string of the request can be, and nobody could decode the response.
// If any other string is that long, it returns dst unchanged and ErrMalformed. dst must hold at least the header.
func AppendResponseBody(dst []byte, resp kmsg.Response) ([]byte, error) {
	encoded := resp.AppendTo(dst) // nil if a string is too long
	if encoded == nil && truncateMessages(reflect.Indirect(reflect.ValueOf(resp))) {
		encoded = resp.AppendTo(dst)
	}
	if encoded == nil {
		return dst, stringTooLong("a string of the " + kmsg.NameForKey(resp.Key()) + " response")
	}
	return encoded, nil
}

// AppendRequestBody appends an encoded request. If a string is longer than kafka.MaxStringBytes, it returns dst
// unchanged and ErrMalformed. dst must hold at least the header.
func AppendRequestBody(dst []byte, req kmsg.Request) ([]byte, error) {
	encoded := req.AppendTo(dst) // nil if a string is too long
	if encoded == nil {
		return dst, stringTooLong("a string of the " + kmsg.NameForKey(req.Key()) + " request")
	}
	return encoded, nil
}

// truncatedMessage returns an error message that fits into kafka.MaxStringBytes. It returns nil for nil.
func truncatedMessage(message *string) *string {
	if message == nil || len(*message) <= kafka.MaxStringBytes {
		return message
	}
	// The cut may split a character.
	return new(strings.ToValidUTF8((*message)[:kafka.MaxStringBytes], ""))
}

// truncateMessages truncates the error messages in a struct, and reports whether any was too long.
func truncateMessages(v reflect.Value) (truncated bool) {
	for _, i := range messageFields(v.Type()) {
		field := v.Field(i)
		if field.Kind() == reflect.Slice {
			for j := range field.Len() {
				truncated = truncateMessages(field.Index(j)) || truncated
			}
		} else if message := field.Interface().(*string); message != nil && len(*message) > kafka.MaxStringBytes {
			field.Set(reflect.ValueOf(truncatedMessage(message)))
			truncated = true
		}
	}
	return truncated
}

// messageFieldsByType caches messageFields, which would otherwise inspect the type of each element of an array.
var messageFieldsByType sync.Map

// messageFields returns the indexes of the fields of a struct that are an error message, or an array that has some.
func messageFields(t reflect.Type) []int {
	if cached, ok := messageFieldsByType.Load(t); ok {
		return cached.([]int)
	}
	var indexes []int
	for i := range t.NumField() {
		field := t.Field(i)
		isMessage := strings.HasSuffix(field.Name, "ErrorMessage") && field.Type == reflect.TypeFor[*string]()
		isArray := field.Type.Kind() == reflect.Slice && field.Type.Elem().Kind() == reflect.Struct
		if isMessage || (isArray && len(messageFields(field.Type.Elem())) > 0) {
			indexes = append(indexes, i)
		}
	}
	messageFieldsByType.Store(t, indexes)
	return indexes
}
