// Keeps registering new versions in all three formats, each with a reference, and reads a record of each version back.
//
// Usage: node evolving.cjs CLIENT_DIRECTORY
//
// It connects with the files of stele apply, and uses the topics node-avro, node-protobuf and node-json. It prints a line after each
// round, and exits at the first error. NODE_PATH must lead to the packages of this directory and of ../../node.
const assert = require("node:assert");
const fs = require("node:fs");
const https = require("node:https");
const { setTimeout: sleep } = require("node:timers/promises");
const { create, createFileRegistry, createMutableRegistry } = require("@bufbuild/protobuf");
const { FieldDescriptorProto_Type: Type, FileDescriptorSetSchema } = require("@bufbuild/protobuf/wkt");
const { Kafka, logLevel } = require("@confluentinc/kafka-javascript").KafkaJS;
const sr = require("@confluentinc/schemaregistry");

function settings(name) {
  const lines = fs.readFileSync(`${process.argv[2]}/${name}`, "utf8").split("\n");
  return Object.fromEntries(lines.map((line) => line.match(/^([^#=]+)=(.*)/)?.slice(1)).filter(Boolean));
}

// Returns a client without cached schemas, so that a consumer must ask for each.
function registry() {
  const file = settings("schema-registry.properties");
  return new sr.SchemaRegistryClient({
    baseURLs: file.url.split(","),
    basicAuthCredentials: { credentialsSource: "USER_INFO", userInfo: file["basic.auth.user.info"] },
    createAxiosDefaults: { httpsAgent: new https.Agent({ ca: fs.readFileSync(file["ssl.ca.location"]) }) },
  });
}

// Registers a schema and the one to which it refers, because the serializers derive only schemas without references.
async function registerReferring(topic, schemaType, schema, name, referenced) {
  await registry().register(name, { schemaType, schema: JSON.stringify(referenced) });
  const references = [{ name, subject: name, version: 1 }];
  return registry().register(`${topic}-value`, { schemaType, schema: JSON.stringify(schema), references });
}

const { VALUE } = sr.SerdeType;

async function avro(topic, version, config) {
  const money = { type: "record", name: "Money", fields: [{ name: "cents", type: "long" }] };
  const order = { type: "record", name: "Order", doc: `Node ${version}`, fields: [{ name: "total", type: "Money" }] };
  await registerReferring(topic, "AVRO", order, "Money", money);
  const serializer = new sr.AvroSerializer(registry(), VALUE, { ...config, useLatestVersion: true });
  return [serializer, new sr.AvroDeserializer(registry(), VALUE, {}), { total: { cents: 1200 } }];
}

async function json(topic, version, config) {
  const money = { type: "object", properties: { cents: { type: "integer" } } };
  const order = { type: "object", description: `Node ${version}`, properties: { total: { $ref: "cents.json" } } };
  const useSchemaId = await registerReferring(topic, "JSON", order, "cents.json", money);
  const serializer = new sr.JsonSerializer(registry(), VALUE, { ...config, useSchemaId, validate: true });
  return [serializer, new sr.JsonDeserializer(registry(), VALUE, { validate: true }), { total: { cents: 1200 } }];
}

// This serializer registers the message's file and its import by itself.
async function protobuf(topic, version, config) {
  const file = (name, message, field, dependency) =>
    ({ name, package: "shop", syntax: "proto3", dependency, messageType: [{ name: message, field }] });
  const files = createFileRegistry(create(FileDescriptorSetSchema, {
    file: [
      file("shop/money.proto", "Money",
        [{ name: "cents", number: 1, label: 1, type: Type.INT64 }, { name: "currency_code", number: 2, label: 1, type: Type.STRING }], []),
      file("order.proto", "Order", [{ name: "total", number: version, label: 1, type: Type.MESSAGE, typeName: ".shop.Money" }],
        ["shop/money.proto"]),
    ],
  }));
  const serializer = new sr.ProtobufSerializer(registry(), VALUE, { ...config, autoRegisterSchemas: true, registry: createMutableRegistry(files) });
  return [serializer, new sr.ProtobufDeserializer(registry(), VALUE, {}), create(files.getMessage("shop.Order"), { total: { cents: 1200n } })];
}

async function main() {
  const kafka = new Kafka({ ...settings("librdkafka.properties"), kafkaJS: { logLevel: logLevel.NOTHING } });
  const [producer, consumer] = [kafka.producer(), kafka.consumer()];
  await Promise.all([producer.connect(), consumer.connect()]);
  const formats = { "node-avro": avro, "node-protobuf": protobuf, "node-json": json };
  await consumer.subscribe({ topics: Object.keys(formats) });
  const received = new Map(); // by key
  await consumer.run({ eachMessage: async ({ message }) => received.set(message.key.toString(), message) });

  for (let version = 1; ; version++) {
    for (const [topic, make] of Object.entries(formats)) {
      const config = version % 2 === 0 ? { schemaIdSerializer: sr.HeaderSchemaIdSerializer } : {};
      const [serializer, deserializer, value] = await make(topic, version, config);
      const [key, headers] = [`${topic} ${version}`, {}];
      await producer.send({ topic, messages: [{ key, value: await serializer.serialize(topic, value, headers), headers }] });
      while (!received.has(key)) {
        await sleep(20);
      }
      const got = await deserializer.deserialize(topic, received.get(key).value, received.get(key).headers);
      assert.strictEqual(got.total.cents, value.total.cents);
    }
    console.log(`version ${version} was read back`);
    await sleep(1000);
  }
}

main().catch((error) => {
  console.error(error.stack, error.config?.url);
  process.exit(1);
});
