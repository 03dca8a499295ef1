import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;

/** Gives each test a new, empty Stele node. It also stops if the JVM is killed. */
public class Stele implements BeforeEachCallback, AfterEachCallback {
    private static final Pattern ADDRESS = Pattern.compile("\"bootstrapServers\":\"([^\"]+)\"");

    private final List<String> command = new ArrayList<>(List.of("stele", "temp"));
    private Process node;
    private String bootstrapServers;

    /** The arguments are flags of {@code stele temp}. */
    public Stele(String... flags) {
        command.addAll(List.of(flags));
    }

    public String bootstrapServers() {
        return bootstrapServers;
    }

    @Override
    public void beforeEach(ExtensionContext context) throws Exception {
        node = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        var address = ADDRESS.matcher(String.valueOf(node.inputReader().readLine()));
        if (!address.find()) {
            throw new IllegalStateException("stele temp did not start; see its standard error");
        }
        bootstrapServers = address.group(1);
    }

    @Override
    public void afterEach(ExtensionContext context) throws Exception {
        if (node != null) {
            node.destroy();
            node.waitFor();
        }
    }
}
