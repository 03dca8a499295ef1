// KafkaJS applications that meet a deliberate difference from Kafka; see differences_test.go. KafkaJS repeats fewer requests
// than other clients do. Arguments: MODULES BOOTSTRAP

import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'

const [modules, bootstrap] = process.argv.slice(2)
const { Kafka, logLevel } = createRequire(modules + '/')('kafkajs')
const kafka = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })
const admin = kafka.admin()
const partitions = [0, 1, 2]

async function connected(settings) {
  const producer = kafka.producer(settings)
  await producer.connect()
  return producer
}

// send writes to every partition, so that the producer has a connection to every broker.
const send = (sender, topic) => sender.send({ topic, messages: partitions.map(partition => ({ partition, value: 'v' })) })

async function eventually(attempt) {
  for (let left = 50; ; left--) {
    try {
      return await attempt()
    } catch (error) {
      if (left === 0) throw error
      await sleep(200)
    }
  }
}

async function create(topic) {
  const replicaAssignment = partitions.map(partition => ({ partition, replicas: [partition + 1] }))
  await admin.createTopics({ topics: [{ topic, replicaAssignment }], waitForLeaders: false })
  await eventually(async () => send(await connected(), topic))
}

async function begin(producer, topic) {
  const transaction = await producer.transaction()
  await send(transaction, topic)
  return transaction
}

const sendOffsets = (transaction, topic) =>
  transaction.sendOffsets({ consumerGroupId: topic, topics: [{ topic, partitions: [{ partition: 0, offset: '1' }] }] })

// moveCoordinators moves the coordinators of all transactions and groups, and waits until a new producer can use both.
async function moveCoordinators(probeTopic) {
  const probe = async () => {
    const transaction = await begin(await connected({ transactionalId: 'probe' }), probeTopic)
    await sendOffsets(transaction, probeTopic)
    await transaction.commit()
  }
  await eventually(probe) // creates the internal topics
  for (const topic of ['__transaction_state', '__consumer_offsets']) {
    const leader = async () => (await admin.fetchTopicMetadata({ topics: [topic] })).topics[0].partitions[0].leader
    const next = ((await leader()) % 3) + 1
    await admin.alterPartitionReassignments({ topics: [{ topic, partitionAssignment: [{ partition: 0, replicas: [next] }] }] })
    await eventually(async () => {
      if ((await leader()) !== next) throw new Error(`want broker ${next} to lead ${topic}`)
    })
  }
  await eventually(probe)
}

const scenarios = {
  async 'kafkajs-topic-recreated'(topic) {
    const producer = await connected({ idempotent: true, retry: { retries: 5 } })
    await send(producer, topic)
    await admin.deleteTopics({ topics: [topic] })
    await create(topic)
    await send(producer, topic)
  },

  async 'kafkajs-coordinator-moves-between-transactions'(topic) {
    const producer = await connected({ transactionalId: topic })
    await (await begin(producer, topic)).commit()
    await moveCoordinators(topic)
    await (await begin(producer, topic)).commit()
  },

  async 'kafkajs-coordinator-moves-during-a-transaction'(topic) {
    const transaction = await begin(await connected({ transactionalId: topic }), topic)
    await moveCoordinators(topic)
    await sendOffsets(transaction, topic)
    await transaction.commit()
  },
}

await admin.connect()
for (const [name, scenario] of Object.entries(scenarios)) {
  try {
    await create(name)
    await scenario(name)
    console.log(`${name}\tok`)
  } catch (error) {
    console.log(`${name}\t${error}`)
  }
}
process.exit(0)
