"""Runs the login attempts on stdin with librdkafka and prints their outcomes.

See attempt in security_clients_test.go.
"""

import json
import logging
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition


class Renewals(logging.Handler):
    """Counts re-authentications, which librdkafka reports only in its debug log."""

    count = 0

    def emit(self, record):
        self.count += "-> REAUTH" in record.getMessage()


def verdict(error):
    if error.code() == KafkaError._AUTHENTICATION or "alert" in error.str():
        return "rejected"
    if error.code() in (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.CLUSTER_AUTHORIZATION_FAILED):
        return "denied"
    return None


def outcome(attempt):
    topic, key = attempt["topic"], ("librdkafka " + attempt["name"]).encode()
    failures, offsets, renewals = [], [], Renewals()
    config = dict(attempt["properties"], error_cb=lambda e: verdict(e) and failures.append(verdict(e)))
    watched = {}
    if attempt["renewals"]:
        watched = {"debug": "broker", "logger": logging.Logger(attempt["name"])}
        watched["logger"].addHandler(renewals)

    def delivered(error, message):
        if error:
            failures.append(verdict(error) or str(error))
        else:
            offsets.append(message.offset())

    producer, consumer = Producer({**config, **watched, "enable.idempotence": bool(watched)}), None
    sent = read = 0
    deadline = time.time() + 60
    try:
        while not failures and time.time() < deadline:
            if sent == 0 or consumer and renewals.count < attempt["renewals"]:
                producer.produce(topic, str(sent), key, partition=0, on_delivery=delivered)
                sent += 1
            elif read == sent == len(offsets):
                return "ok"
            producer.poll(0.01)
            if offsets and not consumer:
                consumer = Consumer({**config, "group.id": "unused", "enable.auto.commit": False,
                                     "fetch.wait.max.ms": 50})
                consumer.assign([TopicPartition(topic, 0, offsets[0])])
            for message in consumer.consume(1000, 0.01) if consumer else []:
                if message.error():
                    return str(message.error())
                if message.key() == key:
                    if message.value() != str(read).encode():
                        return f"record {message.value()} instead of {read}"
                    read += 1
        return failures[0] if failures else "timeout"
    finally:
        producer.purge()
        if consumer:
            consumer.close()


attempts = json.load(sys.stdin)
with ThreadPoolExecutor(8) as pool:
    print(json.dumps(dict(zip((a["name"] for a in attempts), pool.map(outcome, attempts)))))
