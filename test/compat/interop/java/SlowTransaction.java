import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer that lets a transaction time out, aborts it, and commits another. It prints "committed" at the end.
 * Arguments: BOOTSTRAP TOPIC
 */
public class SlowTransaction {
    public static void main(String[] args) throws Exception {
        String topic = args[1];
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", args[0], "transactional.id", topic, "transaction.timeout.ms", 3000);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
             var admin = Admin.create(Map.of("bootstrap.servers", args[0]))) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "too slow")).get();
            while (admin.describeTransactions(List.of(topic)).description(topic).get().state()
                    != TransactionState.COMPLETE_ABORT) {
                Thread.sleep(100);
            }
            producer.abortTransaction();

            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "in time"));
            producer.commitTransaction();
            System.out.println("committed");
        }
    }
}
