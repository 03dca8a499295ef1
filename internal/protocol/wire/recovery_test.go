package wire

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
)

func TestLogReportsSurviveEncoding(t *testing.T) {
	report := candidate.Report{
		Partition: kafka.TopicIDPartition{TopicID: kafka.UUID{1}, Partition: 2}, LeaderEpoch: 3,
		Log: candidate.Log{Broker: 4, State: candidate.NoLog, Required: true, LastEpoch: -1, EndOffset: 1 << 40},
	}
	report.Earlier[1] = candidate.EpochEnd{Epoch: 5, EndOffset: 6}
	for _, sent := range [][]candidate.Report{nil, {report, report}} {
		req, received := kmsg.NewPtrBrokerHeartbeatRequest(), kmsg.NewPtrBrokerHeartbeatRequest()
		SetLogReports(&req.UnknownTags, sent)
		if err := received.ReadFrom(req.AppendTo(nil)); err != nil {
			t.Fatal(err)
		}
		if got, present, err := LogReports(&received.UnknownTags, 2); !present || err != nil || !slices.Equal(got, sent) {
			t.Errorf("sent %v, got %v, present %v, %v", sent, got, present, err)
		}
	}
}

func TestMalformedLogReportsAreRejected(t *testing.T) {
	var tags kmsg.Tags
	if _, present, err := LogReports(&tags, 2); present || err != nil {
		t.Errorf("without the field: present %v, %v", present, err)
	}
	SetLogReports(&tags, make([]candidate.Report, 3))
	if _, _, err := LogReports(&tags, 2); err == nil {
		t.Error("accepted too many reports")
	}
	tags.Set(tagLogReports, make([]byte, 7))
	if _, _, err := LogReports(&tags, 2); err == nil {
		t.Error("accepted a partial report")
	}
}

func TestLogReportsOfAnEarlierReleaseAreAccepted(t *testing.T) {
	var tags kmsg.Tags
	field := make([]byte, 50)
	field[41] = 7 // the end offset
	tags.Set(tagLogReports, field)
	want := []candidate.Report{{Log: candidate.Log{EndOffset: 7}}}
	if got, _, err := LogReports(&tags, 2); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
