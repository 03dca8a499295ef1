import assert from "node:assert/strict";
import { test } from "node:test";
import { Kafka } from "kafkajs";
import { startStele } from "./stele.mjs";

test("an order is read back", { timeout: 120_000 }, async (t) => {
  const stele = await startStele("--topic", "orders");
  const kafka = new Kafka({ brokers: stele.brokers });
  const producer = kafka.producer();
  const consumer = kafka.consumer({ groupId: "kitchen", maxWaitTimeInMs: 100 });
  t.after(async () => {
    await Promise.all([producer.disconnect(), consumer.disconnect()]);
    await stele.stop();
  });

  await producer.connect();
  await producer.send({ topic: "orders", messages: [{ value: "one pizza" }] });

  await consumer.connect();
  await consumer.subscribe({ topic: "orders", fromBeginning: true });
  const order = await new Promise((resolve) => consumer.run({ eachMessage: async ({ message }) => resolve(message) }));
  assert.equal(order.value.toString(), "one pizza");
});
