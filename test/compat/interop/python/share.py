"""Consumes COUNT records in a share group with librdkafka, releasing each once. Prints the accepted values."""
import sys

from confluent_kafka import AcknowledgeType, ShareConsumer

address, name, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
consumer = ShareConsumer({"bootstrap.servers": address, "group.id": name, "share.acknowledgement.mode": "explicit"})
consumer.subscribe([name])
while count > 0:
    for message in consumer.poll(1.0):
        if message.error():
            sys.exit(str(message.error()))
        if message.delivery_count() == 1:
            consumer.acknowledge(message, AcknowledgeType.RELEASE)
        else:
            consumer.acknowledge(message, AcknowledgeType.ACCEPT)
            print(message.value().decode(), flush=True)
            count -= 1
    consumer.commit_sync()
consumer.close()
