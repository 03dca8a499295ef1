"""Applications that meet a deliberate difference from Kafka; see differences_test.go. Argument: BOOTSTRAP

A scenario gets the name of its topic, and uses librdkafka unless its name says otherwise.
"""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import aiokafka
import kafka
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

BOOTSTRAP = sys.argv[1]
COMMON = {"bootstrap.servers": BOOTSTRAP}
TIMEOUT = 20  # seconds
admin = AdminClient(COMMON)
scenarios = []
scenario = scenarios.append


def create(topic, config=None):
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[[1, 2]], config=config or {})])[topic].result()


def recreate(topic, config=None):
    admin.delete_topics([topic])[topic].result()
    create(topic, config)
    write(topic, b"from another producer")  # waits for the new leader


def send(producer, topic, *values):
    errors = []
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT)
    assert errors == [None] * len(values), f"want every record to be acknowledged, got {errors}"


def write(topic, *values):
    send(Producer(COMMON | {"batch.num.messages": 1}), topic, *values)


def consumer(topic, settings):
    client = Consumer(COMMON | {"group.id": topic, "auto.offset.reset": "earliest"} | settings)
    client.assign([TopicPartition(topic, 0, 0)])
    return client


def read(client, last):
    seen = []
    deadline = time.monotonic() + TIMEOUT
    while last not in seen:
        assert time.monotonic() < deadline, f"want the record {last} within {TIMEOUT} s"
        message = client.poll(0.2)
        if message is not None and not message.error():
            seen.append(message.value())
    return seen


def in_transaction(topic, transactional_id):
    producer = Producer(COMMON | {"transactional.id": transactional_id})
    producer.init_transactions(TIMEOUT)
    producer.begin_transaction()
    send(producer, topic, b"transactional")
    return producer


@scenario
def topic_recreated(topic):
    producer = Producer(COMMON | {"enable.idempotence": True, "batch.num.messages": 1})
    send(producer, topic, b"before")
    recreate(topic)
    send(producer, topic, b"1", b"2", b"3")
    seen = read(consumer(topic, {}), b"3")
    assert seen[1:] == [b"1", b"2", b"3"], f"want each record once and in order, got {seen}"


@scenario
def topic_recreated_between_transactions(topic):
    producer = in_transaction(topic, topic)
    producer.commit_transaction(TIMEOUT)
    read(consumer(topic, {}), b"transactional")  # the marker must not reach the new topic
    recreate(topic)
    producer.begin_transaction()
    send(producer, topic, b"after")
    producer.commit_transaction(TIMEOUT)


@scenario
def topic_recreated_under_kafka_python(topic):
    producer = kafka.KafkaProducer(bootstrap_servers=BOOTSTRAP, enable_idempotence=True)
    producer.send(topic, b"before").get(TIMEOUT)
    recreate(topic)
    producer.send(topic, b"after").get(TIMEOUT)
    producer.close()


@scenario
def topic_recreated_under_aiokafka(topic):
    async def produce():
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, enable_idempotence=True) as producer:
            await producer.send_and_wait(topic, b"before")
            recreate(topic)
            await producer.send_and_wait(topic, b"after")

    asyncio.run(produce())


@scenario
def zstd_topic_with_an_old_fetch_of_kafka_python(topic):
    recreate(topic, {"compression.type": "zstd"})
    client = kafka.KafkaConsumer(topic, bootstrap_servers=BOOTSTRAP, api_version=(2, 0), auto_offset_reset="earliest",
                                 consumer_timeout_ms=TIMEOUT * 1000)
    next(client)
    client.close()


@scenario
def nested_aborted_transactions(topic):
    outer = in_transaction(topic, topic)
    in_transaction(topic, topic + "-inner").abort_transaction(TIMEOUT)
    outer.abort_transaction(TIMEOUT)
    write(topic, b"last")
    seen = read(consumer(topic, {}), b"last")
    assert seen == [b"last"], f"want no aborted record, got {seen}"


@scenario
def fetch_limit_inside_a_large_batch(topic):
    write(topic, b"a" * 100_000, b"b" * 100_000, b"c" * 200_000, b"last")
    read(consumer(topic, {"max.partition.fetch.bytes": 150_000}), b"last")


@scenario
def seek_beyond_the_log_of_a_follower(topic):
    write(topic, b"first")
    client = consumer(topic, {"client.rack": "rack-2"})
    read(client, b"first")
    client.seek(TopicPartition(topic, 0, 1000))
    read(client, b"first")


def move_coordinator(topic, broker):
    """Makes a broker the coordinator of all transactions, and waits until a new producer can commit there."""
    state = "__transaction_state"
    operator = kafka.KafkaAdminClient(bootstrap_servers=BOOTSTRAP)
    operator.alter_partition_reassignments({kafka.TopicPartition(state, 0): [broker]})
    operator.close()
    while admin.list_topics(state).topics[state].partitions[0].leader != broker:
        time.sleep(0.1)
    in_transaction(topic, "probe").commit_transaction(TIMEOUT)


def coordinator_moves_during_transactions_of_three_clients(topic):
    async def produce():
        move_coordinator(topic, 2)
        librdkafka = in_transaction(topic, topic)
        pure = kafka.KafkaProducer(bootstrap_servers=BOOTSTRAP, transactional_id="kafka-python")
        pure.init_transactions()
        pure.begin_transaction()
        pure.send(topic, b"transactional").get(TIMEOUT)
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, transactional_id="aiokafka") as aio:
            async with aio.transaction():
                await aio.send_and_wait(topic, b"transactional")
                move_coordinator(topic, 1)  # the topic's leader, to which the producers are already connected
        librdkafka.commit_transaction(TIMEOUT)
        pure.commit_transaction()
        pure.close()

    asyncio.run(produce())


def run(application):
    name = application.__name__
    try:
        create(name)
        application(name)
    except Exception as error:
        return f"{name}\t{error!r}"
    return f"{name}\tok"


with ThreadPoolExecutor(len(scenarios)) as threads:
    print("\n".join(threads.map(run, scenarios)), flush=True)
print(run(coordinator_moves_during_transactions_of_three_clients))  # alone, because it affects all transactions
