// Command evolving keeps registering new versions in all three formats, each with a reference, and reads a record of each version back.
//
//	evolving CLIENT_DIRECTORY confluent|franz
//
// It connects with the files of stele apply, and uses the topics LIBRARY-avro, LIBRARY-protobuf and LIBRARY-json. It prints a line
// after each round, and exits at the first error.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// carrier writes a record to a topic, and returns what a consumer has read at its offset.
type carrier func(topic string, headers []kafka.Header, value []byte) *kafka.Message

func main() {
	library := os.Args[2]
	round := map[string]func(int, carrier){"confluent": confluentRound, "franz": franzRound}[library]
	carry := newCarrier()
	for version := 1; ; version++ {
		round(version, carry)
		fmt.Printf("version %d was read back\n", version)
		time.Sleep(time.Second)
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func settings(file string) map[string]string {
	all := map[string]string{}
	for line := range strings.Lines(string(must(os.ReadFile(filepath.Join(os.Args[1], file))))) {
		if name, value, isSetting := strings.Cut(strings.TrimSpace(line), "="); isSetting && !strings.HasPrefix(name, "#") {
			all[name] = value
		}
	}
	return all
}

func newCarrier() carrier {
	config := kafka.ConfigMap{"log_level": 0, "enable.auto.commit": false}
	for name, value := range settings("librdkafka.properties") {
		config[name] = value
	}
	producer, consumer := must(kafka.NewProducer(&config)), must(kafka.NewConsumer(&config))
	return func(topic string, headers []kafka.Header, value []byte) *kafka.Message {
		delivered := make(chan kafka.Event, 1)
		check(producer.Produce(&kafka.Message{TopicPartition: kafka.TopicPartition{Topic: &topic}, Headers: headers, Value: value}, delivered))
		position := (<-delivered).(*kafka.Message).TopicPartition
		check(position.Error)
		check(consumer.Assign([]kafka.TopicPartition{position}))
		for {
			// The other events say that a broker is down.
			if message, isMessage := consumer.Poll(1000).(*kafka.Message); isMessage {
				return message
			}
		}
	}
}

// The schemas of a version. The Avro and JSON schemas differ in a comment, and the Protobuf schemas in the number of a field.
const (
	avroMoney = `{"type":"record","name":"Money","fields":[{"name":"cents","type":"long"}]}`
	avroOrder = `{"type":"record","name":"Order","doc":"%s %d","fields":[{"name":"total","type":"Money"}]}`
	jsonMoney = `{"type":"object","properties":{"cents":{"type":"integer"}}}`
	jsonOrder = `{"title":"Order","description":"%s %d","properties":{"total":{"$ref":"cents.json"}}}`

	protobufMoney = `syntax = "proto3"; package shop; message Money { int64 cents = 1; string currency_code = 2; }`
	protobufOrder = `syntax = "proto3"; package shop; import "shop/money.proto"; message Order { Money total = %d; }`
)
