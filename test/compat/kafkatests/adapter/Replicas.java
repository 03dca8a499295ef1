package adapter;

import java.io.File;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import kafka.cluster.Partition;
import kafka.server.ReplicaManager;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.KafkaStorageException;
import org.apache.kafka.storage.internals.log.LogConfig;
import org.apache.kafka.storage.internals.log.LogManager;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import org.apache.kafka.test.TestUtils;
import scala.Option;
import scala.jdk.javaapi.OptionConverters;

/** Answers questions about a broker's replicas from its metrics and its directories. */
record Replicas(Node node) {
    ReplicaManager replicaManager() {
        return StandIn.of(ReplicaManager.class, new Object() {
            Option<UnifiedLog> localLog(TopicPartition partition) {
                return OptionConverters.toScala(log(partition));
            }

            Option<UnifiedLog> getLog(TopicPartition partition) {
                return localLog(partition);
            }

            UnifiedLog localLogOrException(TopicPartition partition) {
                return log(partition).orElseThrow();
            }

            Option<Partition> onlinePartition(TopicPartition partition) {
                return localLog(partition).map(log -> replica(partition, log));
            }

            Partition getPartitionOrException(TopicPartition partition) {
                return onlinePartition(partition).get();
            }

            Object metadataCache() {
                return new Internals(node, null).metadataCache();
            }

            LogManager logManager() {
                return Replicas.this.logManager();
            }

            void checkpointHighWatermarks() throws InterruptedException {
                awaitFailedDirectories();
            }
        });
    }

    LogManager logManager() {
        return StandIn.of(LogManager.class, new Object() {
            Optional<UnifiedLog> getLog(TopicPartition partition) {
                return log(partition);
            }

            List<File> liveLogDirs() {
                return node.config().logDirs().stream().filter(dir -> isOnline(dir)).map(File::new).toList();
            }

            boolean isLogDirOnline(String dir) {
                return isOnline(dir);
            }
        });
    }

    boolean isOnline(String dir) {
        String name = new File(dir).getName(); // the test and the log may disagree on whether the path is absolute
        return node.log().lines().noneMatch(line -> line.contains("reason=directory-offline") && line.contains(name));
    }

    /** A test that has destroyed a directory makes Kafka write to it. New partitions make Stele write to every directory. */
    private void awaitFailedDirectories() throws InterruptedException {
        Map<Integer, List<Integer>> replicas = new HashMap<>();
        for (int partition = 0; partition < 2 * node.config().logDirs().size(); partition++) {
            replicas.put(partition, List.of(node.shared.nodeId()));
        }
        String address = "localhost:" + node.ports.get("PLAINTEXT");
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic("disk-probe", replicas)), new CreateTopicsOptions().timeoutMs(5000));
        }
        for (String dir : node.config().logDirs()) {
            TestUtils.waitForCondition(() -> new File(dir).isDirectory() || !isOnline(dir), dir + " is still online");
        }
    }

    private OptionalLong metric(TopicPartition partition, String name) {
        return node.metric("/metrics/partitions?topic=" + partition.topic(), "stele_partition_" + name,
            "partition=\"" + partition.partition() + "\"");
    }

    private Partition replica(TopicPartition partition, UnifiedLog log) {
        return StandIn.of(Partition.class, new Object() {
            boolean isLeader() {
                return metric(partition, "leader").orElse(0) == 1;
            }

            Option<UnifiedLog> leaderLogIfLocal() {
                return Option.apply(isLeader() ? log : null);
            }

            UnifiedLog localLogOrException() {
                return log;
            }

            int getLeaderEpoch() {
                return (int) metric(partition, "leader_epoch").orElseThrow();
            }

            Option<Integer> leaderReplicaIdOpt() {
                int leader = node.metadata.refresh().topics().getTopic(partition.topic()).partitions().get(partition.partition()).leader;
                return Option.apply(leader);
            }
        });
    }

    private Optional<File> findDir(TopicPartition partition) {
        var places = node.config().logDirs().stream().map(dir -> new File(dir, partition.toString()).getAbsoluteFile());
        return places.filter(File::exists).findFirst();
    }

    private Optional<UnifiedLog> log(TopicPartition partition) {
        // Tests ask a stopped broker for a log in order to change its files.
        boolean exists = node.isRunning() ? metric(partition, "log_end_offset").isPresent() : findDir(partition).isPresent();
        if (!exists) {
            return Optional.empty();
        }
        return Optional.of(StandIn.of(UnifiedLog.class, new Object() {
            long logStartOffset() {
                return metric(partition, "log_start_offset").orElseThrow();
            }

            long logEndOffset() {
                return metric(partition, "log_end_offset").orElseThrow();
            }

            long highWatermark() {
                return metric(partition, "high_watermark").orElseThrow();
            }

            long size() {
                return metric(partition, "bytes").orElseThrow();
            }

            File dir() {
                return findDir(partition).orElse(new File("being-moved", partition.toString()));
            }

            void roll() throws InterruptedException {
                awaitFailedDirectories();
                throw new KafkaStorageException("the tests roll a log only after they have destroyed its directory");
            }

            String parentDir() {
                return dir().getParent();
            }

            LogConfig config() {
                var topic = new ConfigResource(ConfigResource.Type.TOPIC, partition.topic());
                var overrides = node.metadata.refresh().configs().configProperties(topic);
                return LogConfig.fromProps(node.config().extractLogConfigMap(), overrides);
            }
        }));
    }
}
