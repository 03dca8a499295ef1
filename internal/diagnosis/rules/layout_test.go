package rules

import (
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
)

// addTopic adds a topic that is in sync, and whose partitions all have the given replicas.
func (s *Snapshot) addTopic(name string, partitions int32, minISR int, replicas ...int32) {
	s.Configs[name] = map[string]string{"min.insync.replicas": fmt.Sprint(minISR)}
	for p := range partitions {
		s.Partitions = append(s.Partitions, PartitionState{partitionID(name, p), replicas[0], replicas, replicas, nil})
	}
}

func (s *Snapshot) setRacks(racks ...string) {
	for i, rack := range racks {
		s.Brokers[i].Rack = rack
	}
}

func TestLayoutRules(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*Snapshot)
		checks string
		words  []string
	}{
		"Kafka's defaults": {change: func(s *Snapshot) {
			s.addTopic("u", 1, 1, 1)
			s.addTopic("v", 1, 1, 1, 2, 3)
		}},
		"no replica to spare in many topics": {func(s *Snapshot) {
			for i := range 50 {
				s.addTopic(fmt.Sprint("u", i), 1, 3, 1, 2, 3)
			}
		}, MinISRTooHigh, []string{
			"50 topics have min.insync.replicas=3 and only 3 replicas", "first 3 topics",
			"stele config set --topic=u0 min.insync.replicas=2 && ",
		}},
		"two replicas of two": {
			func(s *Snapshot) { s.addTopic("u", 1, 2, 1, 2) }, MinISRTooHigh,
			[]string{"fail whenever", "plan --replication-factor 3 --save plan-u.json u && "},
		},
		"a minimum above the only replica": {
			func(s *Snapshot) { s.addTopic("-u", 1, 2, 1) }, MinISRTooHigh, []string{"with one copy", " -- -u && "},
		},
		"unknown settings": {change: func(s *Snapshot) { s.Configs = nil }},
		"an internal topic of a single node": {change: func(s *Snapshot) {
			s.Brokers, s.Partitions = s.Brokers[:1], nil
			s.addTopic(kafka.TransactionTopic, 50, 2, 1)
		}},
		"an internal topic with no replica to spare": {
			func(s *Snapshot) { s.addTopic(kafka.GroupTopic, 1, 3, 1, 2, 3) }, MinISRTooHigh, nil,
		},
		"replicas in one rack": {func(s *Snapshot) {
			s.setRacks("a", "a", "b")
			s.addTopic("u", 2, 1, 1, 2)
			s.addTopic("v", 1, 1, 1, 3)
			s.addTopic("w", 1, 1, 1)
		}, SingleRack, []string{"2 partitions have all replicas in one rack", "[u: partition 0,1]"}},
		"only one rack is known": {change: func(s *Snapshot) {
			s.setRacks("a", "a", "")
			s.addTopic("u", 2, 1, 1, 2)
		}},
		"one broker leads a topic": {
			func(s *Snapshot) { s.addTopic("u", minLeaders, 1, 2, 1, 3) }, TopicLeaderSkew,
			[]string{"u: broker 2 leads 6 of 6 partitions", "plan --balance"},
		},
		"one broker leads a small topic": {change: func(s *Snapshot) { s.addTopic("u", minLeaders-1, 1, 2, 1, 3) }},
		"leaders after a rolling restart": {change: func(s *Snapshot) {
			s.Partitions = s.Partitions[:12]
			for i := range s.Partitions {
				s.Partitions[i].Leader = 1
			}
		}},
		"a reassignment is running": {change: func(s *Snapshot) {
			s.addTopic("u", minLeaders, 2, 1, 2)
			s.Adding = map[kafka.TopicPartition][]int32{{Topic: "u"}: {3}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := healthySnapshot()
			c.change(s)
			wantFindings(t, s, c.checks, c.words...)
		})
	}
}
