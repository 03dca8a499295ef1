"""A consumer that dies on the value "bad", without leaving its group. It prints each value that it has processed.

usage: crashing.py TOPIC [SETTING=VALUE...]
"""
import os
import sys

from confluent_kafka import Consumer, KafkaException

consumer = Consumer(dict(setting.split("=", 1) for setting in sys.argv[2:]))
consumer.subscribe([sys.argv[1]])
while True:
    records = consumer.consume(100, 0.2)
    for record in records:
        if record.error():
            if record.error().fatal() or record.error().name() == "_FATAL":
                raise KafkaException(record.error())
        elif record.value() == b"bad":
            print("crashed", flush=True)
            os._exit(1)
        else:
            print(record.value().decode(), flush=True)
    if records:
        consumer.commit(asynchronous=True)
