package extension

import (
	"reflect"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/schema"
	"github.com/stelelog/stele/test/harness/frozen"
)

func readHeartbeat(value []byte) (HeartbeatReport, error) {
	var req kmsg.BrokerHeartbeatRequest
	TagHeartbeat.Set(&req.UnknownTags, value)
	report, _, err := HeartbeatReportOf(&req)
	return report, err
}

func TestOnlyAHeartbeatOfKafkaHasNoReport(t *testing.T) {
	var req kmsg.BrokerHeartbeatRequest
	if _, present, err := HeartbeatReportOf(&req); present || err != nil {
		t.Errorf("without the field: present %v, error %v; want neither", present, err)
	}
	TagHeartbeat.SetStruct(&req.UnknownTags, &HeartbeatReport{})
	if report, present, err := HeartbeatReportOf(&req); !present || err != nil || report.Load != nil {
		t.Errorf("got %+v, present %v, error %v; want an empty report", report, present, err)
	}
}

func TestMalformedOrOversizedHeartbeatReportIsRejected(t *testing.T) {
	encode := func(report HeartbeatReport) []byte { return schema.Append(nil, &report, 0) }
	for name, value := range map[string][]byte{
		"truncated":          encode(HeartbeatReport{Logs: make([]LogReport, 1)})[:7],
		"too many logs":      encode(HeartbeatReport{Logs: make([]LogReport, MaxLogReports+1)}),
		"too many neighbors": encode(HeartbeatReport{Silent: make([]SilentBroker, MaxSilentBrokers+1)}),
		"too many bytes":     encode(HeartbeatReport{FullDirectories: make([][16]byte, maxHeartbeatBytes/16)}),
	} {
		if _, err := readHeartbeat(value); err == nil {
			t.Errorf("%s: the report was accepted, want an error", name)
		}
	}
}

func TestFullestHeartbeatReportIsAccepted(t *testing.T) {
	report := HeartbeatReport{
		Silent: make([]SilentBroker, MaxSilentBrokers), Load: &LoadReport{Replicas: make([]ReplicaLoad, MaxReplicaLoads)},
	}
	for range MaxLogReports {
		report.Logs = append(report.Logs, LogReport{Earlier: make([]EpochEnd, 4), SyncedBy: 1})
	}
	if _, err := readHeartbeat(schema.Append(nil, &report, 0)); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestHeartbeatReportOfALaterReleaseIsAccepted(t *testing.T) {
	var want HeartbeatReport
	frozen.Populate(&want)
	value := schema.Append(nil, &want, 0)
	value = append(value[:len(value)-1], 1, 99, 2, 0xab, 0xcd) // one tagged field: number 99, with two bytes
	if got, err := readHeartbeat(value); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func FuzzHeartbeatReport(f *testing.F) {
	f.Add(schema.Append(nil, &HeartbeatReport{Logs: make([]LogReport, 2), Load: &LoadReport{}}, 0))
	f.Fuzz(func(t *testing.T, value []byte) {
		want, err := readHeartbeat(value)
		if err != nil {
			return
		}
		if got, err := readHeartbeat(schema.Append(nil, &want, 0)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v after a round trip; want %+v", got, err, want)
		}
	})
}
