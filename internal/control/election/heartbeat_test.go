package election

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestReportsSurviveTheEncoding(t *testing.T) {
	report := Report{
		Partition: kafka.TopicIDPartition{TopicID: kafka.UUID{1}, Partition: 2}, LeaderEpoch: 3,
		Log: Log{Broker: 4, State: NoLog, Required: true, LastEpoch: -1, EndOffset: 1 << 40, HighWatermark: 7},
	}
	report.Earlier[1] = EpochEnd{Epoch: 5, EndOffset: 6}
	for _, sent := range [][]Report{nil, {report, report}} {
		req, received := kmsg.NewPtrBrokerHeartbeatRequest(), kmsg.NewPtrBrokerHeartbeatRequest()
		extension.TagHeartbeat.SetStruct(&req.UnknownTags, &extension.HeartbeatReport{Logs: ToHeartbeat(sent)})
		if err := received.ReadFrom(req.AppendTo(nil)); err != nil {
			t.Fatal(err)
		}
		heartbeat, present, err := extension.HeartbeatReportOf(received)
		got := FromHeartbeat(heartbeat.Logs)
		if !present || err != nil || !slices.Equal(got, sent) {
			t.Errorf("got %v, present %v, error %v; want %v", got, present, err, sent)
		}
	}
}
