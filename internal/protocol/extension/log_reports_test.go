package extension

import (
	"reflect"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/schema"
)

func TestMalformedLogReportsAreRejected(t *testing.T) {
	var none kmsg.Tags
	if _, present, err := LogReports(&none, 2); present || err != nil {
		t.Errorf("without the field: present %v, error %v; want neither", present, err)
	}
	var tags kmsg.Tags
	SetLogReports(&tags, make([]LogReport, 3))
	if _, _, err := LogReports(&tags, 2); err == nil {
		t.Errorf("three reports were accepted, want an error at the limit of two")
	}
	TagLogReports.Set(&tags, TagLogReports.Get(&tags)[:7])
	if _, _, err := LogReports(&tags, 3); err == nil {
		t.Errorf("a partial report was accepted, want an error")
	}
}

func TestLogReportsOfALaterReleaseAreAccepted(t *testing.T) {
	const endOfReport = 2 // the report and the list each end with a count of tagged fields
	want := []LogReport{{EndOffset: 7, Earlier: []EpochEnd{{Epoch: 1, EndOffset: 2}}}}
	value := schema.Append(nil, &logReportList{want}, 0)
	value = append(value[:len(value)-endOfReport], 1, 99, 2, 0xab, 0xcd, 0) // tag 99 of the report has two bytes
	var tags kmsg.Tags
	TagLogReports.Set(&tags, value)
	if got, _, err := LogReports(&tags, 2); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func FuzzLogReports(f *testing.F) {
	f.Add(schema.Append(nil, &logReportList{make([]LogReport, 2)}, 0))
	f.Fuzz(func(t *testing.T, value []byte) {
		var tags kmsg.Tags
		TagLogReports.Set(&tags, value)
		if reports, _, _ := LogReports(&tags, 3); len(reports) > 3 {
			t.Errorf("tag %d gave %d reports, want at most the limit of 3", TagLogReports.Number, len(reports))
		}
	})
}
