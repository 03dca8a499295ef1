"""A consumer that does not run all the time, or that is slow. It commits each record once it has processed it.

Usage: occasional.py CLIENT_FILE GROUP TOPIC SECONDS_TO_RUN SECONDS_FOR_EACH_RECORD
"""

import sys
import time

from confluent_kafka import Consumer

client_file, group, topic = sys.argv[1:4]
end, seconds_for_each_record = time.monotonic() + int(sys.argv[4]), int(sys.argv[5])

with open(client_file) as lines:
    settings = dict(line.strip().split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
consumer = Consumer({**settings, "group.id": group, "enable.auto.offset.store": False})
consumer.subscribe([topic])
while time.monotonic() < end:
    message = consumer.poll(1)
    if message is not None and not message.error():
        time.sleep(seconds_for_each_record)
        consumer.store_offsets(message)
consumer.close()
