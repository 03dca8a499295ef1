import java.lang.reflect.Method;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;

/**
 * Scenarios, as in Differences, that need a fault. All share one schedule, which takes its next step when every scenario
 * waits in after(). Arguments: ADDRESS_OF_NODE_3 STATE_DIRECTORY
 */
public class Faults extends Differences {
    enum Step {
        NODE_1_HANGS("await 1 2 3", "pause 1", "await 2 3"),
        NODE_2_HANGS_INSTEAD("pause 2", "resume 1", "await 1 3"),
        NODE_2_RETURNS("resume 2", "await 1 2 3"),
        NODE_3_IS_ALONE("pause 1 2"),
        ALL_HANG("pause 3"),
        ALL_RETURN("resume 1 2 3", "await 1 2 3"),
        ALL_CRASH_AND_RESTART("kill 1 2 3", "start 1 2 3", "await 1 2 3");

        final String[] commands;

        Step(String... commands) {
            this.commands = commands;
        }
    }

    /** Scenarios run in the even phases, and steps in the odd phases. */
    static final Phaser schedule = new Phaser(1);
    static final long LONGER_THAN_A_BROKER_SESSION_MS = 10_000;

    /** An ID that belongs to partition 1 of a coordinator's topic. That partition goes offline; see main. */
    final String fragileId = name + "1";

    /** The name gets an even hash code, so that node 3 is its coordinator. Appending "1" changes the parity. */
    Faults(String scenario) {
        super(scenario.hashCode() % 2 == 0 ? scenario : scenario + "1");
        schedule.register();
    }

    public static void main(String[] args) throws Exception {
        connect(args[0], args[1]);
        var all = List.of(3, 1, 2);
        var compacted = Map.of("cleanup.policy", "compact");
        admin.createTopics(List.of(
            new NewTopic("__consumer_offsets", Map.of(0, all, 1, List.of(1, 2, 3))).configs(compacted),
            new NewTopic("__transaction_state", Map.of(0, all, 1, List.of(1, 2, 3))).configs(compacted),
            new NewTopic("__share_group_state", Map.of(0, all)))).all().get();
        // The partitions of a new topic must have the same number of replicas.
        admin.alterPartitionReassignments(Map.of(
            new TopicPartition("__consumer_offsets", 1), Optional.of(new NewPartitionReassignment(List.of(1))),
            new TopicPartition("__transaction_state", 1), Optional.of(new NewPartitionReassignment(List.of(1, 2))))).all().get();
        runAll(Faults.class, Faults::new, () -> {
            for (var step : Step.values()) {
                schedule.arriveAndAwaitAdvance();
                admin.close(Duration.ZERO); // it would go on sending requests to a node that hangs
                for (String command : step.commands) {
                    command(command);
                }
                connect(args[0], args[1]);
                schedule.arriveAndAwaitAdvance();
            }
        });
    }

    @Override
    void run(Method scenario) {
        super.run(scenario);
        schedule.arriveAndDeregister();
    }

    @Override
    Properties settings(Object... more) {
        var settings = super.settings(more);
        settings.put("request.timeout.ms", 6000); // so that a client soon gives up a node that hangs
        return settings;
    }

    static void after(Step step) {
        while (schedule.getPhase() < 2 * (step.ordinal() + 1)) {
            schedule.arriveAndAwaitAdvance();
        }
    }

    // Cluster

    @Topic(on = {1, 3, 2}, with = "min.insync.replicas=2")
    public void classicConsumerThroughEveryFault() throws Exception {
        throughEveryFault(subscribed());
    }

    @Topic(on = {1, 3, 2}, with = "min.insync.replicas=2")
    public void modernConsumerThroughEveryFault() throws Exception {
        throughEveryFault(subscribed("group.protocol", "consumer"));
    }

    /** Sends a record after each step, while the consumer keeps polling. */
    void throughEveryFault(Consumer<String, String> consumer) throws Exception {
        var producer = producer("delivery.timeout.ms", 400_000);
        send(producer, "first");
        read(consumer, "first");
        consumer.commitSync();
        var want = Arrays.stream(Step.values()).map(Step::name).toList();
        var seen = new LinkedHashSet<String>(); // a member that has lost its session reads records again
        var reader = new FutureTask<>(() -> {
            await("every record", 400, () -> seen.addAll(values(consumer.poll(POLL))) && seen.size() == want.size());
            return List.copyOf(seen);
        });
        new Thread(reader).start();
        for (var step : Step.values()) {
            after(step);
            producer.send(new ProducerRecord<>(name, step.name()));
        }
        var got = reader.get(90, TimeUnit.SECONDS);
        expect(got.equals(want), "every record in order", got);
    }

    @Topic(on = 3)
    public void controllerPaused() throws Exception {
        var producer = producer();
        send(producer, "before");
        after(Step.ALL_HANG);
        Thread.sleep(LONGER_THAN_A_BROKER_SESSION_MS);
        after(Step.ALL_RETURN);
        send(producer, "after");
    }

    @Topic(on = {3, 1, 2})
    public void endOffsetAtASoleSurvivor() throws Exception {
        write("first");
        after(Step.NODE_3_IS_ALONE);
        Thread.sleep(LONGER_THAN_A_BROKER_SESSION_MS);
        assigned().endOffsets(List.of(partition), Duration.ofSeconds(8));
    }

    // Replication

    @Topic(on = {1, 3}, with = {"cleanup.policy=compact", "delete.retention.ms=1", "segment.ms=100", "min.cleanable.dirty.ratio=0"})
    public void replicaMissesATombstone() throws Exception {
        write("deleted");
        after(Step.NODE_1_HANGS);
        var producer = producer();
        send(producer, null);
        var consumer = assigned();
        await("compaction of the tombstone", () -> {
            producer.send(new ProducerRecord<>(name, "other", "last")).get();
            consumer.seek(partition, 0);
            return read(consumer, "last").stream().allMatch("last"::equals);
        });
        after(Step.NODE_2_RETURNS);
        moveTo(1);
        var seen = read(assigned(), "last");
        expect(!seen.contains("deleted"), "no deleted record", seen);
    }

    public void producerAndConsumerAfterATruncation() throws Exception {
        var producer = producer();
        var consumer = subscribed();
        send(producer, "first");
        after(Step.NODE_1_HANGS);
        send(producer, "lost");
        read(consumer, "lost");
        after(Step.NODE_2_HANGS_INSTEAD);
        electUncleanly(partition);
        after(Step.NODE_2_RETURNS);
        send(producer, "last");
        read(consumer, "last");
    }

    // Groups

    @Topic(on = 3)
    public void topicDeletedWhileTheCoordinatorIsOffline() throws Exception {
        write("first");
        admin.alterConsumerGroupOffsets(fragileId, Map.of(partition, new OffsetAndMetadata(1))).all().get();
        after(Step.NODE_1_HANGS);
        // If node 1 was the active controller, the client repeats the request and finds the topic gone.
        succeeds(() -> admin.deleteTopics(List.of(name)).all().get());
        after(Step.NODE_2_RETURNS);
        create(name, Map.of());
        write("first", "last");
        read(subscribed("group.id", fragileId), "last");
    }

    @Topic(on = 3)
    public void removalOfAMemberCannotBeWritten() throws Exception {
        write("first");
        after(Step.NODE_2_RETURNS);
        var gone = subscribed("group.instance.id", "gone", "session.timeout.ms", 6000, "heartbeat.interval.ms", 500);
        read(gone, "first");
        after(Step.NODE_3_IS_ALONE);
        gone.close(CloseOptions.timeout(Duration.ZERO));
        after(Step.ALL_RETURN);
        read(subscribed(), "first");
    }

    // Transactions

    @Topic(on = 3)
    public void writeOfACommitTimesOut() throws Exception {
        after(Step.NODE_2_RETURNS);
        var producer = producer("transactional.id", name, "transaction.timeout.ms", 300_000, "max.block.ms", 15_000);
        producer.initTransactions();
        producer.beginTransaction();
        send(producer, "first");
        after(Step.NODE_3_IS_ALONE);
        expect(!succeeds(producer::commitTransaction), "a timeout", "a commit");
        after(Step.ALL_RETURN);
        await("the repeated commit", () -> succeeds(producer::commitTransaction));
        read(assigned("isolation.level", "read_committed"), "first");
    }

    @Topic(on = 3)
    public void transactionStateLosesRecords() throws Exception {
        // After the loss, this transaction is open again, and its marker has an outdated producer epoch.
        var first = producer("transactional.id", fragileId, "transaction.timeout.ms", 300_000);
        first.initTransactions();
        first.beginTransaction();
        send(first, "open");
        first.close(Duration.ZERO);
        after(Step.NODE_1_HANGS);
        for (int i = 0; i < 3; i++) {
            commitThroughANewProducer(60_000);
        }
        after(Step.NODE_2_HANGS_INSTEAD);
        electUncleanly(new TopicPartition("__transaction_state", 1));
        after(Step.NODE_2_RETURNS);
        await("a commit after restarts of the producer", 20, () -> succeeds(() -> commitThroughANewProducer(5000)));
    }

    void commitThroughANewProducer(int maxBlockMs) throws Exception {
        var producer = producer("transactional.id", fragileId, "max.block.ms", maxBlockMs);
        try {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(name, "next"));
            producer.commitTransaction();
        } finally {
            producer.close(Duration.ZERO);
        }
    }

    // Share groups

    public void shareOffsetsReusedByAnUncleanLeader() throws Exception {
        write("first");
        after(Step.NODE_1_HANGS);
        write("lost");
        try (var worker = worker()) {
            take(worker, "lost");
            worker.commitSync();
        }
        after(Step.NODE_2_HANGS_INSTEAD);
        electUncleanly(partition);
        write("reused", "last");
        after(Step.NODE_2_RETURNS);
        var seen = take(worker(), "last");
        expect(seen.contains("reused"), "the record at the reused offset", seen);
    }

    @Topic(on = {1, 3})
    public void shareFetchReachesAReplacedLeader() throws Exception {
        write("first");
        var worker = worker();
        take(worker, "first");
        worker.commitSync();
        after(Step.NODE_1_HANGS);
        worker.poll(POLL); // the request waits in the socket of node 1
        after(Step.NODE_2_RETURNS);
        write("last");
        take(worker, "last");
    }

    @Topic(on = {1, 3})
    public void shareLeaderChangesBeforeTheFirstAcknowledgement() throws Exception {
        try (var worker = workerFromLatest()) {
            await("a few empty fetches", () -> worker.poll(POLL).isEmpty() && worker.metrics().values().stream()
                .anyMatch(metric -> metric.metricName().name().equals("fetch-total") && (double) metric.metricValue() > 5));
        }
        after(Step.NODE_1_HANGS);
        write("waiting");
        var worker = workerFromLatest();
        var producer = producer();
        var seen = new ArrayList<String>();
        await("any record", () -> {
            send(producer, "next");
            return seen.addAll(values(worker.poll(POLL)));
        });
        expect(seen.contains("waiting"), "the record that was waiting", seen);
    }

    @Topic(on = 3)
    public void shareAcknowledgementTimesOut() throws Exception {
        write("first");
        after(Step.NODE_2_RETURNS);
        var worker = worker();
        take(worker, "first");
        after(Step.NODE_3_IS_ALONE);
        var errors = worker.commitSync(Duration.ofSeconds(10)).values();
        expect(errors.stream().anyMatch(Optional::isPresent), "a failed acknowledgement", errors);
        after(Step.ALL_RETURN);
        write("last");
        take(worker, "last");
    }

    @Topic(on = 3)
    public void shareDeadLetterQueueIsDown() throws Exception {
        rejectUntilTheLastRecord(rejectWhileTheQueueIsDown(), 60);
    }

    @Topic(on = 3)
    public void shareDeadLetterQueueReturns() throws Exception {
        var worker = rejectWhileTheQueueIsDown();
        after(Step.NODE_2_RETURNS);
        rejectUntilTheLastRecord(worker, 60);
    }

    /** Rejects more records than may be in flight, and then writes the record "last". */
    ShareConsumer<String, String> rejectWhileTheQueueIsDown() throws Exception {
        create("dlq." + name, List.of(1), Map.of("errors.deadletterqueue.group.enable", "true"));
        configure(ConfigResource.Type.GROUP, "errors.deadletterqueue.topic.name", "dlq." + name);
        configure(ConfigResource.Type.GROUP, "share.partition.max.record.locks", "100");
        after(Step.NODE_1_HANGS);
        writeBatch(100);
        var worker = worker("share.acknowledgement.mode", "explicit");
        await("the first batch", () -> reject(worker).contains("100"));
        worker.commitSync();
        write("last");
        return worker;
    }

    static void rejectUntilTheLastRecord(ShareConsumer<String, String> worker, int seconds) throws Exception {
        await("the record after the rejected records", seconds, () -> reject(worker).contains("last"));
    }

    static void electUncleanly(TopicPartition partition) throws Exception {
        await("an unclean election", () -> succeeds(() -> admin.electLeaders(ElectionType.UNCLEAN, Set.of(partition)).all().get()));
    }
}
