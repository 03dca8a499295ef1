package adapter;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalInt;
import java.util.concurrent.CompletableFuture;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import kafka.server.ControllerServer;
import kafka.server.KafkaApis;
import kafka.server.ReplicaManager;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.scram.internals.ScramMechanism;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.image.loader.MetadataLoader;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.metadata.authorizer.StandardAcl;
import org.apache.kafka.raft.LeaderAndEpoch;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.apache.kafka.raft.KafkaRaftClient;
import org.apache.kafka.raft.RaftLog;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.server.common.KRaftVersion;
import org.apache.kafka.storage.internals.log.LogDirFailureChannel;
import org.apache.kafka.storage.internals.log.LogManager;
import org.apache.kafka.test.TestUtils;
import scala.Option;

/**
 * The methods of BrokerServer and ControllerServer that a Stele process can answer. Kafka's harnesses use most of them to
 * wait until a change has reached every node. {@link StandIn} finds them by their names.
 */
record Internals(Node node, Object server) {
    void startup() throws Exception {
        if (server instanceof ControllerServer controller) {
            node.startController(controller);
        } else {
            node.startBroker();
        }
    }

    void shutdown() throws InterruptedException {
        node.stop();
    }

    void awaitShutdown() {
        // shutdown has waited already.
    }

    boolean isShutdown() {
        return !node.isRunning();
    }

    BrokerState brokerState() {
        return node.isRunning() ? BrokerState.RUNNING : BrokerState.NOT_RUNNING;
    }

    int boundPort(ListenerName listener) {
        return node.ports.get(listener.value());
    }

    SocketServer socketServer() {
        return StandIn.of(SocketServer.class, this);
    }

    LogDirFailureChannel logDirFailureChannel() {
        return StandIn.of(LogDirFailureChannel.class, new Object() {
            boolean hasOfflineLogDir(String dir) {
                return !new Replicas(node).isOnline(dir);
            }
        });
    }

    Object config() {
        return node.config();
    }

    KafkaApis dataPlaneRequestProcessor() {
        return StandIn.of(KafkaApis.class, this);
    }

    boolean isConsumerGroupProtocolEnabled() {
        boolean hasFeature = node.metadata.refresh().features().finalizedVersions().containsKey("group.version");
        return hasFeature && node.config().getList("group.coordinator.rebalance.protocols").contains("consumer");
    }

    KRaftMetadataCache metadataCache() {
        var cache = new KRaftMetadataCache(node.shared.nodeId(), () -> KRaftVersion.KRAFT_VERSION_0);
        return StandIn.refreshed(KRaftMetadataCache.class, cache, () -> cache.setImage(node.metadata.refresh()));
    }

    DelegationTokenCache tokenCache() {
        var cache = new DelegationTokenCache(ScramMechanism.mechanismNames());
        node.metadata.refresh().delegationTokens().tokens().forEach((id, token) -> cache.addToken(id, token.tokenInformation()));
        return cache;
    }

    MetadataLoader loader() {
        if (!node.isRunning()) {
            return null; // the tests then do not wait for this node
        }
        return StandIn.of(MetadataLoader.class, new Object() {
            long lastAppliedOffset() {
                return node.metadata.refresh().offset();
            }
        });
    }

    KafkaRaftManager<?> raftManager() {
        RaftLog log = StandIn.of(RaftLog.class, new Object() {
            LogOffsetMetadata endOffset() {
                return new LogOffsetMetadata(node.metric("/metrics", "stele_metadata_log_end_offset").orElse(0));
            }
        });
        KafkaRaftClient<?> client = StandIn.of(KafkaRaftClient.class, new Object() {
            LeaderAndEpoch leaderAndEpoch() {
                Node voter = node.hasRole("controller") ? node : Node.controller();
                int leader = (int) voter.metric("/metrics", "stele_quorum_leader").orElse(-1);
                int epoch = (int) voter.metric("/metrics", "stele_quorum_leader_epoch").orElse(0);
                return new LeaderAndEpoch(leader < 0 ? OptionalInt.empty() : OptionalInt.of(leader), epoch);
            }
        });
        return StandIn.of(KafkaRaftManager.class, new Object() {
            KafkaRaftClient<?> client() {
                return client;
            }

            RaftLog raftLog() {
                return log;
            }
        });
    }

    Controller controller() {
        return StandIn.of(Controller.class, new Object() {
            boolean isActive() {
                return node.metric("/metrics", "stele_active_controller").orElse(0) == 1;
            }

            CompletableFuture<Void> waitForReadyBrokers(int count) throws InterruptedException {
                TestUtils.waitForCondition(() -> {
                    var brokers = node.metadata.refresh().cluster().brokers().values();
                    return brokers.stream().filter(broker -> !broker.fenced()).count() >= count;
                }, "fewer than " + count + " brokers are unfenced");
                return CompletableFuture.completedFuture(null);
            }

            CompletableFuture<Map<String, Uuid>> findAllTopicIds() {
                return CompletableFuture.completedFuture(new HashMap<>(metadataCache().topicNamesToIds()));
            }
        });
    }

    Option<Plugin<Authorizer>> authorizerPlugin() {
        if (node.config().getString("authorizer.class.name").isEmpty()) {
            return Option.empty();
        }
        Authorizer authorizer = StandIn.of(Authorizer.class, new Object() {
            List<AclBinding> acls(AclBindingFilter filter) {
                var all = node.metadata.refresh().acls().acls().values();
                return all.stream().map(StandardAcl::toBinding).filter(filter::matches).toList();
            }

            List<CompletableFuture<AclCreateResult>> createAcls(Object context, List<AclBinding> acls) throws Exception {
                try (Admin admin = Node.controller().admin()) {
                    admin.createAcls(acls).all().get();
                }
                return Collections.nCopies(acls.size(), CompletableFuture.completedFuture(AclCreateResult.SUCCESS));
            }

            List<CompletableFuture<AclDeleteResult>> deleteAcls(Object context, List<AclBindingFilter> filters) throws Exception {
                List<CompletableFuture<AclDeleteResult>> results = new ArrayList<>();
                try (Admin admin = Node.controller().admin()) {
                    for (AclBindingFilter filter : filters) {
                        // A test waits until the brokers have dropped the ACLs in this result. With an empty result, the
                        // test's next request could reach a broker before the deletion does.
                        var deleted = admin.deleteAcls(List.of(filter)).all().get();
                        var deletions = deleted.stream().map(AclDeleteResult.AclBindingDeleteResult::new).toList();
                        results.add(CompletableFuture.completedFuture(new AclDeleteResult(deletions)));
                    }
                }
                return results;
            }
        });
        return Option.apply(Plugin.wrapInstance(authorizer, null, "authorizer.class.name"));
    }

    GroupCoordinator groupCoordinator() {
        return StandIn.of(GroupCoordinator.class, new Object() {
            Map<String, String> groupMetadataTopicConfigs() {
                return Map.of("cleanup.policy", "compact", "compression.type", "producer");
            }
        });
    }

    ReplicaManager replicaManager() {
        return new Replicas(node).replicaManager();
    }

    LogManager logManager() {
        return new Replicas(node).logManager();
    }
}
