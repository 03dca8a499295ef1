import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Copies a topic in transactions, and aborts one with a record "aborted" now and then. Any error ends the process.
 *
 * <p>Copier BOOTSTRAP FROM TO TRANSACTIONAL_ID classic|consumer; the group is named as TO.
 */
public class Copier {
    public static void main(String[] args) throws Exception {
        String to = args[2];
        var producer = new KafkaProducer<>(
            Map.<String, Object>of("bootstrap.servers", args[0], "transactional.id", args[3], "transaction.timeout.ms", 10000, "request.timeout.ms", 5000),
            new StringSerializer(), new StringSerializer());
        var consumer = new KafkaConsumer<>(
            Map.<String, Object>of("bootstrap.servers", args[0], "group.id", to, "group.protocol", args[4], "request.timeout.ms", 5000,
                "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false),
            new StringDeserializer(), new StringDeserializer());
        producer.initTransactions();
        consumer.subscribe(List.of(args[1]));
        for (int done = 0; ; ) {
            var records = consumer.poll(Duration.ofMillis(200));
            if (records.isEmpty()) {
                continue;
            }
            var member = consumer.groupMetadata();
            producer.beginTransaction();
            records.forEach(r -> producer.send(new ProducerRecord<>(to, r.value(), r.value())));
            producer.sendOffsetsToTransaction(records.nextOffsets(), member);
            Thread.sleep(200); // so that most kills hit an open transaction
            producer.commitTransaction();
            if (++done % 10 == 0) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(to, "aborted", "aborted")).get();
                producer.abortTransaction();
            }
        }
    }
}
