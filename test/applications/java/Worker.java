import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;

/** Takes jobs from a share group. Each poll accepts the jobs of the poll before it. */
final class Worker {
    static void run() {
        var settings = Application.consumerSettings("group.id=workers");
        var consumer = new KafkaShareConsumer<String, String>(settings);
        consumer.setAcknowledgementCommitCallback((offsets, failure) -> {
            if (failure != null) {
                Application.recovered(failure); // the jobs are delivered again
            }
        });
        consumer.subscribe(List.of("jobs"));
        while (true) {
            for (var job : consumer.poll(Duration.ofSeconds(1))) {
                Application.done("jobs", job.value());
            }
        }
    }
}
