"""Does with librdkafka what apps/java3/TwoTransactions.java does. Arguments: BOOTSTRAP TOPIC"""

import sys

from confluent_kafka import Producer

bootstrap, topic = sys.argv[1:]
# By default, librdkafka would wait for a response until just before its transaction times out.
producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": topic, "socket.timeout.ms": 10_000})
producer.init_transactions()
producer.begin_transaction()
producer.produce(topic, "first")
producer.commit_transaction()

producer.begin_transaction()
producer.produce(topic, "debit")
producer.flush()
print("halfway", flush=True)
sys.stdin.read()
producer.produce(topic, "credit")
producer.commit_transaction()
