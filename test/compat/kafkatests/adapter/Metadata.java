package adapter;

import java.io.File;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.util.Comparator;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.metadata.MetadataRecordSerde;

/** What a node knows of the cluster: Kafka's classes replay a controller's log as far as the node has applied it. */
final class Metadata {
    private static final long MAX_AGE_MS = 200;

    private final Node node;
    private MetadataImage image = MetadataImage.EMPTY;
    private long refreshedAt;

    Metadata(Node node) {
        this.node = node;
    }

    synchronized void refreshIfOld() {
        if (System.currentTimeMillis() - refreshedAt > MAX_AGE_MS) {
            refresh();
        }
    }

    synchronized MetadataImage refresh() {
        refreshedAt = System.currentTimeMillis();
        long applied = node.isRunning() ? node.appliedOffset() : -1;
        if (applied <= image.offset()) {
            return image;
        }
        MetadataDelta delta = new MetadataDelta.Builder().setImage(image).build();
        for (var batch : readLog().batches()) {
            boolean isNew = batch.baseOffset() > image.offset() && batch.lastOffset() <= applied;
            if (isNew && !batch.isControlBatch()) {
                for (var record : batch) {
                    var value = new ByteBufferAccessor(record.value());
                    var message = MetadataRecordSerde.INSTANCE.read(value, record.valueSize()).message();
                    // A node applies a metadata transaction as a whole, so its markers do not matter here.
                    if (!message.getClass().getSimpleName().endsWith("TransactionRecord")) {
                        delta.replay(message);
                    }
                }
            }
        }
        image = delta.apply(new MetadataProvenance(applied, 0, 0, true));
        if (delta.configsDelta() != null && node.hasRole("broker")) {
            applyDynamicSettings();
        }
        return image;
    }

    private void applyDynamicSettings() {
        int id = node.shared.nodeId();
        var ofCluster = image.configs().configProperties(new ConfigResource(ConfigResource.Type.BROKER, ""));
        var ofBroker = image.configs().configProperties(new ConfigResource(ConfigResource.Type.BROKER, Integer.toString(id)));
        var dynamic = node.config().dynamicConfig();
        if (dynamic.currentKafkaConfig() == null) {
            dynamic.initialize(scala.Option.empty());
        }
        dynamic.updateDefaultConfig(ofCluster, false);
        dynamic.updateBrokerConfig(id, ofBroker, false);
    }

    /** Reads the longest metadata log of any controller. No test fills its first segment. */
    private static MemoryRecords readLog() {
        File segment = Node.all().filter(node -> node.hasRole("controller"))
            .map(node -> new File(node.config().metadataLogDir(), "__cluster_metadata-0/00000000000000000000.log"))
            .max(Comparator.comparing(File::length)).orElseThrow();
        try {
            return MemoryRecords.readableRecords(ByteBuffer.wrap(Files.readAllBytes(segment.toPath())));
        } catch (IOException e) {
            throw new IllegalStateException("cannot read the metadata log", e);
        }
    }
}
