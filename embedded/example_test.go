package embedded_test

import (
	"context"
	"fmt"
	"log"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/embedded"
)

func Example() {
	ctx := context.Background()
	cluster, err := embedded.Start(ctx, embedded.Options{
		Topics: []embedded.Topic{{Name: "greetings", Records: []embedded.Record{{Value: []byte("hello")}}}},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()

	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.Addrs()...), kgo.ConsumerGroup("readers"),
		kgo.ConsumeTopics("greetings"))
	if err != nil {
		panic(err)
	}
	defer client.Close()
	fmt.Printf("%s\n", client.PollFetches(ctx).Records()[0].Value)
	// Output: hello
}

func ExampleCluster_MoveLeader() {
	ctx := context.Background()
	cluster, err := embedded.Start(ctx, embedded.Options{Brokers: 3, Topics: []embedded.Topic{{Name: "orders"}}})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()

	if err := cluster.MoveLeader(ctx, "orders", 0, 2); err != nil {
		panic(err)
	}
	fmt.Println(cluster.Leader("orders", 0))
	// Output: 2 <nil>
}

// A consumer has read three records when the last two are lost and replaced.
func ExampleCluster_Truncate() {
	ctx := context.Background()
	cluster, err := embedded.Start(ctx, embedded.Options{Topics: []embedded.Topic{{
		Name: "orders", Records: []embedded.Record{{Value: []byte("a")}, {Value: []byte("b")}, {Value: []byte("c")}},
	}}})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()

	c, err := consumer.New(consumer.Options{
		BootstrapServers: cluster.Addrs(), GroupID: "billing", Topics: []string{"orders"}, Reset: consumer.ResetEarliest,
		OnReset: func(e consumer.ResetEvent) { fmt.Println("reset:", e.Cause) },
	})
	if err != nil {
		panic(err)
	}
	defer c.Close(ctx)
	for record, err := range c.Records(ctx) {
		if err != nil {
			continue // the consumer keeps retrying
		}
		fmt.Printf("%d: %s\n", record.Offset, record.Value)
		switch string(record.Value) {
		case "c":
			if _, err := cluster.Truncate(ctx, "orders", 0, 1); err != nil {
				panic(err)
			}
			if err := cluster.Produce(ctx, "orders", embedded.Record{Value: []byte("d")}); err != nil {
				panic(err)
			}
		case "d":
			return
		}
	}
	// Output:
	// reset: no-committed-offset
	// 0: a
	// 1: b
	// 2: c
	// reset: truncated
	// 100003: d
}
