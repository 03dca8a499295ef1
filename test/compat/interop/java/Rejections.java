import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.security.token.delegation.DelegationToken;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;

/**
 * Scenarios, as in Differences, in which one of the brokers may reject a request or lose something. They run on a single node
 * with SASL, ACLs and tiered storage. Arguments: BOOTSTRAP STATE_DIRECTORY SASL_ADDRESS LOSSY_ADDRESS LOG_DIR REMOTE_STORE
 */
public class Rejections extends Differences {
    static final ConfigResource ALL_BROKERS = new ConfigResource(ConfigResource.Type.BROKER, "");
    static String saslAddress;
    static String lossyAddress;
    static Path logDirectory;
    static Path remoteStore;

    /** Settings for the clients that this scenario creates from now on. */
    final Map<String, Object> overrides = new HashMap<>();

    Rejections(String name) {
        super(name);
    }

    public static void main(String[] args) throws Exception {
        connect(args[0], args[1]);
        saslAddress = args[2];
        lossyAddress = args[3];
        logDirectory = Path.of(args[4]);
        remoteStore = Path.of(args[5]);
        defaultReplicas = List.of(1);
        runAll(Rejections.class, Rejections::new, () -> {});
    }

    @Override
    Properties settings(Object... more) {
        var settings = super.settings(more);
        settings.putAll(overrides);
        return settings;
    }

    // Limits

    @Alone
    public void limitOfFetchSessions() throws Exception {
        write("first");
        withLimit("max.incremental.fetch.session.cache.bytes", 0, () -> read(assigned(), "first"));
    }

    @Alone
    public void limitOfGroups() throws Exception {
        write("first");
        withLimit("group.coordinator.max.bytes", 1, () -> read(subscribed(), "first"));
    }

    @Alone
    public void limitOfGroupsSparesARunningConsumer() throws Exception {
        write("first");
        var consumer = subscribed();
        read(consumer, "first");
        consumer.commitSync();
        withLimit("group.coordinator.max.bytes", 1, consumer::commitSync);
    }

    @Alone
    public void limitOfShareState() throws Exception {
        write("first");
        var worker = worker();
        take(worker, "first");
        withLimit("group.coordinator.max.bytes", 1, () -> {
            writeBatch(100);
            take(worker, "100");
        });
    }

    @Alone
    public void limitOfProducerIds() throws Exception {
        overrides.putAll(Map.of("delivery.timeout.ms", 5000, "request.timeout.ms", 4000));
        withLimit("producer.id.max.count", 1, () -> {
            for (int i = 0; i < 40; i++) { // each partition admits 32 producers in any case
                expect(succeeds(() -> write("next")), "room for 40 producers", i);
            }
        });
    }

    @Alone
    public void limitOfTransactionalIds() throws Exception {
        withLimit("transaction.coordinator.max.bytes", 1, () -> inTransaction(60_000).commitTransaction());
    }

    @Alone
    public void limitOfTopics() throws Exception {
        withLimit("controller.topics.max.bytes", 1, () -> create(name + "-more", Map.of()));
    }

    @Alone
    public void limitOfConnections() throws Exception {
        logInAsAWriter();
        send(producer(), "takes the only connection");
        var writer = new FutureTask<>(() -> succeeds(() -> write("first")));
        withLimit("listener.name.sasl_plaintext.max.connections", 1, () -> {
            new Thread(writer).start();
            Thread.sleep(2000); // how long the listener stays full
        });
        expect(writer.get(), "a write once there is room", "an error");
    }

    @Alone
    public void limitOfPartitionsInARequest() throws Exception {
        var partitions = IntStream.range(0, 250_000).mapToObj(i -> new TopicPartition(name, i)).toList();
        var operator = keep(Admin.create(settings("retries", 1)));
        operator.listPartitionReassignments(new HashSet<>(partitions)).reassignments().get();
    }

    /** The producers send almost twice the node's queued.max.request.bytes at once. */
    @Alone
    public void limitOfRequestMemory() throws Exception {
        var consumer = assigned();
        var producers = IntStream.range(0, 8).mapToObj(i -> producer()).toList();
        for (var producer : producers) {
            send(producer, "connected");
        }
        read(consumer, "connected");
        var large = new ProducerRecord<String, String>(name, "a".repeat(900_000));
        for (var result : producers.stream().map(producer -> producer.send(large)).toList()) {
            result.get();
        }
        write("last");
        read(consumer, "last");
    }

    public void limitOfATransactionPattern() throws Exception {
        admin.listTransactions(new ListTransactionsOptions().filterOnTransactionalIdPattern(".{1000}".repeat(200))).all().get();
    }

    @Topic(on = 1, with = "cleanup.policy=compact")
    public void limitOfRecordErrors() throws Exception {
        var producer = producer("batch.size", 900_000, "linger.ms", 60_000);
        var results = IntStream.range(0, 1500).mapToObj(i -> producer.send(new ProducerRecord<>(name, "no key"))).toList();
        producer.flush();
        expect(!succeeds(results.get(1499)::get), "an error for the last record", "none");
        var valid = producer.send(new ProducerRecord<>(name, "key", "valid"));
        producer.flush();
        valid.get();
    }

    /** Lowers a limit for the time of an action. Kafka stores the limits that only Stele has, and ignores them. */
    static void withLimit(String key, int value, Action action) throws Exception {
        alterBrokers(key, value, AlterConfigOp.OpType.SET);
        try {
            action.run();
        } finally {
            alterBrokers(key, value, AlterConfigOp.OpType.DELETE);
        }
    }

    static void alterBrokers(String key, int value, AlterConfigOp.OpType operation) throws Exception {
        var change = new AlterConfigOp(new ConfigEntry(key, String.valueOf(value)), operation);
        admin.incrementalAlterConfigs(Map.of(ALL_BROKERS, List.of(change))).all().get();
    }

    // Credentials and ACLs

    public void unknownScramUser() throws Exception {
        useScram("nobody", "secret", false);
        write("first");
    }

    public void credentialDeletedUnderAProducer() throws Exception {
        logInAsAWriter();
        var producer = producer("delivery.timeout.ms", 15_000, "request.timeout.ms", 10_000);
        send(producer, "before");
        deleteCredential();
        expect(succeeds(() -> send(producer, "after")), "the connection to stay usable", "an error");
    }

    public void tokenOfADeletedUser() throws Exception {
        logInAsAWriter();
        var token = createToken();
        deleteCredential();
        useScram(token.tokenInfo().tokenId(), token.hmacAsBase64String(), true);
        write("first");
    }

    public void tokenExpiredByASuperUser() throws Exception {
        logInAsAWriter();
        var token = createToken();
        logInAs("root");
        operator().expireDelegationToken(token.hmac()).expiryTimestamp().get();
    }

    public void producingToAnInternalTopic() throws Exception {
        String topic = "__transaction_state";
        inTransaction(60_000).commitTransaction();
        allow(ResourceType.TOPIC, topic, AclOperation.WRITE);
        logInAs(name);
        String keyOfTheIdX = "\0\0\0\1x";
        producer("client.id", "__admin_client").send(new ProducerRecord<>(topic, keyOfTheIdX, null)).get();
    }

    public void deadLetterQueueNamedWithoutWrite() throws Exception {
        create("dlq." + name, Map.of("errors.deadletterqueue.group.enable", "true"));
        allow(ResourceType.GROUP, name, AclOperation.ALTER_CONFIGS);
        logInAs(name);
        var change = new AlterConfigOp(new ConfigEntry("errors.deadletterqueue.topic.name", "dlq." + name), AlterConfigOp.OpType.SET);
        operator().incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, name), List.of(change))).all().get();
    }

    public void producingToADeletedTopicWithoutCreate() throws Exception {
        write("first");
        admin.deleteTopics(List.of(name)).all().get();
        logInAsAWriter();
        send(producer("max.block.ms", 15_000), "last");
    }

    void allow(ResourceType type, String resource, AclOperation operation) throws Exception {
        var entry = new AccessControlEntry("User:" + name, "*", operation, AclPermissionType.ALLOW);
        admin.createAcls(List.of(new AclBinding(new ResourcePattern(type, resource, PatternType.LITERAL), entry))).all().get();
    }

    /** Goes on as a new user who may only write to the scenario's topic. */
    void logInAsAWriter() throws Exception {
        allow(ResourceType.TOPIC, name, AclOperation.WRITE);
        logInAs(name);
    }

    void logInAs(String user) throws Exception {
        var credential = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096);
        admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion(user, credential, "secret"))).all().get();
        useScram(user, "secret", false);
        await("a login", this::canLogIn);
    }

    void useScram(String user, String password, boolean isToken) {
        String module = "org.apache.kafka.common.security.scram.ScramLoginModule";
        String jaas = "%s required username=\"%s\" password=\"%s\" tokenauth=\"%s\";".formatted(module, user, password, isToken);
        overrides.putAll(Map.of("bootstrap.servers", saslAddress, "security.protocol", "SASL_PLAINTEXT",
            "sasl.mechanism", "SCRAM-SHA-256", "sasl.jaas.config", jaas));
    }

    boolean canLogIn() throws Exception {
        try (var client = operator()) {
            return succeeds(() -> client.listTopics().names().get());
        }
    }

    void deleteCredential() throws Exception {
        admin.alterUserScramCredentials(List.of(new UserScramCredentialDeletion(name, ScramMechanism.SCRAM_SHA_256))).all().get();
        await("a rejected login", () -> !canLogIn());
    }

    DelegationToken createToken() throws Exception {
        try (var client = operator()) {
            return client.createDelegationToken().delegationToken().get();
        }
    }

    Admin operator() {
        return keep(Admin.create(settings()));
    }

    // Administration

    public void quotaKeyNamedTwice() throws Exception {
        var change = new ClientQuotaAlteration.Op("producer_byte_rate", 1e6);
        var entity = new ClientQuotaEntity(Map.of("client-id", name));
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity, List.of(change, change)))).all().get();
    }

    public void quotaOfAnAbbreviatedAddress() throws Exception {
        quota("ip", "1.2", "connection_creation_rate", 100.0);
    }

    public void offsetsOfAKnownAndAnUnknownPartition() throws Exception {
        write("first");
        var unknown = new TopicPartition(name, 7);
        consumer().commitSync(Map.of(partition, new OffsetAndMetadata(1)));
        var results = admin.deleteConsumerGroupOffsets(name, Set.of(partition, unknown));
        results.partitionResult(partition).get();
        expect(!succeeds(results.partitionResult(unknown)::get), "an error for the unknown partition", "none");
    }

    public void settingThatIsReadOnlyOnStele() throws Exception {
        alterBrokers("num.recovery.threads.per.data.dir", 2, AlterConfigOp.OpType.SET);
    }

    public void settingThatIsReadOnlyOnKafka() throws Exception {
        alterBrokers("group.max.size", 1000, AlterConfigOp.OpType.SET);
    }

    public void topicAndGroupNamedTwice() throws Exception {
        write("first");
        var consumer = consumer();
        consumer.subscribe(List.of(name, name));
        read(consumer, "first");
        admin.describeTopics(List.of(name, name)).allTopicNames().get();
        admin.describeConsumerGroups(List.of(name, name)).all().get();
    }

    public void topicDescribedBesideAnInvalidName() throws Exception {
        write("first");
        admin.describeTopics(List.of(name, "not valid")).topicNameValues().get(name).get();
    }

    public void shareOffsetOfAnUnreadPartition() throws Exception {
        listShareOffset(partition);
    }

    public void shareOffsetOfAnUnknownPartition() throws Exception {
        listShareOffset(new TopicPartition(name, 7));
    }

    void listShareOffset(TopicPartition listed) throws Exception {
        write("first");
        await("an offset", () -> succeeds(() -> admin.alterShareGroupOffsets(name, Map.of(partition, 0L)).all().get()));
        var spec = new ListShareGroupOffsetsSpec().topicPartitions(List.of(listed));
        operator().listShareGroupOffsets(Map.of(name, spec), new ListShareGroupOffsetsOptions().timeoutMs(15_000)).all().get();
    }

    // Groups

    public void deadLetterWithoutACopy() throws Exception {
        create("dlq." + name, Map.of("errors.deadletterqueue.group.enable", "true"));
        configure(ConfigResource.Type.GROUP, "errors.deadletterqueue.topic.name", "dlq." + name);
        write("first");
        var worker = worker("share.acknowledgement.mode", "explicit");
        await("a record", () -> !reject(worker).isEmpty());
        worker.commitSync();
        var reader = consumer("group.id", "dlq." + name);
        reader.subscribe(List.of("dlq." + name));
        var topics = new ArrayList<String>();
        await("a dead letter that names the topic", () -> {
            reader.poll(POLL).forEach(letter -> topics.add(new String(letter.headers().lastHeader("__dlq.errors.topic").value())));
            return topics.contains(name);
        });
    }

    public void shareAssignmentLost() throws Exception {
        write("first");
        take(worker("bootstrap.servers", lossyAddress), "first");
    }

    public void streamsAssignmentLost() throws Exception {
        overrides.put("bootstrap.servers", lossyAddress);
        stream(builder -> builder.<String, String>stream(name).repartition(), "first");
    }

    public void shareOffsetsResetWhileAFormerMemberIsConnected() throws Exception {
        write("first");
        var former = worker("max.poll.interval.ms", 5000);
        take(former, "first");
        former.commitSync();
        await("the reset of an empty group", () -> succeeds(() -> admin.alterShareGroupOffsets(name, Map.of(partition, 0L)).all().get()));
        write("last");
        var worker = worker();
        await("the first record again", 20, () -> values(worker.poll(POLL)).contains("first"));
    }

    public void streamsChangelogDescribed() throws Exception {
        overrides.put("default.dsl.store", "in_memory");
        overrides.put("statestore.cache.max.bytes", 0);
        var describer = new FutureTask<>(() -> {
            await("a description", () -> succeeds(() -> admin.describeStreamsGroups(List.of(name)).all().get()));
            return null;
        });
        new Thread(describer).start();
        stream(builder -> builder.<String, String>stream(name).groupByKey().reduce((old, next) -> next).toStream(), "first");
        describer.get();
    }

    public void streamsStaticMemberRestartsAfterAShutdownRequest() throws Exception {
        overrides.put("group.instance.id", "one");
        write("first");
        var failing = new StreamsBuilder();
        failing.stream(name).foreach((key, value) -> {
            throw new IllegalStateException("the application cannot process " + value);
        });
        try (var streams = new KafkaStreams(failing.build(), streamsSettings())) {
            streams.setUncaughtExceptionHandler(e -> StreamThreadExceptionResponse.SHUTDOWN_APPLICATION);
            streams.start();
            await("the shutdown", () -> streams.state() == KafkaStreams.State.ERROR);
        }
        // Streams has added a second thread to send the request. That static member may hold the task, so it must return too.
        overrides.put("num.stream.threads", 2);
        stream(builder -> builder.stream(name), "second");
    }

    public void classicMemberRemovedFromAMixedGroup() throws Exception {
        write("first");
        var classic = subscribed("partition.assignment.strategy", List.of(CooperativeStickyAssignor.class), "group.instance.id", "one");
        read(classic, "first");
        var modern = subscribed("group.protocol", "consumer");
        awaitBoth(classic, modern);
        var removal = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("one")));
        admin.removeMembersFromConsumerGroup(name, removal).all().get();
        classic.enforceRebalance();
        awaitBoth(classic, modern);
    }

    public void groupConvertedDuringARebalance() throws Exception {
        write("first");
        Object[] cooperative = {"partition.assignment.strategy", List.of(CooperativeStickyAssignor.class)};
        var owner = subscribed(cooperative);
        read(owner, "first");
        var joining = subscribed(cooperative);
        await("a rebalance", () -> joining.poll(POLL).isEmpty() && group().groupState() == GroupState.PREPARING_REBALANCE);
        var modern = subscribed("group.protocol", "consumer");
        await("the conversion", () -> {
            modern.poll(POLL);
            return group().type() == GroupType.CONSUMER;
        });
        write("last");
        var members = List.of(owner, joining, modern);
        await("the record last", () -> members.stream().anyMatch(member -> values(member.poll(POLL)).contains("last")));
    }

    public void heartbeatWhileAnotherSessionExpires() throws Exception {
        configure(ConfigResource.Type.GROUP, "consumer.session.timeout.ms", "12000");
        write("first");
        var gone = subscribed("group.protocol", "consumer", "group.instance.id", "gone");
        read(gone, "first");
        gone.close();
        read(subscribed("group.protocol", "consumer"), "first");
    }

    // Storage

    @Topic(on = 1, with = {"remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=1"})
    public void largestTimestampInTheRemoteLog() throws Exception {
        long now = System.currentTimeMillis();
        writeSegments(now, now - 1000, now - 1000);
        await("local retention", 90, () -> offset(OffsetSpec.earliestLocal()) > 0);
        long found = offset(OffsetSpec.maxTimestamp());
        expect(found == 0, "the offset of the remote record", found);
    }

    @Topic(on = 1, with = {"remote.storage.enable=true", "segment.bytes=1048576", "retention.ms=3600000"})
    public void segmentExpiresBeforeItsUpload() throws Exception {
        writeSegments(1000, System.currentTimeMillis());
        write("last");
        await("retention", 90, () -> offset(OffsetSpec.earliest()) > 0);
        read(assigned(), "last");
    }

    @Alone
    @Topic(on = 1, with = {"remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=1"})
    public void limitOfRemoteFetches() throws Exception {
        writeRemoteSegments();
        write("last");
        withLimit("remote.log.manager.fetch.max.bytes.per.second", 50_000, () -> read(assigned(), "last"));
    }

    @Alone
    @Topic(on = 1, with = {"remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=1"})
    public void remoteStoreIsDown() throws Exception {
        withoutTheRemoteStore(() -> {
            writeSegments(System.currentTimeMillis(), System.currentTimeMillis());
            write("last");
            var consumer = assigned();
            consumer.seek(partition, offset(OffsetSpec.earliestLocal()));
            read(consumer, "last");
        });
    }

    @Alone
    @Topic(on = 1, with = {"remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=1"})
    public void remoteStoreIsDownAfterACrash() throws Exception {
        writeAfterACrashWithoutTheStore(name);
    }

    @Alone
    @Topic(on = 1, with = {"remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=1"})
    public void remoteStoreIsDownForAnEmptyLeader() throws Exception {
        create(name + "-empty", Map.of("remote.storage.enable", "true"));
        writeAfterACrashWithoutTheStore(name + "-empty");
    }

    void writeAfterACrashWithoutTheStore(String topic) throws Exception {
        withoutTheRemoteStore(() -> {
            command("kill 1");
            command("start 1");
            var producer = producer("delivery.timeout.ms", 15_000, "request.timeout.ms", 10_000);
            expect(succeeds(producer.send(new ProducerRecord<>(topic, "last"))::get), "a write without the store", "an error");
        });
    }

    void writeRemoteSegments() throws Exception {
        long now = System.currentTimeMillis();
        writeSegments(now, now, now);
        await("local retention", () -> offset(OffsetSpec.earliestLocal()) == 2);
    }

    /** Fills the remote store, and replaces it by a file for the time of an action. */
    void withoutTheRemoteStore(Action action) throws Exception {
        writeRemoteSegments();
        Path broken = remoteStore;
        Path ofKafka = remoteStore.resolve("kafka-tiered-storage");
        if (Files.exists(ofKafka)) {
            // Unlike a plug-in for a cloud, Kafka's test plug-in cannot start without its root directory.
            try (var partitions = Files.newDirectoryStream(ofKafka, partition + "-*")) {
                broken = partitions.iterator().next();
            }
        }
        Path saved = Files.move(broken, Path.of(stateDirectory, name));
        Files.createFile(broken);
        try {
            action.run();
        } finally {
            Files.delete(broken);
            Files.move(saved, broken);
        }
    }

    void writeSegments(long... timestamps) throws Exception {
        var producer = producer();
        for (long timestamp : timestamps) {
            producer.send(new ProducerRecord<>(name, 0, timestamp, "key", "a".repeat(600_000))).get();
        }
    }

    long offset(OffsetSpec spec) throws Exception {
        return admin.listOffsets(Map.of(partition, spec)).partitionResult(partition).get().offset();
    }

    public void storedBatchIsCorrupt() throws Exception {
        write("intact", "last");
        int position = Files.readString(firstSegment(".log"), StandardCharsets.ISO_8859_1).indexOf("intact");
        try (var file = new java.io.RandomAccessFile(firstSegment(".log").toFile(), "rw")) {
            file.seek(position);
            file.writeBytes("broken");
        }
        read(assigned(), "last");
    }

    @Alone
    public void removedTransactionIndex() throws Exception {
        inTransaction(60_000).abortTransaction();
        write("last");
        read(assigned("isolation.level", "read_committed"), "last");
        restartWithout(firstSegment(".txnindex"));
        var seen = read(assigned("isolation.level", "read_committed"), "last");
        expect(seen.size() == 1, "no aborted record", seen);
    }

    @Alone
    @Topic(on = 1, with = "segment.bytes=1048576")
    public void removedSegment() throws Exception {
        writeSegments(System.currentTimeMillis(), System.currentTimeMillis());
        write("last");
        restartWithout(firstSegment(".log"));
        read(assigned(), "last");
    }

    Path firstSegment(String suffix) {
        return logDirectory.resolve(partition.toString()).resolve("0".repeat(20) + suffix);
    }

    static void restartWithout(Path file) throws Exception {
        command("stop 1");
        Files.delete(file);
        command("start 1");
    }
}
