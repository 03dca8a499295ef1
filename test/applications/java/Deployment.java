import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.TopicExistsException;

/** Keeps deploying new services. Each gets a topic, a transactional id and a group, and passes one record through them. */
final class Deployment {
    static void run() throws Exception {
        Admin admin = Admin.create(Application.settings());
        for (long number = Application.firstNumber(); ; number++) {
            String service = "service-" + number;

            Application.begin("new-topic", number);
            createTopic(admin, service);
            Application.done("new-topic", number);

            Application.begin("new-transaction", number);
            write(service);
            Application.done("new-transaction", number);

            Application.begin("new-group", number);
            read(service, number);
            Application.done("new-group", number);

            Thread.sleep(1000);
        }
    }

    private static void createTopic(Admin admin, String service) throws Exception {
        try {
            admin.createTopics(List.of(new NewTopic(service, Optional.empty(), Optional.empty()))).all().get();
        } catch (ExecutionException e) {
            if (!(e.getCause() instanceof TopicExistsException)) {
                throw e;
            }
            // The request was sent again, because a node stopped after it had created the topic.
            Application.recovered(e.getCause());
        }
    }

    private static void write(String service) {
        try (var producer = new KafkaProducer<String, String>(Application.producerSettings("transactional.id=" + service))) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(service, "hello"));
            producer.commitTransaction();
        }
    }

    private static void read(String service, long number) {
        try (var consumer = new KafkaConsumer<String, String>(Application.consumerSettings(
                "group.id=" + service, "auto.offset.reset=earliest", "isolation.level=read_committed"))) {
            consumer.subscribe(List.of(service));
            ConsumerRecords<String, String> records;
            do {
                records = consumer.poll(Duration.ofSeconds(1));
            } while (records.isEmpty());
            if (records.count() != 1) {
                throw new IllegalStateException(service + " has " + records.count() + " records, want 1");
            }
            consumer.commitSync();
            for (int i = 0; i < interruptedJoins(consumer); i++) {
                Application.recovered("InterruptedJoin", number);
            }
        }
    }

    /**
     * Returns how often the coordinator has moved while the new group waited for more members. The first JoinGroup always fails, with
     * MEMBER_ID_REQUIRED. Each move adds three failures: NOT_COORDINATOR, UNKNOWN_MEMBER_ID and MEMBER_ID_REQUIRED.
     */
    private static int interruptedJoins(KafkaConsumer<?, ?> consumer) {
        for (var metric : consumer.metrics().values()) {
            if (metric.metricName().name().equals("failed-rebalance-total")) {
                return (((Number) metric.metricValue()).intValue() - 1) / 3;
            }
        }
        return 0;
    }
}
