import java.util.List;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;

/** Writes ten numbered transfers, orders and jobs a second. The key is one of 20 accounts. */
final class Shop {
    static void run() throws InterruptedException {
        var producer = new KafkaProducer<String, String>(Application.producerSettings());
        for (long number = Application.firstNumber(); ; number++) {
            String account = "account-" + number % 20;
            String value = Long.toString(number);
            for (String topic : List.of("transfers", "orders", "jobs")) {
                Application.begin(topic, value);
                producer.send(new ProducerRecord<>(topic, account, value), (metadata, failure) -> {
                    if (failure != null) {
                        Application.exit(failure);
                    }
                    Application.done(topic, value);
                });
            }
            Thread.sleep(100);
        }
    }
}
