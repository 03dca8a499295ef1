import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.KafkaConsumer;

/** Runs groups of two members, by the commands that pairs.go describes. */
final class Pairs {
    static void run() {
        var leaves = new HashMap<String, AtomicBoolean>();
        var input = new Scanner(System.in);
        while (input.hasNextLine()) {
            String[] words = input.nextLine().split(" ");
            String group = words[1];
            if (words[0].equals("leave")) {
                leaves.get(group).set(true);
                continue;
            }
            String[] settings = Arrays.copyOfRange(words, 2, words.length);
            var leave = new AtomicBoolean();
            leaves.put(group, leave);
            new Thread(() -> member(group, "stays", settings, new AtomicBoolean())).start();
            new Thread(() -> member(group, "leaves", settings, leave)).start();
        }
    }

    private static void member(String group, String role, String[] settings, AtomicBoolean leave) {
        var properties = Application.consumerSettings(settings);
        properties.put("group.id", group);
        try (var consumer = new KafkaConsumer<String, String>(properties)) {
            consumer.subscribe(List.of("readings"));
            int reported = 0;
            while (!leave.get()) {
                consumer.poll(Duration.ofMillis(100));
                int assigned = consumer.assignment().size();
                if (assigned != reported) {
                    Application.done(group + "/" + role, assigned);
                    reported = assigned;
                }
            }
        }
        Application.done(group + "/closed", 0);
    }
}
