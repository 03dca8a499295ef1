package wire

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

func TestALongErrorMessageIsTruncatedSoThatTheResponseCanBeDecoded(t *testing.T) {
	t.Parallel()
	for version := range int16(2) {
		resp := &kmsg.IncrementalAlterConfigsResponse{Version: version}
		resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
			{ErrorMessage: new(strings.Repeat("é", kafka.MaxStringBytes))}, {ResourceName: "next"},
		}
		got := &kmsg.IncrementalAlterConfigsResponse{Version: version}
		encoded, err := AppendResponseBody([]byte("head"), resp)
		if err != nil {
			t.Fatalf("version %d: %v", version, err)
		}
		if err := got.ReadFrom(encoded[len("head"):]); err != nil {
			t.Fatalf("version %d: %v", version, err)
		}
		message := *got.Resources[0].ErrorMessage
		if len(message) != kafka.MaxStringBytes-1 || !utf8.ValidString(message) || got.Resources[1].ResourceName != "next" {
			t.Errorf("version %d: the message has %d bytes, want as many whole characters as fit", version, len(message))
		}
	}
}

func TestShareFetchTruncatesLongErrorMessagesToo(t *testing.T) {
	t.Parallel()
	long := new(strings.Repeat("x", kafka.MaxStringBytes+1))
	partitions := []kmsg.ShareFetchResponseTopicPartition{{ErrorMessage: long, AcknowledgeErrorMessage: long}}
	resp := ShareFetchResponse{
		Version: 1, ErrorMessage: long, Topics: []kmsg.ShareFetchResponseTopic{{Partitions: partitions}},
		Ranges: make([]FileRange, 1),
	}
	frame, err := resp.Append(1)
	if err != nil {
		t.Fatal(err)
	}
	defer frame.Release()
	const headerBytes = FrameSizeBytes + 5 // the correlation ID, and no tagged fields
	got := &kmsg.ShareFetchResponse{Version: 1}
	if err := got.ReadFrom(frame.List[0].Bytes[headerBytes:]); err != nil {
		t.Fatalf("want a response that can be decoded, got %v", err)
	}
	p := got.Topics[0].Partitions[0]
	for i, message := range []*string{got.ErrorMessage, p.ErrorMessage, p.AcknowledgeErrorMessage} {
		if message == nil || len(*message) != kafka.MaxStringBytes {
			t.Errorf("message %d: want its first %d bytes", i, kafka.MaxStringBytes)
		}
	}
}

func TestAnyOtherLongStringIsAnErrorAndAppendsNothing(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", kafka.MaxStringBytes+1)
	for version := range int16(5) {
		got, err := AppendRequestBody([]byte("head"), &kmsg.HeartbeatRequest{Version: version, Group: long})
		if string(got) != "head" || !errors.Is(err, ErrMalformed) {
			t.Errorf("request version %d: got %d bytes and %v, want only the header and ErrMalformed", version, len(got), err)
		}
		got, err = AppendResponseBody([]byte("head"), &kmsg.FindCoordinatorResponse{
			Version: version, Host: long, Coordinators: []kmsg.FindCoordinatorResponseCoordinator{{Host: long}},
		})
		if string(got) != "head" || !errors.Is(err, ErrMalformed) {
			t.Errorf("response version %d: got %d bytes and %v, want only the header and ErrMalformed", version, len(got), err)
		}
	}
}

// messageFields would never return for a type that contains itself.
func TestEveryResponseTypeCanBeSearchedForMessages(t *testing.T) {
	t.Parallel()
	for key := range int16(kmsg.MaxKey + 1) {
		if resp := kmsg.ResponseForKey(key); resp != nil {
			messageFields(reflect.TypeOf(resp).Elem())
		}
	}
}
