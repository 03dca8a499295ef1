package topics

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	cases := func() []transcript.Case {
		return slices.Concat(topicCases(), discardedCases())
	}
	transcript.Check(t, cases, NewCommand, NewDiscardedCommand)
}

// sampleTopic has three replicas on the brokers 1 to 3. fault, unless nil, changes each partition.
func sampleTopic(name string, partitions int32, fault func(*topics.Partition)) topics.Topic {
	return topics.Topic{
		Topic: name, TopicID: "D5C6Y4AvTNmjEPSaBepjYg", MinISR: 2,
		InWords: topics.InWords(map[string]string{"cleanup.policy": "delete", "retention.ms": "604800000", "min.insync.replicas": "2"}, 3),
		Partitions: transcript.Each(partitions, func(i int32) topics.Partition {
			replicas := []int32{1 + i%3, 1 + (i+1)%3, 1 + (i+2)%3}
			p := topics.Partition{
				Partition: i, Leader: replicas[0], Replicas: replicas, ISR: slices.Clone(replicas), HighWatermark: 1500,
			}
			if fault != nil {
				fault(&p)
			}
			return p
		}),
	}
}

func stopBroker3(p *topics.Partition) {
	p.ISR = slices.DeleteFunc(p.ISR, func(id int32) bool { return id == 3 })
	p.Leader, p.Offline = p.ISR[0], []int32{3}
}

// loseLeaders leaves every nth partition without a leader.
func loseLeaders(n int32) func(*topics.Partition) {
	return func(p *topics.Partition) {
		if p.Partition%n != 0 {
			return
		}
		*p = topics.Partition{
			Partition: p.Partition, Leader: -1, LeaderEpoch: 1, Replicas: p.Replicas, ELR: []int32{3}, Offline: []int32{3},
			LogStartOffset: -1, HighWatermark: -1, Error: "LEADER_NOT_AVAILABLE",
			Recovery: &election.Status{
				WaitingFor: []int32{3}, Replicas: []election.Replica{{Broker: 3, Summary: "has not reported"}},
				Advice: "Start broker 3 with the original log directories.",
			},
		}
	}
}

func topicCases() []transcript.Case {
	show := func(filtered bool, views ...topics.Topic) func(*command.Env) error {
		return func(e *command.Env) error { return showTopics(e, views, filtered) }
	}
	many := transcript.Each(30, func(i int32) topics.Topic {
		return sampleTopic(fmt.Sprintf("topic%02d", i), 2, stopBroker3)
	})
	many = append([]topics.Topic{sampleTopic("big", 200, stopBroker3), sampleTopic("solo", 30, loseLeaders(10))}, many...)
	producers := transcript.Each(400, func(i int32) transactions.Producer {
		p := transactions.Producer{
			Partition: i / 2, ProducerID: int64(4000 + i%2), LastTimestamp: transcript.Ago(time.Minute),
			CoordinatorEpoch: -1,
			TxnStartOffset:   -1,
		}
		if i == 7 {
			p.TxnStartOffset = 81244
		}
		return p
	})
	showProducers := func(producers []transactions.Producer) func(*command.Env) error {
		return func(e *command.Env) error {
			return showProducers(e, transactions.TopicProducers{Topic: "big", Producers: producers})
		}
	}
	return []transcript.Case{
		transcript.Of("topic describe big", "200 healthy partitions", show(false, sampleTopic("big", 200, nil))),
		transcript.Of("topic describe big", "broker 3 is stopped", show(false, sampleTopic("big", 200, stopBroker3))),
		transcript.Of("topic describe big", "a few partitions have no leader",
			show(false, sampleTopic("big", 200, loseLeaders(70)))),
		transcript.Of("topic describe big", "many partitions have no leader",
			show(false, sampleTopic("big", 200, loseLeaders(2)))),
		transcript.Of("topic describe", "32 topics; broker 3 is stopped", show(false, many...)),
		transcript.Of("topic describe --at-min-isr-partitions", "healthy partitions match",
			show(true, sampleTopic("big", 200, nil))),
		transcript.Of("topic describe --unavailable-partitions", "nothing matches", show(true)),
		transcript.Of("topic describe big --verbose", "more than a screenful",
			show(false, sampleTopic("big", command.Screenful+1, nil))),
		transcript.Of("topic producers big", "two producers write to 200 partitions", showProducers(producers)),
		transcript.Of("topic producers big --partition 3", "one partition", showProducers(producers[6:8])),
	}
}

func discardedCases() []transcript.Case {
	discarded := topics.DiscardedRecords{Items: transcript.Each(200, func(i int32) topics.DiscardedItem {
		return topics.DiscardedItem{Broker: 1, Discarded: extension.Discarded{
			Topic: "big", Partition: i, To: 1500, Bytes: 24_100_000, Time: transcript.Ago(time.Hour),
			Until: transcript.Ago(-23 * time.Hour),
			Cause: "the topic was deleted", Location: fmt.Sprint("/var/lib/stele/discarded/big-", i),
		}}
	})}
	showDiscarded := func(state string, t command.Table) func(*command.Env) error {
		return func(e *command.Env) error { return showDiscarded(e, discarded, state, t) }
	}
	const deleted = "a topic with 200 partitions was deleted"
	return []transcript.Case{
		transcript.Of("discarded list", deleted, showDiscarded("kept", discardedByTopic(discarded.Items))),
		transcript.Of("discarded list big", "two partitions",
			showDiscarded("kept", discardedInDetail(discarded.Items[:2]))),
		transcript.Of("discarded purge --execute", deleted,
			showDiscarded("being deleted", discardedByTopic(discarded.Items))),
	}
}
