import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;

/**
 * Counts the orders of each account with Kafka Streams, through a repartition topic and a store with a changelog. Each
 * result is "COUNT NUMBER", where NUMBER is the last order that was counted.
 */
final class Totals {
    static void run() {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("orders")
            .repartition()
            .peek((account, number) -> Application.done("orders", number))
            .groupByKey()
            .aggregate(() -> "0 0", (account, number, total) -> (countOf(total) + 1) + " " + number)
            .toStream()
            .to("totals");

        String serde = Serdes.StringSerde.class.getName();
        var streams = new KafkaStreams(builder.build(), Application.settings(
            "application.id=totals", "processing.guarantee=exactly_once_v2", "state.dir=totals-state",
            "default.key.serde=" + serde, "default.value.serde=" + serde));
        streams.setUncaughtExceptionHandler(e -> {
            Application.exit(e);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.start();
    }

    private static long countOf(String total) {
        return Long.parseLong(total.split(" ")[0]);
    }
}
