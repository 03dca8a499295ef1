package doctor

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestAutomaticCreationAndDeleteRecordsAreNamedAsCauses(t *testing.T) {
	c := newCluster(t, 1, "auto.create.topics.enable=true")
	client := c.connect(kgo.AllowAutoTopicCreation(), kgo.DefaultProduceTopic("orders"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for range 10 {
		c.must(client.ProduceSync(t.Context(), kgo.StringRecord("order")).FirstErr())
	}
	at := func(offset int64) kadm.Offsets {
		return kadm.Offsets{"orders": {0: {Topic: "orders", At: offset, LeaderEpoch: -1}}}
	}
	operator := kadm.NewClient(client)
	c.eventually(func() error { return operator.CommitAllOffsets(t.Context(), "billing", at(2)) })
	_, err := operator.DeleteRecords(t.Context(), at(7))
	c.must(err)
	c.prints("stele doctor --output json", "group billing seems unused, and records were deleted", "created automatically")
	c.prints("stele group explain billing --output json", "(User:ANONYMOUS) deleted 5 records with DeleteRecords")
	c.record("records are deleted in an automatic topic", "billing")
}
