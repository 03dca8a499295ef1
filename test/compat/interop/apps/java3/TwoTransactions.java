import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer with default settings that commits two transactions. In the middle of the second, it prints a line and waits for
 * the end of its input. Arguments: BOOTSTRAP TOPIC
 */
public class TwoTransactions {
    public static void main(String[] args) throws Exception {
        String topic = args[1];
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "transactional.id", topic);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "first"));
            producer.commitTransaction();

            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "debit")).get();
            System.out.println("halfway");
            System.in.read();
            producer.send(new ProducerRecord<>(topic, "credit"));
            producer.commitTransaction();
        }
    }
}
