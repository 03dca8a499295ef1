package adapter;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Runs the test classes that are named on standard input, one per line. For each run of a test it prints
 * "METHOD tab FAILURE", where FAILURE is empty if the run has passed, and an empty line after each class. All else goes to
 * standard error. The argument is a regular expression that selects methods.
 */
public final class Runner implements TestExecutionListener {
    /** This test of the admin client connects to an address in a private network. */
    private static final String LEAVES_THE_MACHINE = "testAdminClientHandlingBadIPWithoutTimeout";

    private final PrintStream results = System.out;
    private final PrintStream details = System.err;
    private long startedAt;

    public static void main(String[] args) throws Exception {
        Runner runner = new Runner();
        System.setOut(System.err);
        Runtime.getRuntime().addShutdownHook(new Thread(Node::endTest));
        PostDiscoveryFilter selected = test -> FilterResult.includedIf(
            test.getSource().orElse(null) instanceof MethodSource method && method.getMethodName().matches(args[0])
                && !method.getMethodName().equals(LEAVES_THE_MACHINE));
        var classes = new BufferedReader(new InputStreamReader(System.in));
        for (String name = classes.readLine(); name != null; name = classes.readLine()) {
            LauncherFactory.create().execute(LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectClass(name))
                .filters(selected)
                .configurationParameter("junit.jupiter.execution.timeout.default", "2 m")
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .build(), runner);
            runner.results.println();
        }
        System.exit(0); // a failed test can leave the threads of its clients running
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        startedAt = System.currentTimeMillis();
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        String logs = Node.endTest();
        boolean hasFailed = result.getStatus() == TestExecutionResult.Status.FAILED;
        boolean hasPassed = test.isTest() && result.getStatus() == TestExecutionResult.Status.SUCCESSFUL;
        if (!hasFailed && !hasPassed) {
            return;
        }
        String name = test.getSource().orElse(null) instanceof MethodSource method ? method.getMethodName() : "(class)";
        details.printf("=== %s after %d ms: %s %s%n", result.getStatus(), System.currentTimeMillis() - startedAt,
            test.getUniqueId(), test.getDisplayName());
        String failure = "";
        if (hasFailed) {
            result.getThrowable().orElseThrow().printStackTrace(details);
            details.print(logs);
            failure = describe(result.getThrowable().orElseThrow());
        }
        results.println(name + "\t" + failure);
    }

    /** Returns a failure and its causes as one line. */
    private static String describe(Throwable failure) {
        String text = "%s: %.400s".formatted(failure.getClass().getSimpleName(), failure.getMessage()).replaceAll("\\s+", " ");
        return failure.getCause() == null ? text : text + "; caused by " + describe(failure.getCause());
    }
}
