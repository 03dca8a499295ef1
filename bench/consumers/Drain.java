import java.time.Duration;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

/** Drain BROKER TOPIC PARTITIONS RECORDS: for each empty line on standard input, a new consumer reads the topic. */
public class Drain {
    public static void main(String[] args) throws Exception {
        // Closing waits for the fetch that is parked at the log end, which is not reading: hence the short wait. The
        // socket buffer is the system's, as ours is, and the deserializer is the one that does not copy.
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
