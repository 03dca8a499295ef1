// Starts the image without security, and with the module's listener for SASL and TLS.
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { KafkaContainer } from "@testcontainers/kafka";

async function roundTrip(container, port, ...flags) {
  // Podman lists a port that an image exposes among the port bindings even if it is not published. The module would
  // time out waiting for its host port.
  const kafka = await container.withExposedPorts(9092).start();
  execFileSync("./round-trip.sh", [`${kafka.getHost()}:${kafka.getMappedPort(port)}`, ...flags], { stdio: "inherit" });
  await kafka.stop();
}

await roundTrip(new KafkaContainer(process.env.IMAGE), 9093);

writeFileSync("client.properties", `security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.username=app
sasl.password=app-secret
ssl.truststore.location=openssl.p12
ssl.truststore.password=store-secret
ssl.endpoint.identification.algorithm=
`);
const secured = new KafkaContainer(process.env.IMAGE).withSaslSslListener({
  port: 9096,
  sasl: { mechanism: "SCRAM-SHA-512", user: { name: "app", password: "app-secret" } },
  keystore: { content: readFileSync("openssl.p12"), passphrase: "store-secret" },
});
await roundTrip(secured, 9096, "--command-config", "client.properties");
