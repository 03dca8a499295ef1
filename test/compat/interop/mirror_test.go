//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// startKafka starts a node of Apache Kafka, whatever the target is.
func startKafka(t *testing.T, settings ...string) target {
	t.Helper()
	node, err := reference.NewNode(t.Context(), filepath.Join(t.TempDir(), "kafka"), "", settings...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(node.Kill)
	if err := node.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	return node
}

// TestMirrorMakerAsDocumented runs MirrorMaker 2 with the file in the migration guide, in which only the addresses are
// replaced. The copy must have the topic's name, partitions and settings, no aborted records, and the group's offset.
func TestMirrorMakerAsDocumented(t *testing.T) {
	t.Parallel()
	cp, err := appClasses("mirror")
	if err != nil {
		t.Fatal(err)
	}
	source := newStage(t, startKafka(t, "offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1"))
	copied := newStage(t, newTarget(t))
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	source.must(createTopic(ctx, source.bootstrap, "orders", 2, map[string]string{"retention.ms": "123456789"}))
	for _, value := range []string{"first", "aborted", "second"} {
		source.must(franz{source.bootstrap}.produce(ctx, batch{
			topic: "orders", codec: "none", transactionalID: "shop", abort: value == "aborted",
			records: []record{{Partition: 0, Value: []byte(value)}, {Partition: 1, Value: []byte(value)}},
		}))
	}
	source.commit("billing", "orders", 6, -1) // the end of partition 0, after three records and three markers

	file := filepath.Join(t.TempDir(), "mm2.properties")
	text := harness.CodeBlocks(t, "../../../docs/how-to/migrate.md", "Mirror")[0].Text
	text = strings.NewReplacer("kafka-1:9092", source.bootstrap, "stele-1:9092", copied.bootstrap).Replace(text)
	source.must(os.WriteFile(file, []byte(text), 0o644))
	startApp(t, "mirror-maker", "mirror", cp, "org.apache.kafka.connect.mirror.MirrorMaker", file)

	err = eventually(ctx, func() error {
		offsets, err := copied.admin.FetchOffsets(ctx, "billing")
		return errors.Join(err, unless(offsets["orders"][0].At == 2, offsets))
	})
	if err != nil {
		t.Fatalf("waiting for the group's offset to be translated to 2: %v", err)
	}
	copied.until("the committed records under the same topic name", func(ctx context.Context) error {
		records, err := franz{copied.bootstrap}.consume(ctx, query{topic: "orders"})
		var got []string
		for _, r := range records {
			got = append(got, fmt.Sprintf("%d:%d=%s", r.Partition, r.Offset, r.Value))
		}
		slices.Sort(got)
		return errors.Join(err, unless(strings.Join(got, " ") == "0:0=first 0:1=second 1:0=first 1:1=second", got))
	})
	described, err := copied.admin.DescribeTopicConfigs(ctx, "orders")
	copied.must(err)
	if !slices.ContainsFunc(described[0].Configs, func(c kadm.Config) bool {
		return c.Key == "retention.ms" && c.MaybeValue() == "123456789"
	}) {
		t.Error("the copy lacks the topic's retention.ms")
	}
	results.add("mirror-maker", "as-documented", !t.Failed())
}
