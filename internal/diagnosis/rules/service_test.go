package rules

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestBrokersOutOfServiceAreNotesUntilTheyNeedAnOperator(t *testing.T) {
	t.Parallel()
	setMode := func(s *Snapshot, id int32, mode extension.BrokerMode, lasted time.Duration) {
		s.broker(id).Mode, s.broker(id).ModeSince = mode, s.Now.Add(-lasted)
	}
	stop := func(s *Snapshot, id int32) {
		b := s.broker(id)
		b.Fenced, b.Failure, b.Status = true, admin.NewContactFailure(syscall.ECONNREFUSED), nil
		delete(s.Dirs, id)
		for i := range s.Partitions {
			p := &s.Partitions[i]
			p.ISR = slices.DeleteFunc(slices.Clone(p.ISR), func(member int32) bool { return member == id })
			p.Leader = p.ISR[0]
		}
	}
	addEmptyBroker := func(s *Snapshot) {
		s.Brokers = append(s.Brokers, admin.Probe{Broker: admin.Broker{Broker: 4}, Status: &extension.NodeStatus{Node: 4}})
		s.Dirs[4] = s.Dirs[1]
	}
	balancer := func(status extension.BalancerStatus) *brokers.Balancer {
		return &brokers.Balancer{BalancerStatus: status}
	}
	for situation, c := range map[string]struct {
		change        func(*Snapshot)
		checks, words string
	}{
		"stopped in maintenance": {func(s *Snapshot) {
			setMode(s, 3, extension.Maintenance, time.Minute)
			stop(s, 3)
		}, "", "broker 3 has been in maintenance for 1m"},
		"stopped in maintenance, before the next stop": {func(s *Snapshot) {
			setMode(s, 3, extension.Maintenance, time.Minute)
			stop(s, 3)
			s.Options.InSync = true
		}, "broker-down under-replicated", ""},
		"stopped in maintenance, and another fails": {func(s *Snapshot) {
			setMode(s, 3, extension.Maintenance, time.Minute)
			stop(s, 3)
			stop(s, 2)
		}, "broker-down broker-down under-min-isr", "replace it with a new node that has node.id=2"},
		"in maintenance for a day, and enough brokers would remain": {func(s *Snapshot) {
			addEmptyBroker(s)
			s.Balancer = balancer(extension.BalancerStatus{Mode: extension.BalancerOn, Running: 1})
			setMode(s, 3, extension.Maintenance, 24*time.Hour)
		}, MaintenanceForgotten, "stele broker remove 3"},
		"in maintenance for a day": {
			func(s *Snapshot) { setMode(s, 3, extension.Maintenance, 24*time.Hour) }, MaintenanceForgotten, "stele broker resume 3",
		},
		"draining": {func(s *Snapshot) { setMode(s, 3, extension.Draining, time.Hour) }, "", "has 60 replicas left"},
		"draining while the balancer is paused": {func(s *Snapshot) {
			setMode(s, 3, extension.Draining, time.Hour)
			s.Balancer = balancer(extension.BalancerStatus{Paused: true})
		}, RemovalUnfinished, "stele balancer resume"},
		"drained and forgotten": {func(s *Snapshot) {
			addEmptyBroker(s)
			setMode(s, 4, extension.Draining, time.Hour)
		}, RemovalUnfinished, "stele broker remove 4"},
		"a drain is blocked": {func(s *Snapshot) {
			s.Balancer = balancer(extension.BalancerStatus{Blocked: []extension.BlockedMoves{
				{Reason: extension.MoveForDrain, Broker: 3, Partitions: 2, Obstacle: "no broker has space"},
				{Reason: extension.MoveForBytes, Broker: 1, Partitions: 5},
			}})
		}, MovesBlocked, "cannot move 2 partitions"},
		"a new broker is being filled": {func(s *Snapshot) {
			addEmptyBroker(s)
			s.Balancer = balancer(extension.BalancerStatus{Mode: extension.BalancerOn, Running: 1})
		}, "", "stele balancer status"},
		"a new broker stays empty": {func(s *Snapshot) {
			addEmptyBroker(s)
			s.Balancer = balancer(extension.BalancerStatus{Mode: extension.BalancerOff})
		}, Skew, "stele balancer enable"},
	} {
		s := healthySnapshot()
		c.change(s)
		report := s.Diagnose()
		var checks []string
		for _, f := range report.Findings {
			checks = append(checks, f.Check)
		}
		if strings.Join(checks, " ") != c.checks || !strings.Contains(fmt.Sprint(report), c.words) {
			t.Errorf("%s: want the findings %q and the words %q, got %+v", situation, c.checks, c.words, report)
		}
	}
}
