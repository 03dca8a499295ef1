package adapter;

import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.io.Writer;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import kafka.server.ControllerServer;
import kafka.server.KafkaConfig;
import kafka.server.SharedServer;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import scala.jdk.javaapi.CollectionConverters;

/** The Stele process that runs in place of one of Kafka's nodes, with that node's settings and directories. */
final class Node {
    /** The options of `stele storage format`, by node id. */
    static final Map<Integer, List<String>> FORMAT_OPTIONS = new ConcurrentHashMap<>();

    private static final Map<SharedServer, Node> ALL = new ConcurrentHashMap<>();
    private static final String BINARY = System.getProperty("stele.binary");
    private static final String[] PORTS = System.getProperty("stele.ports").split(",");
    private static final long TIMEOUT_MS = 60_000;
    private static int portsUsed;

    final SharedServer shared;
    final Metadata metadata;
    /** The ports that clients use, by the name of the listener. */
    final Map<String, Integer> ports = new ConcurrentHashMap<>();

    private final List<LoginRelay> relays = new ArrayList<>();
    private volatile Process process;
    private volatile boolean ready;
    private volatile int httpPort;
    private Path log;

    private Node(SharedServer shared) {
        this.shared = shared;
        metadata = new Metadata(this);
    }

    static Node of(SharedServer shared) {
        return ALL.computeIfAbsent(shared, Node::new);
    }

    /** Returns the nodes of the current test. */
    static Stream<Node> all() {
        return ALL.values().stream();
    }

    /** Returns any controller of the current test. */
    static Node controller() {
        return all().filter(node -> node.hasRole("controller")).findFirst().orElseThrow();
    }

    static Stream<Node> running() {
        return all().filter(Node::isRunning);
    }

    /** Kills the processes that a test has left behind, and returns the logs of all its nodes. */
    static String endTest() {
        StringBuilder logs = new StringBuilder();
        all().filter(node -> node.process != null).forEach(node -> {
            node.process.destroyForcibly();
            node.relays.forEach(LoginRelay::close);
            logs.append("--- node ").append(node.shared.nodeId()).append('\n').append(node.log());
        });
        ALL.clear();
        FORMAT_OPTIONS.clear();
        Hooks.releaseKeys();
        return logs.toString();
    }

    /** Returns the next free port of those that the Go test has reserved for this JVM. */
    static synchronized int reservedPort() {
        for (int tried = 0; tried < PORTS.length; tried++) {
            int port = Integer.parseInt(PORTS[portsUsed++ % PORTS.length]);
            try (ServerSocket probe = new ServerSocket(port)) {
                return port;
            } catch (IOException inUse) {
                // A node that has outlived many restarts of other nodes still has the port.
            }
        }
        throw new IllegalStateException("all reserved ports are in use");
    }

    KafkaConfig config() {
        return shared.brokerConfig();
    }

    boolean hasRole(String role) {
        return config().getList("process.roles").contains(role);
    }

    boolean isRunning() {
        return ready && process.isAlive();
    }

    /** Starts a node that has the controller role. A combined node is one process, so its broker starts too. */
    synchronized void startController(ControllerServer controller) throws Exception {
        boolean isNew = FORMAT_OPTIONS.containsKey(shared.nodeId());
        Path settings = writeSettings();
        if (isNew) {
            format(settings, controller.bootstrapMetadata());
        }
        serve(settings);
        if (isNew) {
            setFeatures(controller.bootstrapMetadata());
        }
        controller.socketServerFirstBoundPortFuture().complete(controllerPort());
    }

    synchronized void startBroker() throws Exception {
        // The test starts both roles of a combined node at once, and only the controller knows how to format it.
        boolean controllerStartsIt = hasRole("controller") && process == null;
        if (!controllerStartsIt && !isRunning()) {
            serve(writeSettings());
        }
    }

    synchronized void stop() throws InterruptedException {
        if (process == null) {
            return;
        }
        metadata.refresh(); // tests go on reading the metadata of a stopped node
        ready = false;
        process.destroy();
        if (!process.waitFor(TIMEOUT_MS, TimeUnit.MILLISECONDS)) {
            throw new IllegalStateException("node " + shared.nodeId() + " has not stopped after SIGTERM");
        }
        relays.forEach(LoginRelay::close);
    }

    /** Returns a client of this controller's listener, which must be plaintext. */
    Admin admin() {
        return Admin.create(Map.of("bootstrap.controllers", "localhost:" + controllerPort()));
    }

    private int controllerPort() {
        return ports.get(config().controllerListenerNames().get(0));
    }

    private Path writeSettings() throws Exception {
        Properties settings = new Properties();
        // The broker's KafkaConfig includes the dynamic settings by now, and the controller's does not.
        shared.controllerConfig().originals().forEach((name, value) -> settings.put(name, text(value)));
        // Kafka's harnesses set these for every test.
        settings.remove("unstable.api.versions.enable");
        settings.remove("unstable.feature.versions.enable");
        settings.remove("server.max.startup.time.ms");
        if (settings.remove("group.share.persister.class.name") != null) {
            // Tests of share groups use a plug-in that stores nothing, and so have too few brokers for the state topic.
            settings.putIfAbsent("share.coordinator.state.topic.replication.factor", "1");
            settings.putIfAbsent("share.coordinator.state.topic.min.isr", "1");
            settings.putIfAbsent("share.coordinator.state.topic.num.partitions", "1");
        }
        // Tests expect that nothing moves their replicas, and that a deleted topic's files go away, as in Kafka.
        settings.put("balancer.mode", "off");
        settings.put("log.discarded.retention.ms", "0");
        settings.put("log.dir.reserve.bytes", "0"); // saves writing a large file for each directory
        if (!hasRole("broker")) {
            settings.put("log.dirs", config().metadataLogDir()); // all tests would share the default directory
        }
        if (settings.containsKey("remote.log.storage.manager.class.name")) {
            // Stele has a directory store in place of the tests' plug-in.
            Path store = Path.of(System.getProperty("java.io.tmpdir"), "store-" + shared.clusterId());
            settings.put("remote.log.storage.url", "file://" + Files.createDirectories(store));
        }
        settings.put("cluster.id", shared.clusterId());
        for (String name : List.of("java.security.auth.login.config", "java.security.krb5.conf")) {
            String file = System.getProperty(name);
            if (file != null && new File(file).exists()) {
                settings.put(name, file);
            }
        }
        httpPort = reservedPort();
        settings.put("http.listen", "127.0.0.1:" + httpPort);
        setAddresses(settings);
        relays.addAll(LoginRelay.replacePrincipalBuilder(this, settings));

        Path file = Files.createTempFile("node", ".properties");
        try (Writer writer = Files.newBufferedWriter(file)) {
            settings.store(writer, null);
        }
        return file;
    }

    private static String text(Object value) {
        if (value instanceof Password password) {
            return password.value();
        }
        if (value instanceof List<?> list) {
            return list.stream().map(Node::text).collect(Collectors.joining(","));
        }
        return value instanceof Class<?> type ? type.getName() : String.valueOf(value);
    }

    /** Replaces port 0 in the settings with the ports that the test's socket factory chooses. */
    private void setAddresses(Properties settings) throws Exception {
        List<String> listeners = new ArrayList<>();
        for (Endpoint endpoint : CollectionConverters.asJava(config().listeners())) {
            var wanted = new InetSocketAddress("localhost", endpoint.port());
            try (var socket = shared.socketFactory().openServerSocket(endpoint.listener(), wanted, -1, -1)) {
                ports.put(endpoint.listener(), socket.socket().getLocalPort());
            }
            listeners.add(endpoint.listener() + "://localhost:" + ports.get(endpoint.listener()));
        }
        settings.put("listeners", String.join(",", listeners));
        if (settings.getProperty("controller.quorum.voters", "").endsWith(":0")) {
            // The older harness has one controller, and tells the brokers its port outside their settings.
            Node controller = controller();
            settings.put("controller.quorum.voters", controller.shared.nodeId() + "@localhost:" + controller.controllerPort());
        }
    }

    /** Formats a controller again, because the state of Stele's quorum is not that of Kafka's. */
    private void format(Path settings, BootstrapMetadata bootstrap) throws Exception {
        for (String dir : shared.metaPropsEnsemble().logDirProps().keySet()) {
            Utils.delete(new File(dir));
        }
        List<String> command = new ArrayList<>(List.of(BINARY, "storage", "format", "--config", settings.toString()));
        command.addAll(FORMAT_OPTIONS.remove(shared.nodeId()));
        if (bootstrap.metadataVersion().isProduction()) {
            command.add("--metadata-version=" + bootstrap.metadataVersion().featureLevel());
        }
        Process format = new ProcessBuilder(command).redirectErrorStream(true).start();
        String output = new String(format.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        if (format.waitFor() != 0) {
            throw new IllegalStateException("Stele did not start: " + output);
        }
    }

    private void serve(Path settings) throws Exception {
        if (log == null) {
            log = Files.createTempFile("node", ".log");
        }
        process = new ProcessBuilder(BINARY, "serve", "--config", settings.toString())
            .redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile())).start();
        long deadline = System.currentTimeMillis() + TIMEOUT_MS;
        // A controller without a vote is never ready.
        while (get("/readyz").isEmpty() && !isObserver()) {
            if (process.waitFor(25, TimeUnit.MILLISECONDS) || System.currentTimeMillis() > deadline) {
                throw new IllegalStateException("Stele did not start: " + log().lines().reduce("", (before, last) -> last));
            }
        }
        ready = true;
    }

    private boolean isObserver() {
        boolean isDynamicQuorum = config().quorumConfig().voters().isEmpty();
        return isDynamicQuorum && metric("/metrics", "stele_quorum_state", "observer").orElse(0) == 1;
    }

    /** Sets the feature levels with which the test has formatted the cluster. Stele formats with its default levels. */
    private void setFeatures(BootstrapMetadata bootstrap) throws Exception {
        Map<String, FeatureUpdate> updates = new HashMap<>();
        metadata.refresh().features().finalizedVersions().forEach((feature, level) -> {
            short wanted = bootstrap.featureLevel(feature);
            if (wanted < level) {
                updates.put(feature, new FeatureUpdate(wanted, FeatureUpdate.UpgradeType.SAFE_DOWNGRADE));
            }
        });
        if (!updates.isEmpty()) {
            try (Admin admin = admin()) {
                admin.updateFeatures(updates, new UpdateFeaturesOptions()).all().get();
            }
        }
    }

    /** Returns the last offset of the metadata log that the node has applied, or -1 if the node does not respond. */
    long appliedOffset() {
        if (hasRole("broker")) {
            return metric("/metrics", "stele_metadata_image_offset").orElse(-1);
        }
        return metric("/metrics", "stele_metadata_high_watermark").orElse(0) - 1;
    }

    /** Returns the first sample of a metric whose line has all the given labels. */
    OptionalLong metric(String path, String name, String... labels) {
        return get(path).lines()
            .filter(line -> line.startsWith(name + " ") || line.startsWith(name + "{"))
            .filter(line -> Arrays.stream(labels).allMatch(line::contains))
            .mapToLong(line -> (long) Double.parseDouble(line.substring(line.lastIndexOf(' ') + 1)))
            .findFirst();
    }

    /** Returns the body of a successful HTTP response, or else "". */
    private String get(String path) {
        try (InputStream body = URI.create("http://127.0.0.1:" + httpPort + path).toURL().openStream()) {
            return new String(body.readAllBytes(), StandardCharsets.UTF_8);
        } catch (IOException notReady) {
            return "";
        }
    }

    String log() {
        try {
            return Files.readString(log);
        } catch (IOException e) {
            return e.toString();
        }
    }
}
