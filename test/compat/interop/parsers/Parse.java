import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintWriter;
import java.io.StringReader;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.storage.internals.log.LogConfig;

/**
 * Kafka's configuration parsers. Fields are separated by tabs.
 *
 * <p>"Parse table" prints the resource, name, type, default and valid values of every setting.
 *
 * <p>"Parse values BASE" reads lines with a resource and one line of a properties file. For each it prints "ok" or the
 * error. BASE is the text of the server.properties to which a broker setting is added.
 */
public class Parse {
    public static void main(String[] args) throws Exception {
        var out = new PrintWriter(System.out, false, StandardCharsets.UTF_8);
        if (args[0].equals("table")) {
            print(out, "broker", KafkaConfig.configDef());
            print(out, "topic", LogConfig.configDefCopy());
            print(out, "group", GroupConfig.CONFIG_DEF);
        } else {
            var broker = KafkaConfig.fromProps(load(args[1]), false);
            var in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = in.readLine(); line != null; line = in.readLine()) {
                String[] fields = line.split("\t", 2);
                try {
                    parse(args[1], broker, fields[0], fields[1]);
                    out.println("ok");
                } catch (Exception | LinkageError e) {
                    out.println(e.toString().replaceAll("\\s+", " "));
                }
            }
        }
        out.flush();
    }

    static void print(PrintWriter out, String resource, ConfigDef table) {
        for (var key : table.configKeys().values()) {
            String standard = key.hasDefault() ? ConfigDef.convertToString(key.defaultValue, key.type) : null;
            out.println(String.join("\t", resource, key.name, key.type.name(), standard == null ? "" : standard,
                    key.validator == null ? "" : key.validator.toString()));
        }
    }

    static void parse(String base, KafkaConfig broker, String resource, String line) throws Exception {
        if (resource.equals("broker")) {
            KafkaConfig.fromProps(load(base + "\n" + line), false);
            return;
        }
        Map<String, String> values = new HashMap<>();
        load(line).forEach((name, value) -> values.put((String) name, (String) value));
        if (resource.equals("topic")) {
            LogConfig.validate(Map.of(), values, broker.extractLogConfigMap(), true);
        } else {
            GroupConfig.validate(values, broker.groupCoordinatorConfig(), broker.shareGroupConfig());
        }
    }

    static Properties load(String text) throws Exception {
        var properties = new Properties();
        properties.load(new StringReader(text));
        return properties;
    }
}
