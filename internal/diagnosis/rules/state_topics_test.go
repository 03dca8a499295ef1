package rules

import (
	"testing"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/kafka"
)

func TestAStateTopicThatHasGrownWithoutAHigherMinimumIsReported(t *testing.T) {
	t.Parallel()
	for situation, c := range map[string]struct {
		minISR   string
		settings []brokers.Setting
		fix      string
	}{
		"the raise was missed":  {"1", nil, "stele config set --topic __transaction_state min.insync.replicas=2"},
		"it was raised":         {"2", nil, ""},
		"the brokers ask for 1": {"1", []brokers.Setting{{Name: "transaction.state.log.min.isr", Value: new("1")}}, ""},
	} {
		s := healthySnapshot()
		for i := range s.Partitions {
			s.Partitions[i].ID.Topic = kafka.TransactionTopic
		}
		s.Configs[kafka.TransactionTopic] = map[string]string{"min.insync.replicas": c.minISR, "cleanup.policy": "compact"}
		s.BrokerSettings = map[int32][]brokers.Setting{1: c.settings}
		var fixes string
		for _, f := range s.Diagnose().Findings {
			fixes += f.Fix
		}
		if fixes != c.fix {
			t.Errorf("%s: the fix is %q, want %q", situation, fixes, c.fix)
		}
	}
}
