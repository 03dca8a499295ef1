import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** Starts the image with each of the module's three classes. */
@SuppressWarnings("deprecation")
public class Modules {
    public static void main(String[] args) throws Exception {
        var image = DockerImageName.parse(System.getenv("IMAGE"));
        var confluent = image.asCompatibleSubstituteFor("confluentinc/cp-kafka");
        try (var kafka = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"))) {
            kafka.start();
            roundTrip(kafka.getBootstrapServers());
            var topics = kafka.execInContainer("/opt/kafka/bin/kafka-topics.sh", "--bootstrap-server", "localhost:9093", "--list");
            if (!topics.getStdout().contains("greetings\n")) {
                throw new AssertionError("expected the topic greetings in " + topics);
            }
        }
        try (var kafka = new ConfluentKafkaContainer(confluent)) {
            kafka.start();
            roundTrip(kafka.getBootstrapServers());
        }
        try (var withZooKeeper = new org.testcontainers.containers.KafkaContainer(confluent)) {
            withZooKeeper.start();
            roundTrip(withZooKeeper.getBootstrapServers());
        }
        try (var kafka = new org.testcontainers.containers.KafkaContainer(confluent).withKraft()) {
            kafka.start();
            roundTrip(kafka.getBootstrapServers());
        }
    }

    static void roundTrip(String address) throws Exception {
        new ProcessBuilder("./round-trip.sh", address).inheritIO().start().waitFor();
    }
}
