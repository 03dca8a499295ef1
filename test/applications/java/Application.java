import java.io.FileInputStream;
import java.util.Properties;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** What the Java applications share. The Go package beside them describes the lines that they print. */
final class Application {
    /** Usage: Application NAME BOOTSTRAP [CLIENT_FILE]. An exception on any thread ends the process. */
    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, e) -> exit(e));
        connection.put("bootstrap.servers", args[1]);
        if (args.length > 2) {
            try (var clientFile = new FileInputStream(args[2])) {
                connection.load(clientFile);
            }
        }
        switch (args[0]) {
            case "shop" -> Shop.run();
            case "bank" -> Bank.run();
            case "totals" -> Totals.run();
            case "worker" -> Worker.run();
            case "deployment" -> Deployment.run();
            case "pairs" -> Pairs.run();
            default -> throw new IllegalArgumentException("there is no application " + args[0]);
        }
    }

    private static final Properties connection = new Properties();

    /** Returns the settings of the connection and the given settings, each of the form name=value. */
    static Properties settings(String... more) {
        Properties settings = new Properties();
        settings.putAll(connection);
        for (String setting : more) {
            String[] nameAndValue = setting.split("=", 2);
            settings.put(nameAndValue[0], nameAndValue[1]);
        }
        return settings;
    }

    static Properties producerSettings(String... more) {
        Properties settings = settings(more);
        settings.put("key.serializer", StringSerializer.class);
        settings.put("value.serializer", StringSerializer.class);
        return settings;
    }

    static Properties consumerSettings(String... more) {
        Properties settings = settings(more);
        settings.put("key.deserializer", StringDeserializer.class);
        settings.put("value.deserializer", StringDeserializer.class);
        return settings;
    }

    /** Returns the first number of this process's items. It is above those of earlier processes. */
    static long firstNumber() {
        return System.currentTimeMillis();
    }

    static void begin(String kind, Object number) {
        report("begin " + kind + " " + number);
    }

    /** Reports that this process has replaced any earlier process of the application. */
    static void started() {
        report("started process 0");
    }

    /** Reports that the next step commits an item, which is then never delivered again. */
    static void committing(String kind, Object number) {
        report("committing " + kind + " " + number);
    }

    static void done(String kind, Object number) {
        report("done " + kind + " " + number);
    }

    /** Reports an error from which the client's documentation tells an application to recover. */
    static void recovered(Throwable e) {
        recovered(e.getClass().getSimpleName(), 0);
    }

    static void recovered(String error, long number) {
        report("recovered " + error + " " + number);
    }

    static void exit(Throwable e) {
        e.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private static void report(String line) {
        // One write, so that a log line of another thread cannot end up inside this line.
        System.out.print("@ " + System.currentTimeMillis() + " " + line + "\n");
    }
}
