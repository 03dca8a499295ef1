import java.lang.annotation.*;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.KStream;

/**
 * Applications that meet a deliberate difference from Kafka; see differences_test.go. Each public method is a scenario,
 * and its name is also that of its topic, group and client. Arguments: BOOTSTRAP STATE_DIRECTORY
 */
public class Differences {
    static final Duration POLL = Duration.ofMillis(200);
    static String bootstrap;
    static String stateDirectory;
    static Admin admin;
    static List<Integer> defaultReplicas = List.of(1, 2);

    /** The replicas and settings of a scenario's topic. Without this annotation, the topic is on nodes 1 and 2. */
    @Retention(RetentionPolicy.RUNTIME)
    @interface Topic {
        int[] on();

        String[] with() default {};
    }

    /** Marks a scenario that would disturb others. Such scenarios run last, in the order of their names. */
    @Retention(RetentionPolicy.RUNTIME)
    @interface Alone {}

    final String name;
    final TopicPartition partition;
    final Deque<AutoCloseable> clients = new ArrayDeque<>();

    Differences(String name) {
        this.name = name;
        this.partition = new TopicPartition(name, 0);
    }

    public static void main(String[] args) throws Exception {
        connect(args[0], args[1]);
        runAll(Differences.class, Differences::new, () -> {});
    }

    static void connect(String servers, String directory) {
        bootstrap = servers;
        stateDirectory = directory;
        admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
    }

    interface Action {
        void run() throws Exception;
    }

    /** Runs the scenarios of a class, and an action beside them. Then it ends the program. */
    static void runAll(Class<?> program, Function<String, Differences> constructor, Action meanwhile) throws Exception {
        var threads = Executors.newCachedThreadPool();
        var alone = new TreeMap<String, Method>();
        for (var method : program.getDeclaredMethods()) {
            if (method.isAnnotationPresent(Alone.class)) {
                alone.put(method.getName(), method);
            } else if (method.getModifiers() == java.lang.reflect.Modifier.PUBLIC) {
                var scenario = constructor.apply(method.getName());
                threads.execute(() -> scenario.run(method));
            }
        }
        meanwhile.run();
        threads.shutdown();
        boolean finished = threads.awaitTermination(150, TimeUnit.SECONDS);
        alone.forEach((name, method) -> constructor.apply(name).run(method));
        System.exit(finished ? 0 : 1);
    }

    void run(Method scenario) {
        String result = "ok";
        try {
            var topic = scenario.getAnnotation(Topic.class);
            if (topic == null) {
                create(name, Map.of());
            } else {
                var settings = new HashMap<String, String>();
                for (String setting : topic.with()) {
                    settings.put(setting.split("=")[0], setting.split("=")[1]);
                }
                create(name, Arrays.stream(topic.on()).boxed().toList(), settings);
            }
            scenario.invoke(this);
            for (var client : clients) {
                client.close();
            }
        } catch (Exception e) {
            e.printStackTrace();
            result = String.valueOf(Objects.requireNonNullElse(e.getCause(), e));
        }
        System.out.println(scenario.getName() + "\t" + result.replace('\n', ' '));
    }

    /** Has the test carry out a command, such as "pause 1 2", and waits for it. See stage.carryOut for the commands. */
    static void command(String command) throws Exception {
        System.out.println("!" + command);
        System.in.read();
    }

    // Producers

    public void topicRecreated() throws Exception {
        var producer = producer();
        send(producer, "before");
        admin.deleteTopics(List.of(name)).all().get();
        create(name, Map.of());
        send(producer, "after");
        read(subscribed(), "after");
    }

    public void abortByAFencedProducer() throws Exception {
        var old = inTransaction(60_000);
        var successor = inTransaction(60_000);
        try {
            old.abortTransaction();
        } catch (ProducerFencedException expected) {
            // Only the successor must go on.
        }
        successor.commitTransaction();
    }

    public void abortAfterAnOperatorEndedTheTransaction() throws Exception {
        var producer = inTransaction(60_000);
        admin.forceTerminateTransaction(name).result().get();
        producer.abortTransaction();
    }

    public void commitAfterATimeout() throws Exception {
        var producer = inTransaction(15_000);
        await("the timeout", () ->
            admin.describeTransactions(List.of(name)).description(name).get().state() == TransactionState.COMPLETE_ABORT);
        try {
            producer.commitTransaction();
        } catch (KafkaException expected) {
            producer.abortTransaction();
        }
    }

    public void fencingThroughAnOlderConnection() throws Exception {
        var operator = keep(Admin.create(settings()));
        operator.fenceProducers(List.of(name)).all().get();
        inTransaction(60_000).commitTransaction();
        operator.fenceProducers(List.of(name)).all().get();
    }

    public void transactionsBackToBack() throws Exception {
        var producer = inTransaction(60_000);
        for (int i = 0; i < 20; i++) {
            producer.commitTransaction();
            producer.beginTransaction();
            send(producer, "next");
        }
        producer.commitTransaction();
    }

    // Consumers

    public void nestedAbortedTransactions() throws Exception {
        var outer = inTransaction(60_000);
        var inner = producer("transactional.id", name + "-inner");
        inner.initTransactions();
        inner.beginTransaction();
        send(inner, "aborted");
        inner.abortTransaction();
        outer.abortTransaction();
        write("last");
        var seen = read(subscribed("isolation.level", "read_committed"), "last");
        if (seen.size() != 1) {
            throw new AssertionError("want no aborted record, got " + seen);
        }
    }

    public void fetchLimitInsideALargeBatch() throws Exception {
        write("a".repeat(100_000), "b".repeat(100_000), "c".repeat(200_000), "last");
        read(subscribed("max.partition.fetch.bytes", 150_000), "last");
    }

    public void decompressionLimitLowered() throws Exception {
        send(producer("compression.type", "gzip"), "a".repeat(100_000));
        configure(ConfigResource.Type.TOPIC, "max.decompressed.message.bytes", "10000");
        write("last");
        read(subscribed(), "last");
    }

    public void timestampOfADeletedRecord() throws Exception {
        long now = System.currentTimeMillis();
        var producer = producer();
        producer.send(new ProducerRecord<>(name, 0, now, "key", "deleted"));
        producer.send(new ProducerRecord<>(name, 0, now - 1000, "key", "older")).get();
        admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(1))).all().get();
        consumer().offsetsForTimes(Map.of(partition, now));
    }

    public void seekBeyondTheLogOfAFollower() throws Exception {
        write("first");
        var consumer = subscribed("client.rack", "rack-2");
        read(consumer, "first");
        consumer.seek(partition, 1000);
        read(consumer, "first");
    }

    // Groups

    public void staticMemberRestartsWithAnotherTopic() throws Exception {
        write("first");
        create(name + "-old", Map.of());
        // The restart of a leader would cause a rebalance on Kafka too.
        var leader = consumer();
        leader.subscribe(List.of(name + "-old"));
        await("an assignment", () -> leader.poll(POLL).isEmpty() && !leader.assignment().isEmpty());
        var old = consumer("group.instance.id", "one");
        old.subscribe(List.of(name + "-old"));
        awaitBoth(leader, old);
        old.close();
        var restarted = consumer("group.instance.id", "one");
        restarted.subscribe(List.of(name + "-old", name));
        await("the record first", () -> leader.poll(POLL).isEmpty() && !restarted.poll(POLL).isEmpty());
    }

    public void staticMemberRejoins() throws Exception {
        write("first");
        var consumer = subscribed("group.protocol", "consumer", "group.instance.id", "one", "client.rack", "rack-1");
        read(consumer, "first");
        consumer.unsubscribe();
        consumer.subscribe(List.of(name));
        write("second");
        read(consumer, "second");
    }

    public void groupDeletedUnderARunningMember() throws Exception {
        write("first");
        var consumer = subscribed("group.protocol", "consumer", "group.instance.id", "one");
        read(consumer, "first");
        admin.removeMembersFromConsumerGroup(name, new RemoveMembersFromConsumerGroupOptions()).all().get();
        admin.deleteConsumerGroups(List.of(name)).all().get();
        read(consumer, "first");
    }

    public void tieInTheProtocolVote() throws Exception {
        String strategy = "partition.assignment.strategy";
        awaitBoth(subscribed(strategy, List.of(RangeAssignor.class, RoundRobinAssignor.class)),
            subscribed(strategy, List.of(RoundRobinAssignor.class, RangeAssignor.class)));
    }

    public void groupConvertedAndBack() throws Exception {
        write("first");
        var classic = subscribed("partition.assignment.strategy", List.of(CooperativeStickyAssignor.class),
            "group.instance.id", "one");
        read(classic, "first");
        var modern = subscribed("group.protocol", "consumer");
        awaitBoth(classic, modern);
        modern.close();
        await("a classic group", () -> {
            classic.poll(POLL);
            return group().type() == GroupType.CLASSIC && group().groupState() == GroupState.STABLE;
        });
        write("second");
        read(classic, "second");
    }

    // Administration

    public void groupDeletedAfterItsLastOffset() throws Exception {
        write("first");
        consumer().commitSync(Map.of(partition, new OffsetAndMetadata(1)));
        admin.deleteConsumerGroupOffsets(name, Set.of(partition)).all().get();
        admin.deleteConsumerGroups(List.of(name)).all().get();
    }

    public void groupDeletedAfterItsTopic() throws Exception {
        write("first");
        var consumer = subscribed();
        read(consumer, "first");
        consumer.commitSync();
        consumer.close();
        admin.deleteTopics(List.of(name)).all().get();
        await("no offsets", () -> admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get().isEmpty());
        admin.deleteConsumerGroups(List.of(name)).all().get();
    }

    public void collidingTopicsInOneRequest() throws Exception {
        admin.createTopics(List.of(new NewTopic("a.b", 1, (short) 1), new NewTopic("a_b", 1, (short) 1))).all().get();
    }

    // Quotas

    public void throttledProducerReconnects() throws Exception {
        quota("client-id", name, "producer_byte_rate", 10_000.0);
        for (int i = 0; i < 5; i++) {
            write("a".repeat(40_000));
        }
    }

    public void quotaRemovedWhileThrottled() throws Exception {
        quota("client-id", name, "producer_byte_rate", 10_000.0);
        var producer = producer();
        send(producer, "a".repeat(200_000));
        quota("client-id", name, "producer_byte_rate", null);
        send(producer, "last");
    }

    public void throttledConsumer() throws Exception {
        quota("client-id", name, "consumer_byte_rate", 10_000.0);
        write("a".repeat(50_000), "b".repeat(50_000), "c".repeat(50_000), "last");
        read(subscribed("max.partition.fetch.bytes", 1000), "last");
    }

    /** Runs alone, because all scenarios have the same address. */
    @Alone
    public void connectionRateQuota() throws Exception {
        quota("ip", "127.0.0.1", "connection_creation_rate", 1.0);
        for (int i = 0; i < 14; i++) {
            write("next");
        }
        quota("ip", "127.0.0.1", "connection_creation_rate", null);
    }

    // Share groups

    public void shareLeaderChangesWhileARecordIsHeld() throws Exception {
        write("held");
        var worker = worker();
        take(worker, "held");
        moveTo(2);
        write("last");
        take(worker, "last");
    }

    public void shareHugeBatchCutByDeleteRecords() throws Exception {
        writeBatch(25_000);
        admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(10))).all().get();
        take(worker(), "25000");
    }

    public void shareRecordLimitAboveTheLockLimit() throws Exception {
        writeBatch(5000);
        take(worker("share.acquire.mode", "record_limit", "max.poll.records", 3000), "5000");
    }

    public void shareOffsetsResetOverMarkers() throws Exception {
        inTransaction(60_000).commitTransaction();
        write("last");
        var worker = worker();
        take(worker, "last");
        worker.commitSync();
        admin.listShareGroupOffsets(Map.of(name, new ListShareGroupOffsetsSpec())).all().get();
        worker.close();
        admin.alterShareGroupOffsets(name, Map.of(partition, 0L)).all().get();
        take(worker(), "last");
    }

    public void shareDeadLetterQueueRejectsEveryRecord() throws Exception {
        create("dlq." + name, Map.of("errors.deadletterqueue.group.enable", "true", "max.message.bytes", "100"));
        configure(ConfigResource.Type.GROUP, "errors.deadletterqueue.topic.name", "dlq." + name);
        configure(ConfigResource.Type.GROUP, "share.partition.max.record.locks", "100");
        writeBatch(150);
        write("last");
        var worker = worker("share.acknowledgement.mode", "explicit");
        await("the record after the rejected records", () -> reject(worker).contains("last"));
    }

    // Streams groups

    public void streamsTopologyChanges() throws Exception {
        stream(builder -> builder.stream(name), "first");
        await("an empty group", () -> admin.describeStreamsGroups(List.of(name)).all().get().get(name).members().isEmpty());
        stream(builder -> builder.<String, String>stream(name).repartition(), "second");
    }

    public void streamsSourcesWithDifferentPartitionCounts() throws Exception {
        admin.createTopics(List.of(new NewTopic(name + "-wide", 3, (short) 1))).all().get();
        stream(builder -> builder.<String, String>stream(name).merge(builder.stream(name + "-wide")).repartition(), "first");
    }

    /** Runs a topology until it has processed a new record, and has learned of its own endpoint. */
    void stream(Function<StreamsBuilder, KStream<String, String>> topology, String value) throws Exception {
        write(value);
        var seen = new ConcurrentLinkedQueue<String>();
        var failure = new AtomicReference<Throwable>();
        var builder = new StreamsBuilder();
        topology.apply(builder).foreach((key, processed) -> seen.add(processed));
        try (var streams = new KafkaStreams(builder.build(), streamsSettings())) {
            streams.setUncaughtExceptionHandler(e -> {
                failure.set(e);
                return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
            });
            streams.start();
            await("the record " + value, () -> {
                if (failure.get() != null) {
                    throw new ExecutionException(failure.get());
                }
                return seen.contains(value) && !streams.metadataForAllStreamsClients().isEmpty();
            });
        }
    }

    Properties streamsSettings() {
        return settings("application.id", name, "group.protocol", "streams", "state.dir", stateDirectory,
            "application.server", "localhost:1",
            "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class);
    }

    // Helpers

    /** Returns the settings of a client. The arguments are names and values in turn. */
    Properties settings(Object... more) {
        var settings = new Properties();
        settings.putAll(Map.of("bootstrap.servers", bootstrap, "client.id", name, "metric.reporters", ""));
        for (int i = 0; i < more.length; i += 2) {
            settings.put(more[i], more[i + 1]);
        }
        return settings;
    }

    <T extends AutoCloseable> T keep(T client) {
        clients.push(client);
        return client;
    }

    Producer<String, String> producer(Object... more) {
        return keep(new KafkaProducer<>(settings(more), new StringSerializer(), new StringSerializer()));
    }

    Producer<String, String> inTransaction(int timeoutMs) throws Exception {
        var producer = producer("transactional.id", name, "transaction.timeout.ms", timeoutMs);
        producer.initTransactions();
        producer.beginTransaction();
        send(producer, "transactional");
        return producer;
    }

    void send(Producer<String, String> producer, String value) throws Exception {
        producer.send(new ProducerRecord<>(name, "key", value)).get();
    }

    /** Writes a batch for each value, through a new producer. */
    void write(String... values) throws Exception {
        try (var producer = producer()) {
            for (String value : values) {
                send(producer, value);
            }
        }
    }

    /** Writes the numbers from 1 to count as one batch. */
    void writeBatch(int count) {
        try (var producer = producer("batch.size", 900_000, "linger.ms", 60_000)) {
            for (int i = 1; i <= count; i++) {
                producer.send(new ProducerRecord<>(name, String.valueOf(i)));
            }
        }
    }

    Consumer<String, String> consumer(Object... more) {
        var settings = settings(more);
        settings.putIfAbsent("group.id", name);
        settings.putAll(Map.of("auto.offset.reset", "earliest", "enable.auto.commit", false));
        return keep(new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer()));
    }

    Consumer<String, String> subscribed(Object... more) {
        var consumer = consumer(more);
        consumer.subscribe(List.of(name));
        return consumer;
    }

    ShareConsumer<String, String> worker(Object... more) throws Exception {
        configure(ConfigResource.Type.GROUP, "share.auto.offset.reset", "earliest");
        return workerFromLatest(more);
    }

    ShareConsumer<String, String> workerFromLatest(Object... more) {
        var settings = settings(more);
        settings.put("group.id", name);
        var worker = keep(new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer()));
        worker.subscribe(List.of(name));
        return worker;
    }

    static List<String> values(ConsumerRecords<String, String> records) {
        var values = new ArrayList<String>();
        records.forEach(record -> values.add(record.value()));
        return values;
    }

    static List<String> read(Consumer<String, String> consumer, String last) throws Exception {
        var seen = new ArrayList<String>();
        await("the record " + last, () -> {
            seen.addAll(values(consumer.poll(POLL)));
            return seen.contains(last);
        });
        return seen;
    }

    static List<String> take(ShareConsumer<String, String> worker, String last) throws Exception {
        var seen = new ArrayList<String>();
        await("the record " + last, () -> seen.addAll(values(worker.poll(POLL))) && seen.contains(last));
        return seen;
    }

    /** Polls once, rejects the records, and returns their values. */
    static List<String> reject(ShareConsumer<String, String> worker) {
        var records = worker.poll(POLL);
        records.forEach(record -> worker.acknowledge(record, AcknowledgeType.REJECT));
        return values(records);
    }

    ConsumerGroupDescription group() throws Exception {
        return admin.describeConsumerGroups(List.of(name)).all().get().get(name);
    }

    void awaitBoth(Consumer<String, String> first, Consumer<String, String> second) throws Exception {
        await("a stable group of two", () -> {
            first.poll(POLL);
            second.poll(POLL);
            boolean groupExists = first.groupMetadata().generationId() > 0;
            return groupExists && group().members().size() == 2 && group().groupState() == GroupState.STABLE;
        });
    }

    static void create(String topic, Map<String, String> settings) throws Exception {
        create(topic, defaultReplicas, settings);
    }

    static void create(String topic, List<Integer> replicas, Map<String, String> settings) throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, Map.of(0, replicas)).configs(settings))).all().get();
    }

    void configure(ConfigResource.Type type, String key, String value) throws Exception {
        var change = new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(type, name), List.of(change))).all().get();
    }

    void moveTo(int node) throws Exception {
        var target = Optional.of(new NewPartitionReassignment(List.of(node)));
        admin.alterPartitionReassignments(Map.of(partition, target)).all().get();
        await("the move", () -> admin.listPartitionReassignments(Set.of(partition)).reassignments().get().isEmpty());
    }

    static void expect(boolean met, String what, Object got) {
        if (!met) {
            throw new AssertionError("want " + what + ", got " + got);
        }
    }

    /** Reports whether an action ends without an error of a Kafka client. */
    static boolean succeeds(Action action) throws Exception {
        try {
            action.run();
            return true;
        } catch (KafkaException | ExecutionException e) {
            e.printStackTrace();
            return false;
        }
    }

    /** Returns a consumer at the first record, which needs no coordinator. */
    Consumer<String, String> assigned(Object... more) {
        var consumer = keep(new KafkaConsumer<>(settings(more), new StringDeserializer(), new StringDeserializer()));
        consumer.assign(List.of(partition));
        consumer.seekToBeginning(List.of(partition));
        return consumer;
    }

    static void quota(String type, String entity, String key, Double value) throws Exception {
        var changes = List.of(new ClientQuotaAlteration.Op(key, value));
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(new ClientQuotaEntity(Map.of(type, entity)), changes))).all().get();
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        await(what, 40, condition);
    }

    static void await(String what, int seconds, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(seconds);
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("want " + what + " within " + seconds + " s");
            }
            Thread.sleep(100);
        }
    }
}
