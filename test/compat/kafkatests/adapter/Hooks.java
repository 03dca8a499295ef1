package adapter;

import java.io.File;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.security.NoSuchAlgorithmException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import kafka.server.BrokerServer;
import kafka.server.ControllerServer;
import kafka.server.SharedServer;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.common.metrics.KafkaMetric;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.raft.DynamicVoters;
import org.apache.kafka.test.TestUtils;

/** The methods that the classes from {@link Patcher} call. */
public final class Hooks {
    private static final List<KeyPair> RSA_KEYS = new ArrayList<>();
    private static int keysInUse;

    /** Serves a call to a BrokerServer, a ControllerServer, or the SharedServer that both belong to. */
    public static Object call(Object server, String method, Object[] args) throws Throwable {
        SharedServer shared;
        if (server instanceof BrokerServer broker) {
            shared = broker.sharedServer();
        } else if (server instanceof ControllerServer controller) {
            shared = controller.sharedServer();
        } else {
            shared = (SharedServer) server;
        }
        return StandIn.call(new Internals(Node.of(shared), server), server.getClass().getSimpleName(), method, args);
    }

    /** Brings a broker's KafkaConfig up to date. Tests read it to learn that a dynamic setting has arrived. */
    public static void refresh(SharedServer shared) {
        Node.of(shared).metadata.refreshIfOld();
    }

    /** Notes the options with which a test formats a node. */
    public static void formats(int nodeId, Optional<DynamicVoters> voters, List<String> scramUsers) {
        List<String> options = new ArrayList<>();
        voters.ifPresent(list -> options.add("--initial-controllers=" + list));
        scramUsers.forEach(user -> options.add("--add-scram=" + user));
        Node.FORMAT_OPTIONS.put(nodeId, options);
    }

    /** Replaces port 0. Any connection could take an ephemeral port between its choice and the start of the process. */
    public static InetSocketAddress withReservedPort(InetSocketAddress address) {
        return address.getPort() == 0 ? new InetSocketAddress(address.getAddress(), Node.reservedPort()) : address;
    }

    /** Returns a key that the current test has not used yet. New keys for every test would take most of a TLS test's time. */
    public static synchronized KeyPair rsaKey() throws NoSuchAlgorithmException {
        if (keysInUse == RSA_KEYS.size()) {
            KeyPairGenerator generator = KeyPairGenerator.getInstance("RSA");
            generator.initialize(1024); // without its optimizing compiler, the JVM needs seconds for a larger key
            RSA_KEYS.add(generator.generateKeyPair());
        }
        return RSA_KEYS.get(keysInUse++);
    }

    static synchronized void releaseKeys() {
        keysInUse = 0;
    }

    /** Returns the longest throttle time that the client of a quota type has been sent. */
    public static KafkaMetric throttleTime(String quotaType, Producer<?, ?> producer, Consumer<?, ?> consumer) {
        var metrics = quotaType.equals("PRODUCE") ? producer.metrics() : consumer.metrics();
        return (KafkaMetric) metrics.values().stream()
            .filter(metric -> metric.metricName().name().endsWith("-throttle-time-max"))
            .findFirst().orElseThrow();
    }

    /** Removes a directory in such a way that a running node finds either all of its files or none. */
    public static void removeAtOnce(File dir) throws IOException {
        File movedAway = new File(dir.getPath() + ".removed");
        Files.move(dir.toPath(), movedAway.toPath());
        Utils.delete(movedAway);
    }

    /** Waits until every running node has applied the metadata that any of them has now. */
    public static void awaitMetadata() throws InterruptedException {
        long newest = Node.running().mapToLong(Node::appliedOffset).max().orElse(-1);
        TestUtils.waitForCondition(() -> Node.running().allMatch(node -> node.appliedOffset() >= newest),
            "a node has not applied the metadata up to offset " + newest);
    }
}
