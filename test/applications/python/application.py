"""The applications that use librdkafka. The Go package beside them describes the lines that they print.

Usage: application.py NAME BOOTSTRAP [CLIENT_FILE]. An exception ends the process.
"""

import itertools
import os
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer

NAME, BOOTSTRAP = sys.argv[1:3]

CONNECTION = {"bootstrap.servers": BOOTSTRAP}
if len(sys.argv) > 3:
    with open(sys.argv[3]) as client_file:
        lines = client_file.read().splitlines()
    CONNECTION.update(line.split("=", 1) for line in lines if line and not line.startswith("#"))
else:
    # By default librdkafka waits up to 10 s before it connects to a broker that has come back. The client files of
    # `stele apply` have this setting too.
    CONNECTION["reconnect.backoff.max.ms"] = 1000


def now_in_ms():
    return time.time_ns() // 1_000_000


def report(verb, kind, number):
    # One write, so that a log line of librdkafka cannot end up inside this line.
    os.write(1, f"@ {now_in_ms()} {verb} {kind} {number}\n".encode())


def check_delivery(error, _message):
    if error:
        raise KafkaException(error)


def batches(topics, settings):
    """Yields the records that the group NAME consumes from topics."""
    consumer = Consumer({**CONNECTION, "group.id": NAME, "auto.offset.reset": "earliest", **settings})
    consumer.subscribe(topics)
    while True:
        records = []
        for message in consumer.consume(100, timeout=0.1):
            error = message.error()
            if not error:
                records.append(message)
            elif error.fatal():
                raise KafkaException(error)
            else:
                report("recovered", error.name(), 0)
        yield consumer, records


def sensor():
    """Writes one reading every three seconds, so its metadata and its connections are often out of date."""
    producer = Producer(CONNECTION)
    for number in itertools.count(now_in_ms()):
        report("begin", "readings", number)
        producer.produce("readings", str(number), on_delivery=check_delivery)
        producer.flush()
        report("done", "readings", number)
        time.sleep(3)


def pipeline():
    """Copies each order to shipments at least once: an offset is stored only after its copy is acknowledged."""
    producer = Producer(CONNECTION)
    for consumer, orders in batches(["orders"], {"enable.auto.offset.store": False}):
        for order in orders:
            producer.produce("shipments", order.value(), order.key(), on_delivery=check_delivery)
        producer.flush()
        for order in orders:
            # The report comes first. If the process is killed, an order whose offset was stored may never be delivered again.
            report("done", "orders", order.value().decode())
            consumer.store_offsets(order)


def archive():
    """Reads several topics as one group, with the consumer protocol of KIP-848."""
    for _, records in batches(["transfers", "orders", "readings"], {"group.protocol": "consumer"}):
        for record in records:
            report("done", record.topic(), record.value().decode())


def pairs():
    """Runs groups of two members, by the commands that pairs.go describes."""

    def member(group, role, settings, leave):
        consumer = Consumer({**CONNECTION, "group.id": group, **settings})
        consumer.subscribe(["readings"])
        reported = 0
        while not leave.is_set():
            consumer.poll(0.1)
            if (assigned := len(consumer.assignment())) != reported:
                report("done", f"{group}/{role}", assigned)
                reported = assigned
        consumer.close()
        report("done", f"{group}/closed", 0)

    leaves = {}
    for line in sys.stdin:
        command, group, *words = line.split()
        if command == "leave":
            leaves[group].set()
            continue
        settings = dict(word.split("=") for word in words)
        leaves[group] = threading.Event()
        threading.Thread(target=member, args=(group, "stays", settings, threading.Event())).start()
        threading.Thread(target=member, args=(group, "leaves", settings, leaves[group])).start()


{"sensor": sensor, "pipeline": pipeline, "archive": archive, "pairs": pairs}[NAME]()
