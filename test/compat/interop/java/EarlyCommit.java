import java.lang.reflect.Field;
import java.util.Collection;
import java.util.HashSet;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.internals.Sender;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer whose sender thread pauses, as on a busy machine, just after it has seen that no batch is waiting. Meanwhile the
 * application sends a record and commits. The program prints "committed" and the record's offset. Arguments: BOOTSTRAP TOPIC
 */
public class EarlyCommit {
    /** Takes the place of the producer's set of waiting batches, which the sender thread reads with the set's monitor held. */
    static final class PausingSet extends HashSet<Object> {
        final CountDownLatch paused = new CountDownLatch(1);
        Collection<?> queuedRequests;

        @Override
        public boolean isEmpty() {
            boolean wasEmpty = super.isEmpty();
            if (paused.getCount() > 0 && Thread.holdsLock(this)) {
                paused.countDown();
                awaitCommit();
            }
            return wasEmpty;
        }

        private void awaitCommit() {
            try {
                while (queuedRequests.isEmpty()) {
                    wait(10);
                }
            } catch (InterruptedException e) {
                throw new IllegalStateException(e);
            }
        }
    }

    static Field field(Object owner, String name) throws Exception {
        Field field = owner.getClass().getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }

    static Object read(Object owner, String name) throws Exception {
        return field(owner, name).get(owner);
    }

    public static void main(String[] args) throws Exception {
        String topic = args[1];
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "transactional.id", topic);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.partitionsFor(topic);
            producer.beginTransaction();

            PausingSet batches = new PausingSet();
            batches.queuedRequests = (Collection<?>) read(read(producer, "transactionManager"), "pendingRequests");
            Object owner = read(read(producer, "accumulator"), "incomplete");
            field(owner, "incomplete").set(owner, batches);
            while (!batches.paused.await(10, TimeUnit.MILLISECONDS)) {
                ((Sender) read(producer, "sender")).wakeup();
            }

            var sent = producer.send(new ProducerRecord<>(topic, "hello"));
            producer.commitTransaction();
            System.out.println("committed at offset " + sent.get().offset());
        }
    }
}
