package embedding

import (
	"testing"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/embedded"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestSaramaWritesAndFranzGoReadsAcrossAFailover(t *testing.T) {
	cluster := embedded.ForTest(t, embedded.Options{Brokers: 3, Topics: []embedded.Topic{{Name: "orders"}}})
	config := sarama.NewConfig()
	config.Producer.Return.Successes, config.Producer.RequiredAcks, config.Producer.Retry.Max = true, sarama.WaitForAll, 100
	producer, err := sarama.NewSyncProducer(cluster.Addrs(), config)
	must(t, err)
	defer producer.Close()
	send := func(value string) {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: "orders", Value: sarama.StringEncoder(value)})
		must(t, err)
	}
	send("a")
	leader, err := cluster.Leader("orders", 0)
	must(t, err)
	must(t, cluster.Kill(t.Context(), leader))
	send("b")

	reader, err := kgo.NewClient(kgo.SeedBrokers(cluster.Addrs()...), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("orders"))
	must(t, err)
	defer reader.Close()
	got := ""
	for len(got) < 2 {
		reader.PollFetches(t.Context()).EachRecord(func(r *kgo.Record) { got += string(r.Value) })
	}
	if got != "ab" {
		t.Errorf("read %q", got)
	}
}
