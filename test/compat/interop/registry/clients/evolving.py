"""Keeps registering new versions in all three formats, each with a reference, and reads a record of each version back.

Usage: evolving.py CLIENT_DIRECTORY

It connects with the files of stele apply, and uses the topics python-avro, python-protobuf and python-json. It prints a line after each
round, and exits at the first error.
"""

import itertools
import json
import os
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory


def settings(name):
    with open(os.path.join(sys.argv[1], name), encoding="utf-8") as lines:
        return dict(line.strip().split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


def registry():
    """Returns a client without cached schemas, so that a consumer must ask for each."""
    return SchemaRegistryClient(settings("schema-registry.properties"))


def referring(text, kind, name, referenced):
    registry().register_schema(name, Schema(json.dumps(referenced), kind))
    return Schema(json.dumps(text), kind, [SchemaReference(name, name, 1)])


def avro(version, conf):
    money = {"type": "record", "name": "Money", "fields": [{"name": "cents", "type": "long"}]}
    order = {"type": "record", "name": "Order", "doc": str(version), "fields": [{"name": "total", "type": "Money"}]}
    serializer = AvroSerializer(registry(), referring(order, "AVRO", "Money", money), conf=conf)
    return serializer, AvroDeserializer(registry()), {"total": {"cents": 10**15 + version}}


def json_schema(version, conf):
    order = {"title": "Order", "description": str(version), "properties": {"total": {"$ref": "money.json"}}}
    serializer = JSONSerializer(referring(order, "JSON", "money.json", {"type": "integer"}), registry(), conf=conf)
    return serializer, JSONDeserializer(None, schema_registry_client=registry()), {"total": 10**15 + version}


def protobuf(version, conf):
    field = descriptor_pb2.FieldDescriptorProto
    money = descriptor_pb2.FileDescriptorProto(name="shop/money.proto", package="shop", syntax="proto3")
    fields = money.message_type.add(name="Money").field
    fields.add(name="cents", number=1, type=field.TYPE_INT64, label=field.LABEL_OPTIONAL)
    fields.add(name="currency_code", number=2, type=field.TYPE_STRING, label=field.LABEL_OPTIONAL)
    order = descriptor_pb2.FileDescriptorProto(name="order.proto", package="shop", syntax="proto3", dependency=[money.name])
    order.message_type.add(name="Order").field.add(
        name="total", number=version, type=field.TYPE_MESSAGE, type_name=".shop.Money", label=field.LABEL_OPTIONAL)
    pool = descriptor_pool.DescriptorPool()
    for file in money, order:
        pool.AddSerializedFile(file.SerializeToString())
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
    deserializer = ProtobufDeserializer(message, schema_registry_client=registry())
    return ProtobufSerializer(message, registry(), conf), deserializer, message(total={"cents": 10**15 + version})


kafka = {**settings("librdkafka.properties"), "log_level": "0"}
producer, consumer = Producer(kafka), Consumer({**kafka, "enable.auto.commit": False})
for version in itertools.count(1):
    for topic, make in ("python-avro", avro), ("python-protobuf", protobuf), ("python-json", json_schema):
        in_header = {"schema.id.serializer": header_schema_id_serializer} if version % 2 == 0 else {}
        serializer, deserializer, value = make(version, in_header)
        context = SerializationContext(topic, MessageField.VALUE, [])
        offsets = []
        producer.produce(topic, serializer(value, context), headers=context.headers,
                         on_delivery=lambda error, record: offsets.append(error or record.offset()))
        producer.flush(120)
        consumer.assign([TopicPartition(topic, 0, offsets[0])])
        record = consumer.poll(120)
        while record.error():  # a broker is down
            record = consumer.poll(120)
        got = deserializer(record.value(), SerializationContext(topic, MessageField.VALUE, record.headers()))
        assert got == value, f"{topic}: read {got}, want {value}"
    print(f"version {version} was read back", flush=True)
    time.sleep(1)
