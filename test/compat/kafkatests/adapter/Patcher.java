package adapter;

import java.util.Set;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtMethod;
import javassist.Modifier;
import javassist.bytecode.AccessFlag;

/** Writes changed copies of a few of Kafka's classes to a directory, which precedes Kafka's jars on the class path. */
public final class Patcher {
    /** The getters of a server that work before its start, and that its constructor uses. */
    private static final Set<String> KEPT = Set.of("sharedServer", "config", "time", "clusterId", "logger", "loggerName",
        "logIdent", "logContext", "lock", "bootstrapMetadata", "configSchema", "socketServerFirstBoundPortFuture",
        "isDebugEnabled", "isTraceEnabled");

    private static String dir;

    public static void main(String[] args) throws Exception {
        dir = args[0];
        CtClass raftClient = ClassPool.getDefault().get("org.apache.kafka.raft.KafkaRaftClient");
        raftClient.setModifiers(Modifier.clear(raftClient.getModifiers(), Modifier.FINAL)); // for its stand-in
        write(raftClient);
        redirectServer("kafka.server.BrokerServer");
        redirectServer("kafka.server.ControllerServer");
        insert("kafka.server.BrokerServer", "config", "adapter.Hooks.refresh(sharedServer());");
        replace("kafka.server.SharedServer", "loader", "return ($r) adapter.Hooks.call($0, \"loader\", $args);");
        replace("kafka.server.SharedServer", "raftManager", "return ($r) adapter.Hooks.call($0, \"raftManager\", $args);");
        replace("kafka.server.SharedServer", "stopForBroker", "");
        replace("kafka.server.SharedServer", "stopForController", "");
        insert("org.apache.kafka.metadata.storage.Formatter", "run",
            "adapter.Hooks.formats(nodeId, initialVoters(), scramArguments);");
        insert("org.apache.kafka.server.ServerSocketFactory$KafkaServerSocketFactory", "openServerSocket",
            "$2 = adapter.Hooks.withReservedPort($2);");
        insert("org.apache.kafka.test.TestSslUtils", "generateKeyPair", "if ($1.equals(\"RSA\")) return adapter.Hooks.rsaKey();");

        // Tests from a ClusterTemplate run only with isolated controllers. With combined nodes, a test can stop a broker and
        // keep its controller, which no real process can.
        String isolated = "org.apache.kafka.common.test.api.Type.KRAFT";
        insert("org.apache.kafka.common.test.api.ClusterConfig", "clusterTypes",
            "if (types.contains(" + isolated + ")) return java.util.Collections.singleton(" + isolated + ");");

        // The nodes run without unstable API versions, so the tests must not send or expect any.
        insert("org.apache.kafka.common.message.ApiMessageType", "highestSupportedVersion", "$1 = false;");

        // This looks for threads that a broker has leaked in this JVM. It would find the adapter's threads.
        replace("org.apache.kafka.common.test.junit.ClusterTestExtensions", "afterEach", "");

        // The end-to-end tests of SASL finish with a look at the broker's JMX metrics.
        replace("kafka.api.EndToEndAuthorizationTest", "confirmReauthenticationMetrics", "");

        // The quota tests check the throttle time both in the broker's metrics and in the client's. Only the latter exist.
        String quotas = "kafka.api.QuotaTestClients";
        replace(quotas, "throttleMetric", "return adapter.Hooks.throttleTime($1.name(), producer(), consumer());");
        replace(quotas, "verifyThrottleTimeMetric", "");
        replace(quotas, "verifyThrottleTimeRequestChannelMetric", "");
        replace(quotas, "waitForQuotaUpdate", "adapter.Hooks.awaitMetadata();");

        // JUnit's timeout of 60 s cannot interrupt a read from a socket. Each of two expected failures would wait for five minutes.
        CtMethod connect = ClassPool.getDefault().getMethod("org.apache.kafka.server.IntegrationTestUtils", "connect");
        connect.insertAfter("$_.setSoTimeout(65000);");
        write(connect.getDeclaringClass());

        patchLogDirFailure();
    }

    /** Adapts the step that destroys a log directory. Kafka notices that only at its next write, but Stele also looks for it. */
    private static void patchLogDirFailure() throws Exception {
        String test = "kafka.server.LogDirFailureTest";
        // The test deletes one file after the other. Stele replaces removed files, so the directory might never be empty.
        replace(test, "$anonfun$causeLogDirFailure$1", "adapter.Hooks.removeAtOnce($1);");
        // The test then expects that rolling a log fails. If Stele has already taken the directory offline, there is no log.
        CtMethod roll = ClassPool.getDefault().getMethod(test, "$anonfun$causeLogDirFailure$2");
        roll.addCatch("throw new org.apache.kafka.common.errors.KafkaStorageException($e);",
            ClassPool.getDefault().get("java.util.NoSuchElementException"));
        write(roll.getDeclaringClass());
    }

    /** Sends a server's start, its stop and the getters of its parts to {@link Internals}. */
    private static void redirectServer(String name) throws Exception {
        CtClass server = ClassPool.getDefault().get(name);
        for (CtMethod method : server.getDeclaredMethods()) {
            String called = method.getName();
            boolean isGenerated = called.contains("$") || (method.getModifiers() & AccessFlag.BRIDGE) != 0;
            boolean isKept = isGenerated || KEPT.contains(called) || !Modifier.isPublic(method.getModifiers());
            boolean isRedirected = method.getParameterTypes().length == 0 || Set.of("shutdown", "boundPort").contains(called);
            if (isRedirected && !isKept) {
                method.setBody("return ($r) adapter.Hooks.call($0, \"" + called + "\", $args);");
            }
        }
        write(server);
    }

    private static void replace(String type, String name, String body) throws Exception {
        CtMethod method = ClassPool.getDefault().getMethod(type, name);
        method.setBody("{" + body + "}");
        write(method.getDeclaringClass());
    }

    private static void insert(String type, String name, String statement) throws Exception {
        CtMethod method = ClassPool.getDefault().getMethod(type, name);
        method.insertBefore(statement);
        write(method.getDeclaringClass());
    }

    private static void write(CtClass type) throws Exception {
        type.writeFile(dir);
        type.defrost();
    }
}
