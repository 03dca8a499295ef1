package main

import (
	"fmt"
	"log"

	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/jsonschema"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/protobuf"
	"github.com/jhump/protoreflect/desc/protoparse"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
)

type order struct {
	Total struct {
		Cents int64 `avro:"cents" json:"cents"`
	} `avro:"total" json:"total"`
}

// newConfluentClient returns a client without cached schemas, so that a consumer must ask for each.
func newConfluentClient() schemaregistry.Client {
	file := settings("schema-registry.properties")
	config := schemaregistry.NewConfig(file["url"])
	config.BasicAuthCredentialsSource, config.BasicAuthUserInfo = "USER_INFO", file["basic.auth.user.info"]
	config.SslCaLocation = file["ssl.ca.location"]
	return must(schemaregistry.NewClient(config))
}

// registerReferring registers a schema and the one to which it refers, because the serializers derive only schemas without references.
func registerReferring(topic, format, text, name, referenced string) (id int) {
	client := newConfluentClient()
	must(client.Register(name, schemaregistry.SchemaInfo{SchemaType: format, Schema: referenced}, false))
	references := []schemaregistry.Reference{{Name: name, Subject: name, Version: 1}}
	return must(client.Register(topic+"-value", schemaregistry.SchemaInfo{SchemaType: format, Schema: text, References: references}, false))
}

func confluentRound(version int, carry carrier) {
	placeID := serde.PrefixSchemaIDSerializer
	if version%2 == 0 {
		placeID = serde.HeaderSchemaIDSerializer
	}
	transfer := func(topic string, serializer serde.Serializer, deserializer serde.Deserializer, from, to any) {
		headers, value, err := serializer.SerializeWithHeaders(topic, from)
		check(err)
		read := carry(topic, headers, value)
		check(deserializer.DeserializeWithHeadersInto(topic, read.Headers, read.Value, to))
	}
	var sent, fromAvro, fromJSON order
	sent.Total.Cents = 1200

	registerReferring("confluent-avro", "AVRO", fmt.Sprintf(avroOrder, "Confluent", version), "Money", avroMoney)
	avroConfig := avrov2.NewSerializerConfig()
	avroConfig.AutoRegisterSchemas, avroConfig.UseLatestVersion = false, true
	toAvro := must(avrov2.NewSerializer(newConfluentClient(), serde.ValueSerde, avroConfig))
	toAvro.SchemaIDSerializer = placeID
	avroReader := must(avrov2.NewDeserializer(newConfluentClient(), serde.ValueSerde, avrov2.NewDeserializerConfig()))
	transfer("confluent-avro", toAvro, avroReader, &sent, &fromAvro)

	jsonConfig := jsonschema.NewSerializerConfig()
	jsonConfig.AutoRegisterSchemas, jsonConfig.EnableValidation = false, true
	jsonConfig.UseSchemaID = registerReferring("confluent-json", "JSON", fmt.Sprintf(jsonOrder, "Confluent", version), "cents.json", jsonMoney)
	toJSON := must(jsonschema.NewSerializer(newConfluentClient(), serde.ValueSerde, jsonConfig))
	toJSON.SchemaIDSerializer = placeID
	validating := jsonschema.NewDeserializerConfig()
	validating.EnableValidation = true
	transfer("confluent-json", toJSON, must(jsonschema.NewDeserializer(newConfluentClient(), serde.ValueSerde, validating)), &sent, &fromJSON)

	// This serializer registers the message's file and its import by itself.
	files := map[string]string{"shop/money.proto": protobufMoney, "order.proto": fmt.Sprintf(protobufOrder, version)}
	parsed := must(protoparse.Parser{Accessor: protoparse.FileContentsFromMap(files)}.ParseFiles("order.proto"))
	descriptor := parsed[0].UnwrapFile().Messages().Get(0)
	message, fromProtobuf := dynamicpb.NewMessage(descriptor), dynamicpb.NewMessage(descriptor)
	check(protojson.Unmarshal([]byte(`{"total":{"cents":1200}}`), message))
	toProtobuf := must(protobuf.NewSerializer(newConfluentClient(), serde.ValueSerde, protobuf.NewSerializerConfig()))
	toProtobuf.SchemaIDSerializer = placeID
	protobufReader := must(protobuf.NewDeserializer(newConfluentClient(), serde.ValueSerde, protobuf.NewDeserializerConfig()))
	transfer("confluent-protobuf", toProtobuf, protobufReader, message, fromProtobuf)

	if fromAvro != sent || fromJSON != sent || !proto.Equal(fromProtobuf, message) {
		log.Panicf("read %v, %v and %v, want %v", fromAvro, fromJSON, fromProtobuf, sent)
	}
}
