//go:build interop

package interop

import (
	"context"
	"regexp"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
)

func TestUndeleteWhileAJavaConsumerKeepsCreatingTheTopic(t *testing.T) {
	t.Parallel()
	node := newTarget(t, slices.Concat(quickGroups, []string{"auto.create.topics.enable=true", "num.partitions=1"})...)
	for _, protocol := range []string{"classic", "consumer"} {
		t.Run(protocol, func(t *testing.T) {
			s, topic := newStage(t, node), "orders-"+protocol
			s.expectCommand("topic create " + topic)
			s.writeValues(topic, "a", "b", "c")
			consumer := supervise(t, "undelete-"+protocol, append(crashingJava(t), topic, "bootstrap.servers="+node.Addr(),
				"group.id="+protocol, "group.protocol="+protocol, "auto.offset.reset=earliest"))
			s.awaitOutput("group describe --output json "+protocol, `"committedOffset": 3`)

			s.expectCommand("topic delete --yes " + topic)
			s.until("the consumer to create the topic again", func(ctx context.Context) error {
				topics, err := kadm.NewClient(newStage(t, node).client).ListTopics(ctx)
				return unless(err == nil && topics.Has(topic), "the topic is missing")
			})
			// Until the consumer has found that its old position is out of range, it would skip new records.
			s.awaitOutput("group describe --output json "+protocol, `"committedOffset": 0`)
			// A client of ours that knows the earlier topic ID would refuse to write.
			newStage(t, node).writeValues(topic, "meanwhile")
			s.awaitLine(consumer, "meanwhile", 1)

			out := s.expectCommand("topic undelete "+topic, "is back")
			newStage(t, node).writeValues(topic, "after")
			s.awaitLine(consumer, "after", 1)
			if got, want := consumer.output.String(), "a\nb\nc\nmeanwhile\nafter\n"; got != want {
				t.Errorf("the consumer has processed %q, want each record once: %q", got, want)
			}
			interim := regexp.MustCompile(topic + `-interim-\w+`).FindString(out)
			s.expectCommand("consume --from earliest --stop-at-end "+interim, "meanwhile")
		})
	}
}
