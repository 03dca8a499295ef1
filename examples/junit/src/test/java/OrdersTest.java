import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class OrdersTest {
    @RegisterExtension
    final Stele stele = new Stele("--topic", "orders:3");

    @Test
    void anOrderIsReadBack() throws Exception {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", stele.bootstrapServers(), "group.id", "kitchen", "auto.offset.reset", "earliest");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            producer.send(new ProducerRecord<>("orders", "one pizza")).get();
            consumer.subscribe(List.of("orders"));
            assertEquals("one pizza", consumer.poll(Duration.ofMinutes(1)).iterator().next().value());
        }
    }
}
