package rules

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
)

// checkStateMinISR reports the topics of the transaction and share coordinators if they have three replicas, and still the
// min.insync.replicas=1 of a cluster with one broker.
//
// The balancer raises that minimum after it has added the replicas, but not if the active controller changes in between.
// Its successor cannot tell the low value from one that an operator has chosen.
func (s *Snapshot) checkStateMinISR() (found []Finding) {
	settings := map[string]config.BrokerNumber{
		kafka.TransactionTopic: config.TransactionStateLogMinISR, kafka.ShareTopic: config.ShareCoordinatorStateTopicMinISR,
	}
	for _, t := range s.topics() {
		setting, isStateTopic := settings[t.name]
		if !isStateTopic || t.factor() < 3 || s.setting(t.name, "min.insync.replicas") != 1 {
			continue
		}
		askForOne := s.brokersWhere(setting.Name(), func(value string) bool { return value == "1" })
		if len(askForOne) > 0 || len(s.BrokerSettings) == 0 {
			continue // the operator wants it so, or the brokers do not reveal whether that is the case
		}
		found = append(found, Finding{
			Check: WeakInternalTopic, Severity: Warning,
			Summary:  fmt.Sprintf("one failure can lose the latest changes in %s: it has %d replicas, but min.insync.replicas=1", t.name, t.factor()),
			Evidence: []string{"its coordinator can acknowledge a change that only one broker has"},
			Advice:   fmt.Sprintf("raise the minimum with this command, or set %s=1 on the brokers if it is meant", setting.Name()),
			Fix:      fmt.Sprintf("stele config set --topic %s min.insync.replicas=2", t.name),
		})
	}
	return found
}
