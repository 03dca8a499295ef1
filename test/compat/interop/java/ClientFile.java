import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Copies one record from orders to invoices in a transaction, with the client file args[0]. See apply_test.go. */
public final class ClientFile {
    public static void main(String[] args) throws Exception {
        Properties file = new Properties();
        file.load(new FileReader(args[0]));
        file.put("transactional.id", "java.1");
        try (var consumer = new KafkaConsumer<>(file, new StringDeserializer(), new StringDeserializer());
             var producer = new KafkaProducer<>(file, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            consumer.subscribe(List.of("orders"));
            ConsumerRecords<String, String> records = ConsumerRecords.empty();
            while (records.isEmpty()) records = consumer.poll(Duration.ofSeconds(1));
            producer.beginTransaction();
            for (var record : records) producer.send(new ProducerRecord<>("invoices", record.key(), "java " + record.value()));
            producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            producer.commitTransaction();
        }
    }
}
