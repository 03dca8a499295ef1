import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * The application of KAFKA-19902: members that keep track of what they have processed, and commit it in their rebalance
 * listener. It speaks the line protocol of Driver.java (join, records, leave); records are kept by group. The setting
 * "habit" is one of those of stage_test.go.
 */
public class Listener extends Thread implements ConsumerRebalanceListener {
    static final Map<String, List<Object>> DELIVERED = new ConcurrentHashMap<>();

    final KafkaConsumer<byte[], byte[]> consumer;
    final Map<TopicPartition, OffsetAndMetadata> processed = new HashMap<>();
    final CountDownLatch leave = new CountDownLatch(1);
    final List<Object> delivered;
    final String habit;

    public static void main(String[] args) throws Exception {
        ObjectMapper json = new ObjectMapper();
        Map<String, Listener> members = new HashMap<>();
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            JsonNode r = json.readTree(line);
            String op = r.get("op").asText(), name = r.path("member").asText();
            List<Object> delivered = DELIVERED.computeIfAbsent(r.get("group").asText(), g -> new CopyOnWriteArrayList<>());
            if (op.equals("join")) {
                members.put(name, new Listener(r, delivered));
                members.get(name).start();
            } else if (op.equals("leave")) {
                members.get(name).leave.countDown();
                members.remove(name).join();
            }
            System.out.println(json.writeValueAsString(Map.of("records", new ArrayList<>(delivered))));
        }
    }

    Listener(JsonNode r, List<Object> delivered) {
        Properties p = new Properties();
        p.put("bootstrap.servers", r.get("bootstrap").asText());
        r.get("config").properties().forEach(f -> p.put(f.getKey(), f.getValue().asText()));
        this.habit = (String) p.remove("habit");
        this.delivered = delivered;
        consumer = new KafkaConsumer<>(p, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(r.get("topic").asText()), this);
    }

    @Override
    public void run() {
        try (consumer) {
            while (leave.getCount() > 0) {
                for (ConsumerRecord<byte[], byte[]> r : consumer.poll(Duration.ofMillis(50))) {
                    delivered.add(Map.of("partition", r.partition(), "offset", r.offset(), "value", r.value()));
                    processed.put(new TopicPartition(r.topic(), r.partition()), habit.equals("bare")
                        ? new OffsetAndMetadata(r.offset() + 1)
                        : new OffsetAndMetadata(r.offset() + 1, r.leaderEpoch(), ""));
                    if (habit.equals("stuck")) {
                        leave.await();
                    }
                }
            }
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        }
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        consumer.commitSync(new HashMap<>(processed));
        processed.clear();
    }

    @Override
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        processed.clear();
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}
}
