import java.time.Duration;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

/** Drain BROKER TOPIC PARTITIONS RECORDS: for each empty line on standard input, a new consumer reads the topic. */
public class Drain {
    public static void main(String[] args) throws Exception {
        // The fetch wait is short because close blocks on the fetch pending at the log end. Like the Go consumer, this
        // one uses the system's socket buffer size and does not copy values.
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "auto.offset.reset", "earliest",
            "max.poll.records", 10_000, "fetch.max.wait.ms", 1, "receive.buffer.bytes", -1);
        int records = Integer.parseInt(args[3]);
        while (System.in.read() >= 0) {
            int n = 0;
            try (var consumer = new KafkaConsumer<>(config, new ByteBufferDeserializer(), new ByteBufferDeserializer())) {
                consumer.assign(IntStream.range(0, Integer.parseInt(args[2])).mapToObj(p -> new TopicPartition(args[1], p)).toList());
                while (n < records) {
                    for (var record : consumer.poll(Duration.ofSeconds(1))) {
                        n++;
                    }
                }
            }
            System.out.println(n);
        }
    }
}
