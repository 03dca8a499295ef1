import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;

/** Books each transfer as a debit and a credit, in one transaction with the transfer's offset. */
final class Bank {
    static void run() {
        var producer = new KafkaProducer<String, String>(Application.producerSettings("transactional.id=bank"));
        var consumer = new KafkaConsumer<String, String>(Application.consumerSettings(
            "group.id=bank", "group.protocol=consumer", "auto.offset.reset=earliest", "enable.auto.commit=false",
            "isolation.level=read_committed"));
        Application.started();
        producer.initTransactions();
        consumer.subscribe(List.of("transfers"));
        while (true) {
            var transfers = consumer.poll(Duration.ofSeconds(1));
            if (transfers.isEmpty()) {
                continue;
            }
            try {
                producer.beginTransaction();
                for (var transfer : transfers) {
                    producer.send(new ProducerRecord<>("ledger", transfer.key(), "debit " + transfer.value()));
                    producer.send(new ProducerRecord<>("ledger", "shop", "credit " + transfer.value()));
                }
                producer.sendOffsetsToTransaction(transfers.nextOffsets(), consumer.groupMetadata());
                transfers.forEach(transfer -> Application.committing("transfers", transfer.value()));
                producer.commitTransaction();
                transfers.forEach(transfer -> Application.done("transfers", transfer.value()));
            } catch (KafkaException e) {
                // If the error is fatal, the abort throws it again, and the process ends.
                producer.abortTransaction();
                Application.recovered(e);
                for (var partition : transfers.partitions()) {
                    try {
                        consumer.seek(partition, transfers.records(partition).get(0).offset());
                    } catch (IllegalStateException lost) {
                        // The member has lost the partition, whose next owner starts at the committed offset.
                    }
                }
            }
        }
    }
}
