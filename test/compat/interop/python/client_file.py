"""Copies one record from orders to invoices in a transaction, with the client file in argv. See apply_test.go."""

import sys

from confluent_kafka import Consumer, Producer

with open(sys.argv[1]) as lines:
    config = dict(line.strip().split("=", 1) for line in lines if "=" in line and not line.startswith("#"))

consumer = Consumer({**config, "enable.auto.commit": False})
producer = Producer({**config, "transactional.id": "python.1"})
producer.init_transactions()
consumer.subscribe(["orders"])
record = consumer.poll()
if record.error():
    sys.exit(str(record.error()))
producer.begin_transaction()
producer.produce("invoices", b"python " + record.value(), record.key())
producer.send_offsets_to_transaction(consumer.position(consumer.assignment()), consumer.consumer_group_metadata())
producer.commit_transaction()
consumer.close()
