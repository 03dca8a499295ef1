import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * The poll loop of an ordinary application, which ends at the first exception. It speaks the line protocol of
 * Driver.java (join, records, leave). With a "count", it assigns itself that many partitions instead of subscribing.
 * With enable.auto.commit=false, it calls commitSync after each poll.
 */
public class Ordinary extends Thread {
    final KafkaConsumer<byte[], byte[]> consumer;
    final List<Object> delivered = new CopyOnWriteArrayList<>();
    final boolean commits;
    volatile boolean leaving;
    volatile String error = "";

    public static void main(String[] args) throws Exception {
        ObjectMapper json = new ObjectMapper();
        Map<String, Ordinary> members = new HashMap<>();
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            JsonNode request = json.readTree(line);
            String op = request.get("op").asText(), name = request.get("member").asText();
            if (op.equals("join")) {
                members.put(name, new Ordinary(request));
                members.get(name).start();
            }
            Ordinary member = members.get(name);
            if (op.equals("leave")) {
                member.leaving = true;
                member.join();
            }
            String error = op.equals("join") ? "" : member.error;
            System.out.println(json.writeValueAsString(
                Map.of("records", new ArrayList<>(member.delivered), "error", error)));
        }
    }

    Ordinary(JsonNode request) {
        Properties config = new Properties();
        config.put("bootstrap.servers", request.get("bootstrap").asText());
        request.get("config").properties().forEach(p -> config.put(p.getKey(), p.getValue().asText()));
        commits = "false".equals(config.get("enable.auto.commit"));
        consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        String topic = request.get("topic").asText();
        List<TopicPartition> assigned = new ArrayList<>();
        for (int i = 0; i < request.path("count").asInt(); i++) {
            assigned.add(new TopicPartition(topic, i));
        }
        if (assigned.isEmpty()) {
            consumer.subscribe(List.of(topic));
        } else {
            consumer.assign(assigned);
        }
    }

    @Override
    public void run() {
        try (consumer) {
            while (!leaving) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(Duration.ofMillis(100));
                for (ConsumerRecord<byte[], byte[]> r : records) {
                    delivered.add(Map.of("partition", r.partition(), "offset", r.offset()));
                }
                if (commits) {
                    consumer.commitSync();
                }
            }
        } catch (RuntimeException e) {
            error = e.toString();
        }
    }
}
