import com.fasterxml.jackson.databind.ObjectMapper;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.AuthenticationException;
import org.apache.kafka.common.errors.AuthorizationException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs the login attempts on stdin and prints their outcomes. See attempt in security_clients_test.go. */
public final class Secured {
    public record Attempt(String name, String topic, int renewals, Map<String, String> properties) {}

    public static void main(String[] args) throws Exception {
        ObjectMapper json = new ObjectMapper();
        ExecutorService pool = Executors.newFixedThreadPool(8);
        Map<String, Future<String>> running = new TreeMap<>();
        for (Attempt a : json.readValue(System.in, Attempt[].class)) {
            running.put(a.name, pool.submit(() -> outcome(a)));
        }
        Map<String, String> outcomes = new TreeMap<>();
        for (var entry : running.entrySet()) outcomes.put(entry.getKey(), entry.getValue().get());
        System.out.println(json.writeValueAsString(outcomes));
        System.exit(0);
    }

    private static String outcome(Attempt a) {
        try {
            return roundTrip(a);
        } catch (Exception e) {
            Throwable last = e;
            for (Throwable cause = e; cause != null; last = cause, cause = cause.getCause()) {
                if (cause instanceof AuthenticationException) return "rejected";
                if (cause instanceof AuthorizationException) return "denied";
            }
            return e + ": " + last;
        }
    }

    private static double total(Map<?, ? extends Metric> metrics, String name) {
        return metrics.values().stream().filter(m -> m.metricName().name().equals(name))
            .mapToDouble(m -> (Double) m.metricValue()).sum();
    }

    private static String roundTrip(Attempt a) throws Exception {
        Properties p = new Properties();
        p.putAll(a.properties);
        p.put("enable.metrics.push", "false");
        p.put("fetch.max.wait.ms", "50");
        TopicPartition partition = new TopicPartition(a.topic, 0);
        long deadline = System.currentTimeMillis() + 60_000;
        try (var producer = new KafkaProducer<>(p, new StringSerializer(), new StringSerializer());
             var consumer = new KafkaConsumer<>(p, new StringDeserializer(), new StringDeserializer())) {
            String key = "java " + a.name;
            long first = producer.send(new ProducerRecord<>(a.topic, 0, key, "0")).get().offset();
            consumer.assign(List.of(partition));
            consumer.seek(partition, first);
            List<Future<RecordMetadata>> sent = new ArrayList<>();
            for (int read = 0; System.currentTimeMillis() < deadline; ) {
                if (total(producer.metrics(), "successful-reauthentication-total") < a.renewals
                    || total(consumer.metrics(), "successful-reauthentication-total") < a.renewals) {
                    sent.add(producer.send(new ProducerRecord<>(a.topic, 0, key, "" + (sent.size() + 1))));
                } else if (read == sent.size() + 1) {
                    for (var result : sent) result.get();
                    return "ok";
                }
                for (var r : consumer.poll(Duration.ofMillis(10))) {
                    if (r.key().equals(key) && !r.value().equals("" + read++)) return "out of order: " + r;
                }
            }
            return "timeout";
        }
    }
}
