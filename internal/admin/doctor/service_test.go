package doctor

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestBrokersOutOfServiceAreNotesUntilTheyNeedAnOperator(t *testing.T) {
	t.Parallel()
	setMode := func(s *snapshot, id int32, mode extension.BrokerMode, lasted time.Duration) {
		s.broker(id).Mode, s.broker(id).ModeSince = mode, s.now.Add(-lasted)
	}
	stop := func(s *snapshot, id int32) {
		b := s.broker(id)
		b.Fenced, b.Err, b.Status = true, syscall.ECONNREFUSED, nil
		delete(s.dirs, id)
		for i := range s.partitions {
			p := &s.partitions[i]
			p.isr = slices.DeleteFunc(slices.Clone(p.isr), func(member int32) bool { return member == id })
			p.leader = p.isr[0]
		}
	}
	addEmptyBroker := func(s *snapshot) {
		s.brokers = append(s.brokers, admin.Probe{Broker: admin.Broker{Broker: 4}, Status: &extension.NodeStatus{Node: 4}})
		s.dirs[4] = s.dirs[1]
	}
	balancer := func(status extension.BalancerStatus) *admin.Balancer { return &admin.Balancer{BalancerStatus: status} }
	for situation, c := range map[string]struct {
		change        func(*snapshot)
		checks, words string
	}{
		"stopped in maintenance": {func(s *snapshot) {
			setMode(s, 3, extension.Maintenance, time.Minute)
			stop(s, 3)
		}, "", "broker 3 has been in maintenance for 1m"},
		"stopped in maintenance, before the next stop": {func(s *snapshot) {
			setMode(s, 3, extension.Maintenance, time.Minute)
			stop(s, 3)
			s.options.InSync = true
		}, "broker-down under-replicated", ""},
		"stopped in maintenance, and another fails": {func(s *snapshot) {
			setMode(s, 3, extension.Maintenance, time.Minute)
			stop(s, 3)
			stop(s, 2)
		}, "broker-down broker-down under-min-isr", "replace it with a new node that has node.id=2"},
		"in maintenance for a day, and enough brokers would remain": {func(s *snapshot) {
			addEmptyBroker(s)
			s.balancer = balancer(extension.BalancerStatus{Mode: extension.BalancerOn, Running: 1})
			setMode(s, 3, extension.Maintenance, 24*time.Hour)
		}, MaintenanceForgotten, "stele broker remove 3"},
		"in maintenance for a day": {
			func(s *snapshot) { setMode(s, 3, extension.Maintenance, 24*time.Hour) }, MaintenanceForgotten, "stele broker resume 3",
		},
		"draining": {func(s *snapshot) { setMode(s, 3, extension.Draining, time.Hour) }, "", "has 60 replicas left"},
		"draining while the balancer is paused": {func(s *snapshot) {
			setMode(s, 3, extension.Draining, time.Hour)
			s.balancer = balancer(extension.BalancerStatus{Paused: true})
		}, RemovalUnfinished, "stele balancer resume"},
		"drained and forgotten": {func(s *snapshot) {
			addEmptyBroker(s)
			setMode(s, 4, extension.Draining, time.Hour)
		}, RemovalUnfinished, "stele broker remove 4"},
		"a drain is blocked": {func(s *snapshot) {
			s.balancer = balancer(extension.BalancerStatus{Blocked: []extension.BlockedMoves{
				{Reason: extension.MoveForDrain, Broker: 3, Partitions: 2, Obstacle: "no broker has space"},
				{Reason: extension.MoveForBytes, Broker: 1, Partitions: 5},
			}})
		}, MovesBlocked, "cannot move 2 partitions"},
		"a new broker is being filled": {func(s *snapshot) {
			addEmptyBroker(s)
			s.balancer = balancer(extension.BalancerStatus{Mode: extension.BalancerOn, Running: 1})
		}, "", "stele balancer status"},
		"a new broker stays empty": {func(s *snapshot) {
			addEmptyBroker(s)
			s.balancer = balancer(extension.BalancerStatus{Mode: extension.BalancerOff})
		}, Skew, "stele balancer enable"},
	} {
		s := healthySnapshot()
		c.change(s)
		report := s.diagnose()
		var checks []string
		for _, f := range report.Findings {
			checks = append(checks, f.Check)
		}
		if strings.Join(checks, " ") != c.checks || !strings.Contains(fmt.Sprint(report), c.words) {
			t.Errorf("%s: want the findings %q and the words %q, got %+v", situation, c.checks, c.words, report)
		}
	}
}
