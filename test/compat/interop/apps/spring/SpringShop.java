import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import org.springframework.util.backoff.FixedBackOff;

/**
 * Usage: SpringShop BOOTSTRAP FILE. Fails on every record until FILE exists, and then prints each record. Orders go
 * straight to a dead letter topic, and payments through a retry topic. The isolation level and the headers are Spring's
 * defaults.
 */
@Configuration
@EnableKafka
public class SpringShop {
    static String bootstrap;
    static Path repaired;

    public static void main(String[] args) {
        bootstrap = args[0];
        repaired = Path.of(args[1]);
        new AnnotationConfigApplicationContext(SpringShop.class, Listeners.class).registerShutdownHook();
    }

    @Bean
    KafkaTemplate<String, String> kafkaTemplate() {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap);
        return new KafkaTemplate<>(
            new DefaultKafkaProducerFactory<>(settings, new StringSerializer(), new StringSerializer()));
    }

    @Bean
    ConcurrentKafkaListenerContainerFactory<String, String> kafkaListenerContainerFactory() {
        // Spring seeks after each failure, and then waits for the fetch that is under way.
        Map<String, Object> settings =
            Map.of("bootstrap.servers", bootstrap, "auto.offset.reset", "earliest", "fetch.max.wait.ms", 20);
        var factory = new ConcurrentKafkaListenerContainerFactory<String, String>();
        factory.setConsumerFactory(
            new DefaultKafkaConsumerFactory<>(settings, new StringDeserializer(), new StringDeserializer()));
        factory.setCommonErrorHandler(
            new DefaultErrorHandler(new DeadLetterPublishingRecoverer(kafkaTemplate()), new FixedBackOff(0, 0)));
        return factory;
    }

    @Bean
    ThreadPoolTaskScheduler taskScheduler() {
        return new ThreadPoolTaskScheduler();
    }

    public static class Listeners {
        @KafkaListener(id = "orders", topics = "orders")
        public void order(ConsumerRecord<String, String> record) {
            handle(record);
        }

        @RetryableTopic(attempts = "2")
        @KafkaListener(id = "payments", topics = "payments")
        public void payment(ConsumerRecord<String, String> record) {
            handle(record);
        }

        private void handle(ConsumerRecord<String, String> record) {
            if (!Files.exists(repaired)) {
                throw new IllegalStateException("the database is down");
            }
            System.out.println("handled " + record.topic() + " " + record.partition() + " " + record.value());
        }
    }
}
