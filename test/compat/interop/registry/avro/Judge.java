import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Reads lines with a reader's and a writer's schema, separated by a tab, and prints Apache Avro's verdict on each. */
public class Judge {
    public static void main(String[] args) throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            String[] texts = line.split("\t");
            System.out.println(verdict(texts[0], texts[1]));
        }
    }

    static String verdict(String readerText, String writerText) {
        Schema reader, writer;
        try {
            reader = new Schema.Parser().parse(readerText);
            writer = new Schema.Parser().parse(writerText);
        } catch (RuntimeException e) {
            return "INVALID";
        }
        try {
            return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name();
        } catch (RuntimeException e) {
            return "NONE"; // a field's aliases match several fields of the writer, even if only in a branch that is not needed
        }
    }
}
