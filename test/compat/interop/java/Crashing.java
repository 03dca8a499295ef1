import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A consumer that throws on the value "bad", closes and exits. It prints each value that it has processed.
 * Arguments: TOPIC [SETTING=VALUE...]
 */
public class Crashing {
    public static void main(String[] args) {
        var settings = new Properties();
        for (int i = 1; i < args.length; i++) {
            String[] setting = args[i].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args[0]));
            while (true) {
                var records = consumer.poll(Duration.ofMillis(200));
                for (var record : records) {
                    if (record.value().equals("bad")) {
                        System.out.println("crashed");
                        throw new IllegalStateException("cannot process offset " + record.offset());
                    }
                    System.out.println(record.value());
                }
                if (!records.isEmpty()) {
                    consumer.commitAsync();
                }
            }
        }
    }
}
