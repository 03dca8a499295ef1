package adapter;

import java.io.File;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import kafka.cluster.Partition;
import kafka.server.ReplicaManager;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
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

    private boolean isOnline(String dir) {
        return node.log().lines().noneMatch(line -> line.contains("reason=directory-offline") && line.contains(dir));
    }

    /** A test that has destroyed a directory makes Kafka write to it. Stele notices the damage by itself. */
    private void awaitFailedDirectories() throws InterruptedException {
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

    private Optional<UnifiedLog> log(TopicPartition partition) {
        if (metric(partition, "log_end_offset").isEmpty()) {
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
                var places = node.config().logDirs().stream().map(dir -> new File(dir, partition.toString()));
                return places.filter(File::exists).findFirst().orElse(new File("being-moved", partition.toString()));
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
