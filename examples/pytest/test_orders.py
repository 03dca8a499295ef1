from confluent_kafka import Consumer, Producer


def test_an_order_is_read_back(bootstrap_servers):
    producer = Producer({"bootstrap.servers": bootstrap_servers})
    producer.produce("orders", b"one pizza")
    assert producer.flush(60) == 0

    consumer = Consumer({"bootstrap.servers": bootstrap_servers, "group.id": "kitchen", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    assert consumer.poll(60).value() == b"one pizza"
    consumer.close()
