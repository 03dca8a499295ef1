package adapter;

import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Properties;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.SaslAuthenticateRequest;
import org.apache.kafka.common.requests.SaslHandshakeRequest;
import org.apache.kafka.common.security.auth.KafkaPrincipalBuilder;
import org.apache.kafka.common.security.auth.PlaintextAuthenticationContext;
import org.apache.kafka.common.utils.Utils;

/**
 * Gives the clients of a plaintext listener a principal. Kafka's authorizer tests do that with a Java plug-in, which Stele
 * cannot load. The relay takes the listener's port, logs in with SASL/PLAIN, and then passes all bytes on unchanged.
 */
final class LoginRelay {
    private static final String PASSWORD = "relay";

    private final ServerSocket listener;
    private final int nodePort;
    private final String user;

    /** Changes settings that have a principal builder for plaintext listeners, and starts the relays that they then need. */
    static List<LoginRelay> replacePrincipalBuilder(Node node, Properties settings) throws Exception {
        List<LoginRelay> relays = new ArrayList<>();
        String builderClass = (String) settings.remove("principal.builder.class");
        if (builderClass == null) {
            return relays;
        }
        var builder = Utils.newInstance(builderClass, KafkaPrincipalBuilder.class);
        // The listeners between the nodes get no relay, so the nodes are anonymous.
        settings.merge("super.users", "User:ANONYMOUS", (users, nodes) -> users + ";" + nodes);
        if (!node.hasRole("broker")) {
            return relays;
        }
        settings.put("advertised.listeners", settings.get("listeners"));
        for (String name : node.ports.keySet()) {
            if (name.equals(node.config().interBrokerListenerName().value())) {
                continue;
            }
            String user = builder.build(new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), name)).getName();
            int clientPort = node.ports.get(name);
            int nodePort = Node.reservedPort();
            replaceIn(settings, "listeners", ":" + clientPort, ":" + nodePort);
            replaceIn(settings, "listener.security.protocol.map", name + ":PLAINTEXT", name + ":SASL_PLAINTEXT");
            String prefix = "listener.name." + name.toLowerCase(Locale.ROOT);
            settings.put(prefix + ".sasl.enabled.mechanisms", "PLAIN");
            settings.put(prefix + ".plain.sasl.jaas.config",
                "org.apache.kafka.common.security.plain.PlainLoginModule required user_%s=\"%s\";".formatted(user, PASSWORD));
            relays.add(new LoginRelay(clientPort, nodePort, user));
        }
        return relays;
    }

    private static void replaceIn(Properties settings, String name, String old, String replacement) {
        settings.put(name, settings.getProperty(name).replace(old, replacement));
    }

    private LoginRelay(int clientPort, int nodePort, String user) throws IOException {
        this.nodePort = nodePort;
        this.user = user;
        listener = new ServerSocket(clientPort, 50, InetAddress.getLoopbackAddress());
        untilClosed(() -> {
            while (true) {
                Socket client = listener.accept();
                untilClosed(() -> relay(client));
            }
        });
    }

    void close() {
        Utils.closeQuietly(listener, "relay");
    }

    private void relay(Socket client) throws IOException {
        try (client; Socket node = new Socket(InetAddress.getLoopbackAddress(), nodePort)) {
            client.setTcpNoDelay(true);
            node.setTcpNoDelay(true);
            byte[] credentials = ("\0" + user + "\0" + PASSWORD).getBytes(StandardCharsets.UTF_8);
            exchange(node, new SaslHandshakeRequest(new SaslHandshakeRequestData().setMechanism("PLAIN"), (short) 1));
            exchange(node, new SaslAuthenticateRequest(new SaslAuthenticateRequestData().setAuthBytes(credentials), (short) 1));
            untilClosed(() -> {
                try (node) {
                    client.getInputStream().transferTo(node.getOutputStream());
                }
            });
            node.getInputStream().transferTo(client.getOutputStream());
        }
    }

    private static void exchange(Socket node, AbstractRequest request) throws IOException {
        byte[] bytes = Utils.toArray(request.serializeWithHeader(new RequestHeader(request.apiKey(), request.version(), "relay", 0)));
        var out = new DataOutputStream(node.getOutputStream());
        out.writeInt(bytes.length);
        out.write(bytes);
        var in = new DataInputStream(node.getInputStream());
        in.skipNBytes(in.readInt());
    }

    private interface SocketWork {
        void run() throws IOException;
    }

    /** Runs work on a thread that ends when its socket is closed. */
    private static void untilClosed(SocketWork work) {
        new Thread(() -> {
            try {
                work.run();
            } catch (IOException closed) {
                // The other side of the relay sees a closed connection too.
            }
        }).start();
    }
}
