"""Copier.java on librdkafka: copier.py BOOTSTRAP FROM TO TRANSACTIONAL_ID classic|consumer"""

import faulthandler
import os
import sys
import time
import traceback

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

bootstrap, source, to, transactional_id, protocol = sys.argv[1:]
both = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 1000, "socket.timeout.ms": 5000}
classic = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500} if protocol == "classic" else {}
producer = Producer({**both, "transactional.id": transactional_id, "transaction.timeout.ms": 10000})
consumer = Consumer({
    **both, **classic, "group.id": to, "group.protocol": protocol,
    "isolation.level": "read_committed", "auto.offset.reset": "earliest", "enable.auto.commit": False,
})
batch = []


def revoked(_consumer, partitions):
    """Drops buffered records of revoked partitions. Their next owner copies them."""
    gone = {p.partition for p in partitions}
    batch[:] = [m for m in batch if m.partition() not in gone]


def fill():
    batch.clear()
    while len(batch) < 500:
        message = consumer.poll(0 if batch else 0.2)
        if message is None and batch:
            return
        if message is not None:
            if message.error():
                raise KafkaException(message.error())
            batch.append(message)


def copy():
    # librdkafka was seen to stay in send_offsets_to_transaction for minutes, beyond its timeout, after the group's
    # coordinator had moved. Such a process ends, as on any error, and is started again.
    faulthandler.dump_traceback_later(45, exit=True)
    member = consumer.consumer_group_metadata()
    producer.begin_transaction()
    for message in batch:
        producer.produce(to, message.value(), message.value())
    ends = {m.partition(): TopicPartition(source, m.partition(), m.offset() + 1) for m in batch}
    producer.send_offsets_to_transaction(list(ends.values()), member, 20)
    time.sleep(0.2)  # so that most kills hit an open transaction
    producer.commit_transaction(20)
    faulthandler.cancel_dump_traceback_later()


try:
    producer.init_transactions(20)
    consumer.subscribe([source], on_revoke=revoked, on_lost=revoked)
    while True:
        for _ in range(10):
            fill()
            copy()
        producer.begin_transaction()
        producer.produce(to, "aborted", "aborted")
        producer.flush(20)
        producer.abort_transaction(20)
finally:
    traceback.print_exc()
    os._exit(1)  # closing the clients would wait for brokers that may be gone
