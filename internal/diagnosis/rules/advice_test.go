package rules

import (
	"context"
	"crypto/x509"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func TestAdviceDoesNotPresumeACause(t *testing.T) {
	t.Parallel()
	fullDisks := func(s *Snapshot) {
		s.Quorum, s.QuorumFailure = nil, admin.NewContactFailure(context.DeadlineExceeded)
		s.Dirs[1][0].DiskSpace = &extension.DiskSpace{Level: levelReserve}
		s.Dirs[2][0].DiskSpace = &extension.DiskSpace{Level: levelReserve}
	}
	rejectedFrom := func(host string) func(*Snapshot) {
		return func(s *Snapshot) {
			b := s.broker(3)
			b.Host, b.Fenced, b.Failure, b.Status = "10.0.0.3", true, admin.NewContactFailure(context.DeadlineExceeded), nil
			s.Dirs[3] = nil
			s.suffer(1, "QuorumPeer", "", "INCONSISTENT_CLUSTER_ID", "")
			y := &s.health(1).Symptoms[0]
			y.Host, y.ClientIDs = host, []string{"controller-3"}
		}
	}
	commitsToMissing := func(s *Snapshot) { s.suffer(1, "OffsetCommit", "t", "UNKNOWN_TOPIC_OR_PARTITION", "") }
	advertises := func(hosts ...string) func(*Snapshot) {
		return func(s *Snapshot) {
			for i, host := range hosts {
				s.configures(int32(i+1), "advertised.listeners", "LOCAL://localhost:9092,EXTERNAL://"+host+":9094")
			}
		}
	}
	for name, c := range map[string]struct {
		change                  func(*Snapshot)
		outline, want, unwanted string
	}{
		"a full disk may stop the quorum": {
			fullDisks, "no-controller disk-full disk-full", "free disk space on brokers 1,2 first", "start the stopped nodes",
		},
		"the metadata log waits for space": {func(s *Snapshot) {
			fullDisks(s)
			s.Dirs[1][0].Usable, s.Dirs[2][0].Usable = 0, 0
		}, "disk-full[no-controller] disk-full", "has no byte free", "start the stopped nodes"},
		"a node is rejected": {rejectedFrom("10.0.0.3"), "requests-failing[broker-down]", "the cluster rejects it", "hung"},
		"another node with its id is rejected": {
			rejectedFrom("10.0.0.9"), "requests-failing broker-down", "broker 3 is down", "the cluster rejects it",
		},
		"a commit to a missing partition": {commitsToMissing, RequestsFailing, "has only 60 partitions", "partitioner"},
		"a topic was created again": {func(s *Snapshot) {
			commitsToMissing(s)
			e := &events.Event{Time: s.Now}
			e.Reason, e.Topic = events.TopicDeleted, "t"
			s.Recent = append(s.Recent, e)
		}, RequestsFailing, "deleted and created again", "partitioner"},
		"there is no route to a fenced broker": {func(s *Snapshot) {
			b := s.broker(3)
			b.Fenced, b.Failure, b.Status, s.Dirs[3] = true, admin.NewContactFailure(syscall.EHOSTUNREACH), nil, nil
		}, BrokerDown, "cut off from the network", "refused"},
		"one broker advertises localhost on another listener": {
			advertises("10.0.0.1", "10.0.0.2", "localhost"), LoopbackAdvertised, "listener EXTERNAL of broker 3", "LOCAL",
		},
		"every broker has a listener for local clients": {advertises("localhost", "127.0.0.1", "[::1]"), "", "", "listener"},
		"a running broker times out": {func(s *Snapshot) {
			s.broker(3).Failure, s.Running = admin.NewContactFailure(context.DeadlineExceeded), map[int32]bool{3: true}
		}, AddressUnreachable, "did not respond in time", "cannot be reached"},
		"the certificate of a broker has expired": {func(s *Snapshot) {
			s.broker(3).Failure = admin.NewContactFailure(fmt.Errorf("dial: %w", x509.CertificateInvalidError{Cert: &x509.Certificate{}, Reason: x509.Expired}))
			s.Running = map[int32]bool{3: true}
		}, AddressUnreachable, "renew it", "firewall"},
	} {
		s := healthySnapshot()
		c.change(s)
		report := s.Diagnose()
		if got := outline(report); got != c.outline {
			t.Errorf("%s: want the findings %q, got %q", name, c.outline, got)
		}
		if text := fmt.Sprint(report.Findings); !strings.Contains(text, c.want) || strings.Contains(text, c.unwanted) {
			t.Errorf("%s: want %q and not %q in %s", name, c.want, c.unwanted, text)
		}
	}
}

func TestAGroupIsNotBlamedForWhatHoldsBackItsFetches(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		check, client string
		partition     int32
		isCause       bool
	}{
		"a member is throttled":                  {ClientsThrottled, "app", 0, true},
		"another client is throttled":            {ClientsThrottled, "other", 0, false},
		"a member cannot read the partition":     {RequestsFailing, "app", 0, true},
		"a member cannot read another partition": {RequestsFailing, "app", 1, false},
	} {
		y := &Symptom{}
		y.API, y.Ongoing, y.Host, y.ClientIDs = "Fetch", true, "10.0.0.7", []string{c.client}
		y.Topic, y.Partitions = "t", []int32{c.partition}
		found := []Finding{
			{Check: c.check, symptoms: []*Symptom{y}},
			{Check: GroupStalled, Partitions: []kafka.TopicPartition{partitionID("t", 0)}, members: []string{events.Client("app", "10.0.0.7")}},
		}
		if got := causeOf(&found[1], found) != nil; got != c.isCause {
			t.Errorf("%s: it is the cause of the stall: %v, want %v", name, got, c.isCause)
		}
	}
}
