"""Checks that stele and Confluent's serializers read each other's keys and values.

Usage: serializers.py STELE BOOTSTRAP REGISTRY_URL DESCRIPTOR_IN_BASE64
"""

import base64
import datetime
import decimal
import json
import subprocess
import sys
import uuid

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, message_factory
from google.type import money_pb2

binary, bootstrap, url, descriptor = sys.argv[1:]
registry = SchemaRegistryClient({"url": url})
TOPIC_NAMES = {"subject.name.strategy.type": "TOPIC"}


def stele(*args, stdin=""):
    command = [binary, *args, "--bootstrap-server", bootstrap, "--schema-registry", url]
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout


def check(topic, serializer, deserializer, native, shown, *flags):
    """native is the value in Python, and shown is the same value as stele prints it."""
    of_key = SerializationContext(topic, MessageField.KEY)
    of_value = SerializationContext(topic, MessageField.VALUE)
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce(topic, key=serializer(native, of_key), value=serializer(native, of_value), timestamp=1000,
                     headers=[("a", b"\xff"), ("a", None)])
    assert producer.flush(60) == 0

    line = stele("consume", topic, "--stop-at-end", "--format", "json")
    printed = json.loads(line)
    assert printed.get("key") == printed.get("value") == shown, f"stele printed {line}, want {shown}"
    stele("produce", topic, "--format", "json", stdin=line)
    stele("produce", topic, "--format", "json", "--key-schema", "latest", "--value-schema", "latest", *flags,
          stdin=json.dumps({"key": shown, "value": shown}))

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    original, copy, encoded = consumer.consume(3, 60)
    consumer.close()
    for part in "key", "value", "headers", "timestamp":
        got, want = getattr(copy, part)(), getattr(original, part)()
        assert got == want, f"{topic}: the copy has the {part} {got}, want {want}"
    for got in deserializer(encoded.key(), of_key), deserializer(encoded.value(), of_value):
        assert got == native, f"{topic}: Python read {got}, want {native}"
    return original, encoded


def logical(base, name, **more):
    return {"type": base, "logicalType": name, **more}


def check_avro():
    moment = datetime.datetime(2026, 1, 31, 10, 30, 0, 250000)
    utc = moment.replace(tzinfo=datetime.timezone.utc)
    identifier = uuid.UUID(int=7)
    fields = {  # the type, the value in Python, and the value in stele
        "total": (logical("bytes", "decimal", precision=6, scale=2), decimal.Decimal("-12.34"), -12.34),
        "day": (logical("int", "date"), moment.date(), "2026-01-31"),
        "time": (logical("long", "time-micros"), moment.time(), "10:30:00.25"),
        "at": (logical("long", "timestamp-millis"), utc, "2026-01-31T10:30:00.25Z"),
        "local": (logical("long", "local-timestamp-micros"), moment, "2026-01-31T10:30:00.25"),
        "id": (logical("string", "uuid"), identifier, str(identifier)),
        "large": ("long", 2**63 - 1, str(2**63 - 1)),
        "data": ("bytes", b"\xff", "/w=="),
        "note": (["null", "string"], "é\n", "é\n"),
        "either": (["string", "double"], 0.1, {"double": 0.1}),
        "color": ({"type": "enum", "name": "Color", "symbols": ["RED", "BLUE"]}, "BLUE", "BLUE"),
        "lists": ({"type": "map", "values": {"type": "array", "items": "int"}}, {"a": [1, -2]}, {"a": [1, -2]}),
    }
    schema = {"type": "record", "name": "Order", "fields": [{"name": n, "type": f[0]} for n, f in fields.items()]}
    check("avro", AvroSerializer(registry, json.dumps(schema), conf=TOPIC_NAMES),
          AvroDeserializer(registry, conf=TOPIC_NAMES),
          {n: f[1] for n, f in fields.items()}, {n: f[2] for n, f in fields.items()})


def check_protobuf():
    pool = descriptor_pool.Default()
    pool.AddSerializedFile(base64.b64decode(descriptor))
    item = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order.Item"))
    original, encoded = check(
        "protobuf", ProtobufSerializer(item, registry, TOPIC_NAMES), ProtobufDeserializer(item, TOPIC_NAMES),
        item(id=2**64 - 1, price=money_pb2.Money(currency_code="EUR", units=12)),
        {"id": str(2**64 - 1), "price": {"currency_code": "EUR", "units": "12", "nanos": 0}},
        "--key-message", "Order.Item", "--value-message", "shop.Order.Item")
    # This deserializer is given the message type, and would not notice a wrong index.
    assert encoded.value() == original.value(), f"stele encoded {encoded.value()}, want {original.value()}"


def check_json():
    schema = json.dumps({"title": "Order", "type": "object", "properties": {"id": {"type": "integer"}}})
    value = {"id": 2**63 - 1, "note": "é"}
    check("json", JSONSerializer(schema, registry, conf=TOPIC_NAMES), JSONDeserializer(schema, conf=TOPIC_NAMES),
          value, value)


check_avro()
check_protobuf()
check_json()
