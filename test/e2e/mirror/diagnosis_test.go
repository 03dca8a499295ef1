package mirror

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
)

func TestEveryToolNamesTheOffsetsThatAForcedPromotionHasLost(t *testing.T) {
	source, destination := mirrored(t, 5, 1)
	destination.pause()
	source.write("unmirrored", 4)
	explained := func() rules.Explanation {
		x, err := report.Explain(destination.context(), destination.client, "billing", time.Hour)
		must(t, err)
		return x
	}
	destination.commit("billing", 7, 0)
	destination.awaitStatus("a known lag while it is paused", func(topic mirror.MirroredTopic) bool { return topic.LagRecords == 4 })
	if p := explained().Partitions[0]; p.Finding != rules.FindingAheadOfMirror {
		t.Errorf("before the promotion, the group is explained as %s: %s; want it to be ahead of the mirror", p.Finding, p.Verdict)
	}

	destination.force(mirror.ForceOptions{KeepAll: true})
	destination.awaitEnds(5, 9)
	destination.write("new", 10)
	const lost = "offsets 5 to 8 of the source"
	expect := func(tool string, output any) {
		t.Helper()
		if text := fmt.Sprintf("%+v", output); !strings.Contains(text, lost) {
			t.Errorf("%s says %s, want %q in it", tool, text, lost)
		}
	}
	expect("group explain", explained().Remarks)
	history, err := topics.DescribeHistory(destination.context(), destination.client, kafka.TopicPartition{Topic: orders})
	must(t, err)
	expect("the partition's history", history.Epochs)
	destination.eventually(func() error {
		diagnosis, err := report.Check(destination.context(), destination.client, rules.Options{})
		text := fmt.Sprint(diagnosis.Findings, diagnosis.Unchecked, err)
		return harness.Expect(strings.Contains(text, lost), "doctor says %s, want %q in it", text, lost)
	})

	reader, err := consumer.New(consumer.Options{BootstrapServers: destination.addrs, Reset: consumer.ResetNone})
	must(t, err)
	defer reader.Close(destination.context())
	at := consumer.TopicPartition{Topic: orders}
	must(t, reader.Assign(at))
	must(t, reader.Seek(at, consumer.Position{Offset: 7, Epoch: consumer.Known[int32](0)}))
	_, err = reader.Poll(destination.context())
	if _, isTruncation := errors.AsType[*consumer.LogTruncationError](err); !isTruncation {
		t.Fatalf("Poll returns %v, want a truncation", err)
	}
	expect("the Go consumer", err)
}

// librdkafka validates its position with version 2 of OffsetForLeaderEpoch, which does not say that it comes from a consumer.
func TestAConsumerWithoutAReplicaIDIsNotSentBackToTheEndOfTheMirror(t *testing.T) {
	source, destination := mirrored(t, 5, 1)
	destination.pause()
	source.write("unmirrored", 4)
	destination.awaitStatus("the source's end", func(topic mirror.MirroredTopic) bool { return topic.LagRecords == 4 })
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.OffsetForLeaderEpoch), 2)
	request := kadm.OffsetForLeaderEpochRequest{}
	request.Add(orders, 0, 0)
	ends, err := kadm.NewClient(destination.newClient(kgo.MaxVersions(versions))).OffsetForLeaderEpoch(destination.context(), request)
	if end := ends[orders][0]; err != nil || end.EndOffset < 9 {
		t.Errorf("epoch 0 ends at %+v (%v), want at least the source's end offset 9", end, err)
	}
}
