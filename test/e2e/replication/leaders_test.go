package replication

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// rounds returns the ROUNDS environment variable, or few if it is unset.
func rounds(few int) int {
	if n, err := strconv.Atoi(os.Getenv("ROUNDS")); err == nil {
		return n
	}
	return few
}

// OffsetForLeaderEpoch on a follower returns NOT_LEADER_OR_FOLLOWER for the current epoch, FENCED_LEADER_EPOCH
// for an older one and UNKNOWN_LEADER_EPOCH for a newer one.
func TestFollowerRejectsOffsetForLeaderEpoch(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	c.create("t", []int32{1, 2})
	c.brokers[1].stop()
	c.led("t", 2, 2)
	c.brokers[1].Run(t)
	s := c.led("t", 2, 1, 2)
	for _, want := range []struct {
		broker, current int32
		code            int16
	}{{1, s.epoch, 6}, {1, s.epoch - 1, 74}, {1, s.epoch + 1, 75}, {2, s.epoch, 0}} {
		req := kmsg.NewPtrOffsetForLeaderEpochRequest()
		topic := kmsg.NewOffsetForLeaderEpochRequestTopic()
		topic.Topic = "t"
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.CurrentLeaderEpoch, p.LeaderEpoch = want.current, 0
		topic.Partitions = append(topic.Partitions, p)
		req.Topics = append(req.Topics, topic)
		got := must[*kmsg.OffsetForLeaderEpochResponse](c, want.broker, req).Topics[0].Partitions[0]
		if got.ErrorCode != want.code {
			t.Errorf("broker %d, current epoch %d: %d, want %d", want.broker, want.current, got.ErrorCode, want.code)
		}
	}
}

// A paused follower leaves and rejoins the ISR without a leader epoch change.
func TestTheLeaderEpochOutlastsInSyncChanges(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, "replica.lag.time.max.ms=1000", "broker.session.timeout.ms=60000")
	c.create("t", []int32{1, 2})
	epoch := c.led("t", 1, 1, 2).epoch
	c.brokers[2].Pause()
	c.mustProduce(1, "t", 1, "a", 0, 10)
	c.until("the follower has left the in-sync set", func() (bool, string) {
		s, err := c.describe(1, "t")
		return err == nil && slices.Equal(s.isr, []int32{1}), fmt.Sprintf("%+v, %v", s, err)
	})
	if s, _ := c.describe(1, "t"); s.epoch != epoch {
		t.Errorf("leader epoch %d after the shrink, was %d", s.epoch, epoch)
	}
	c.brokers[2].Resume()
	if s := c.led("t", 1, 1, 2); s.epoch != epoch {
		t.Errorf("leader epoch %d after the expansion, was %d", s.epoch, epoch)
	}
	c.equal("t", 10, 1, 2)
	for _, kind := range []string{"shrink", "expand"} {
		if n := c.brokers[1].metric(`stele_isr_changes_total{change="` + kind + `"}`); n != "1" {
			t.Errorf("%s is counted %s times", kind, n)
		}
	}
}

// Acks=all records survive random clean failovers at their acknowledged offsets. The producer is not idempotent;
// TestOffsetsOutlastKillsAndPauses checks for duplicates.
func TestCleanFailoversLoseNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.create("t", []int32{1, 2, 3}, "min.insync.replicas=2")
	acked := map[int64]string{}
	for i := range rounds(4) {
		s := c.state("t", func(s state) bool { return s.leader > 0 && len(s.isr) == 3 })
		for k := range 3 {
			n := 10*i + k
			base := c.mustProduce(s.leader, "t", -1, "r", n, 1)
			acked[base] = fmt.Sprint("r", n)
		}
		victim := s.leader
		if rand.IntN(4) == 0 {
			victim = s.leader%3 + 1
		}
		c.brokers[victim].stop()
		after := c.state("t", func(s state) bool { return s.leader > 0 && s.leader != victim && len(s.isr) == 2 })
		base := c.mustProduce(after.leader, "t", -1, "r", 10*i+9, 1)
		acked[base] = fmt.Sprint("r", 10*i+9)
		c.brokers[victim].Run(t)
	}
	c.state("t", func(s state) bool { return len(s.isr) == 3 })
	held := values(t, c.equal("t", -1, 1, 2, 3))
	for offset, value := range acked {
		if held[offset] != value {
			t.Errorf("offset %d holds %q, acknowledged was %q", offset, held[offset], value)
		}
	}
}

// unclean prepares an unclean election: broker 2 stops at 90 records, and broker 1 is killed at 120.
func unclean(t *testing.T, allowed string) *cluster {
	c := newCluster(t, 2, "unclean.leader.election.enable="+allowed)
	c.create("t", []int32{1, 2})
	c.mustProduce(1, "t", -1, "a", 0, 90)
	c.equal("t", 90, 1, 2)
	c.brokers[2].stop()
	c.led("t", 1, 1)
	c.mustProduce(1, "t", -1, "b", 90, 30)
	c.brokers[1].Kill()
	return c
}

// Broker 2, with 90 of 120 records, is elected uncleanly in a higher epoch. The old leader truncates to 90 and
// rejoins the ISR with an identical log. Metrics and logs report the election and the lost offsets.
func TestUncleanElectionStartsAHigherEpoch(t *testing.T) {
	t.Parallel()
	c := unclean(t, "true")
	c.brokers[2].Run(t)
	s := c.led("t", 2, 2)
	if s.epoch < 1 {
		t.Errorf("leader epoch %d", s.epoch)
	}
	if base := c.mustProduce(2, "t", -1, "c", 90, 5); base != 90+extension.MinGap {
		t.Errorf("the next record has offset %d", base)
	}
	if n := c.brokers[2].metric("stele_unclean_elections_total"); n != "1" {
		t.Errorf("unclean elections: %s", n)
	}
	if lines := c.brokers[2].Lines("unclean leader election", `"endOffset":90`); len(lines) != 1 {
		t.Errorf("told %d times", len(lines))
	}
	c.brokers[1].Run(t)
	c.led("t", 2, 1, 2)
	c.equal("t", 95+extension.MinGap, 1, 2)
	if lines := c.brokers[1].Lines("truncating", `"from":120`, `"to":90`); len(lines) != 1 {
		t.Errorf("the truncation is told %d times:\n%s", len(lines), c.brokers[1].Log())
	}
	if n := c.brokers[1].metric(`stele_truncated_offsets_total{part="committed"}`) +
		c.brokers[1].metric(`stele_truncated_offsets_total{part="uncommitted"}`); !strings.Contains(n, "30") {
		t.Errorf("offsets that were cut: %s", n)
	}
}

// With unclean elections disabled, the partition stays offline with retriable errors until the old leader
// returns with all 120 records.
func TestPartitionWaitsWithoutAnUncleanElection(t *testing.T) {
	t.Parallel()
	c := unclean(t, "false")
	c.brokers[2].Run(t)
	c.led("t", -1)
	if _, err := c.produce(2, "t", -1, "c", 90, 1); !kerr.IsRetriable(err) {
		t.Errorf("produce: %v", err)
	}
	// From version 11 on any replica serves consumers (KIP-392), also one that has no leader.
	fetch := kmsg.NewPtrFetchRequest()
	fetch.Topics = []kmsg.FetchRequestTopic{
		{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}},
	}
	for version, want := range map[int16]int16{10: kerr.NotLeaderForPartition.Code, 11: 0} {
		if got := inVersion[*kmsg.FetchResponse](c, 2, version, fetch).Topics[0].Partitions[0]; got.ErrorCode != want ||
			got.HighWatermark > 90 {
			t.Errorf("fetch v%d: error %d, high watermark %d", version, got.ErrorCode, got.HighWatermark)
		}
	}
	c.brokers[1].Run(t)
	c.led("t", 1, 1, 2)
	if held := values(t, c.equal("t", 120, 1, 2)); len(held) != 120 || held[119] != "b119" {
		t.Errorf("%d records, the last is %q", len(held), held[119])
	}
}

// A follower with a wiped disk rejoins the ISR only after catching up under its new broker epoch. An ISR change
// with the old epoch gets INELIGIBLE_REPLICA.
func TestWipedFollowerRejoinsOnlyAfterCatchingUp(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	c.create("t", []int32{1, 2})
	c.mustProduce(1, "t", -1, "a", 0, 500)
	c.equal("t", 500, 1, 2)
	c.brokers[2].Kill()
	c.led("t", 1, 1)
	if err := os.RemoveAll(c.brokers[2].Dir); err != nil {
		t.Fatal(err)
	}
	c.brokers[2].Run(t)
	c.led("t", 1, 1, 2)
	c.equal("t", 500, 1, 2)
	if lines := c.brokers[1].Lines("in sync again", `"to":[1,2]`); len(lines) != 1 {
		t.Errorf("%d expansions", len(lines))
	}
}

// DescribeTopicPartitions reports the first five steps of the ELR scenario.
func TestEligibleLeadersAreDescribed(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.create("t", []int32{1, 2, 3}, "min.insync.replicas=2")
	c.mustProduce(1, "t", -1, "a", 0, 5)
	c.equal("t", 5, 1, 2, 3)
	row := func(what string, leader int32, isr, elr, last []int32) {
		t.Helper()
		c.until(what, func() (bool, string) {
			for id, b := range c.brokers {
				if !b.Running() {
					continue
				}
				s, err := c.describe(id, "t")
				if err != nil || s.leader != leader || !sameMembers(s.isr, isr) || !sameMembers(s.elr, elr) ||
					!sameMembers(s.last, last) {
					return false, fmt.Sprintf("broker %d: %+v, %v", id, s, err)
				}
			}
			return true, ""
		})
	}
	c.brokers[3].stop()
	row("3 is fenced", 1, []int32{1, 2}, nil, nil)
	c.brokers[2].stop()
	row("2 is fenced", 1, []int32{1}, []int32{2}, nil)
	c.brokers[1].stop()
	// Restart broker 3, which is not eligible, to query the partition state.
	c.brokers[3].Run(t)
	row("1 is fenced", -1, nil, []int32{1, 2}, []int32{1})
	c.brokers[2].Run(t)
	c.state("t", func(s state) bool { return s.leader == 2 && slices.Contains(s.isr, 2) })
	c.brokers[1].Run(t)
	c.led("t", 2, 1, 2, 3)
	row("1 is back", 2, []int32{1, 2, 3}, nil, nil)
	c.equal("t", 5, 1, 2, 3)
}

// After both eligible replicas are killed, their logs are compared. The election does not wait for the replica
// that was out of sync, and is not unclean.
func TestLastKnownEligibleReplicasAreCompared(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.create("t", []int32{1, 2, 3}, "min.insync.replicas=2")
	c.mustProduce(1, "t", -1, "a", 0, 5)
	c.brokers[3].stop()
	c.led("t", 1, 1, 2)
	c.brokers[2].Kill()
	c.led("t", 1, 1)
	c.brokers[1].Kill()
	c.brokers[2].Run(t)
	c.state("t", func(s state) bool {
		return s.leader == -1 && len(s.isr) == 0 && slices.Equal(s.elr, []int32{1}) &&
			slices.Equal(s.last, []int32{1, 2})
	})
	epoch := c.state("t", func(s state) bool { return s.leader == -1 }).epoch
	c.brokers[1].Run(t)
	s := c.state("t", func(s state) bool { return s.leader > 0 })
	if s.epoch <= epoch {
		t.Errorf("leader epoch %d, was %d", s.epoch, epoch)
	}
	leader := c.brokers[s.leader]
	if unclean, compared := leader.metric("stele_unclean_elections_total"),
		leader.metric("stele_recovery_elections_total"); unclean != "0" || compared != "1" {
		t.Errorf("%s unclean elections and %s recovery elections", unclean, compared)
	}
	c.brokers[3].Run(t)
	c.led("t", s.leader, 1, 2, 3)
	c.equal("t", 5, 1, 2, 3)
}

// A marker with a stale coordinator epoch gets TRANSACTION_COORDINATOR_FENCED, even after a failover.
// DescribeProducers works on a follower and returns NOT_LEADER_OR_FOLLOWER on a non-replica.
func TestMarkersOfAnOldCoordinatorAreFenced(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.create("t", []int32{1, 2})
	marker := func(broker, coordinatorEpoch int32) int16 {
		req := kmsg.NewPtrWriteTxnMarkersRequest()
		m := kmsg.NewWriteTxnMarkersRequestMarker()
		m.ProducerID, m.ProducerEpoch, m.CoordinatorEpoch, m.Committed = 4000, 0, coordinatorEpoch, true
		topic := kmsg.NewWriteTxnMarkersRequestMarkerTopic()
		topic.Topic, topic.Partitions = "t", []int32{0}
		m.Topics = append(m.Topics, topic)
		req.Markers = append(req.Markers, m)
		return must[*kmsg.WriteTxnMarkersResponse](c, broker, req).Markers[0].Topics[0].Partitions[0].ErrorCode
	}
	if code := marker(1, 5); code != 0 {
		t.Fatalf("the first marker: %d", code)
	}
	if code := marker(1, 4); code != 52 {
		t.Errorf("an older coordinator: %d, want 52", code)
	}
	describe := func(broker int32) (int16, int) {
		req := kmsg.NewPtrDescribeProducersRequest()
		topic := kmsg.NewDescribeProducersRequestTopic()
		topic.Topic, topic.Partitions = "t", []int32{0}
		req.Topics = append(req.Topics, topic)
		p := must[*kmsg.DescribeProducersResponse](c, broker, req).Topics[0].Partitions[0]
		return p.ErrorCode, len(p.ActiveProducers)
	}
	c.until("the follower knows the producer", func() (bool, string) {
		code, n := describe(2)
		return code == 0 && n == 1, fmt.Sprintf("error %d, %d producers", code, n)
	})
	if code, _ := describe(3); code != 6 {
		t.Errorf("a broker without a replica: %d, want 6", code)
	}
	c.brokers[1].stop()
	c.led("t", 2, 2)
	if code := marker(2, 4); code != 52 {
		t.Errorf("an older coordinator at the next leader: %d, want 52", code)
	}
	if code := marker(2, 5); code != 0 {
		t.Errorf("the same coordinator at the next leader: %d", code)
	}
}

// When the coordinator is killed during commits, a fetched offset always has its own leader epoch and is no
// older than the last acknowledged commit.
func TestOffsetsAndEpochsStayTogether(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "offsets.topic.replication.factor=3", "min.insync.replicas=2")
	c.create("t", []int32{1, 2, 3})
	epochOf := func(offset int64) int32 { return int32(offset*7%1000) + 1 }
	commit := func(broker int32, offset int64) error {
		req := kmsg.NewPtrOffsetCommitRequest()
		req.Group, req.Generation = "g", -1
		topic := kmsg.NewOffsetCommitRequestTopic()
		topic.Topic = "t"
		if id, err := c.topicID("t"); err == nil {
			topic.TopicID = id
		}
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Offset, p.LeaderEpoch = offset, epochOf(offset)
		topic.Partitions = append(topic.Partitions, p)
		req.Topics = append(req.Topics, topic)
		resp, err := do[*kmsg.OffsetCommitResponse](c, broker, req)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	}
	fetch := func(broker int32) (offset int64, epoch int32, err error) {
		req := kmsg.NewPtrOffsetFetchRequest()
		group := kmsg.NewOffsetFetchRequestGroup()
		group.Group = "g"
		topic := kmsg.NewOffsetFetchRequestGroupTopic()
		topic.Topic, topic.Partitions = "t", []int32{0}
		if id, err := c.topicID("t"); err == nil {
			topic.TopicID = id
		}
		group.Topics = append(group.Topics, topic)
		req.Groups = append(req.Groups, group)
		resp, err := do[*kmsg.OffsetFetchResponse](c, broker, req)
		if err != nil {
			return -1, -1, err
		}
		g := resp.Groups[0]
		if err := kerr.ErrorForCode(g.ErrorCode); err != nil {
			return -1, -1, err
		}
		p := g.Topics[0].Partitions[0]
		return p.Offset, p.LeaderEpoch, kerr.ErrorForCode(p.ErrorCode)
	}
	coordinator := func() int32 {
		id := int32(-1)
		c.until("there is a coordinator", func() (bool, string) {
			req := kmsg.NewPtrFindCoordinatorRequest()
			req.CoordinatorType, req.CoordinatorKeys, req.CoordinatorKey = 0, []string{"g"}, "g"
			for b := range c.brokers {
				resp, err := do[*kmsg.FindCoordinatorResponse](c, b, req)
				if err != nil || len(resp.Coordinators) != 1 || resp.Coordinators[0].ErrorCode != 0 {
					continue
				}
				if id = resp.Coordinators[0].NodeID; slices.Contains(c.alive(), id) {
					return true, ""
				}
			}
			return false, fmt.Sprint("broker ", id)
		})
		return id
	}
	next, acknowledged := int64(1), int64(0)
	for round := range rounds(2) + 1 {
		at := coordinator()
		for range 30 {
			if err := commit(at, next); err == nil {
				acknowledged = next
			}
			next++
			offset, epoch, err := fetch(at)
			if err == nil && offset >= 0 && (epoch != epochOf(offset) || offset < acknowledged) {
				t.Fatalf("fetched offset %d with epoch %d; acknowledged is %d", offset, epoch, acknowledged)
			}
		}
		if round == rounds(2) {
			break
		}
		c.brokers[at].Kill()
		c.until("the next coordinator has the acknowledged offset", func() (bool, string) {
			offset, epoch, err := fetch(coordinator())
			if err == nil && offset >= 0 && epoch != epochOf(offset) {
				t.Fatalf("fetched offset %d with epoch %d", offset, epoch)
			}
			return err == nil && offset >= acknowledged, fmt.Sprintf("offset %d, acknowledged %d, %v", offset,
				acknowledged, err)
		})
		c.brokers[at].Run(t)
		c.state("__consumer_offsets", func(s state) bool { return len(s.isr) == 3 })
	}
	if acknowledged < 30 {
		t.Errorf("only %d commits", acknowledged)
	}
}

// alive are the brokers whose process runs.
func (c *cluster) alive() (ids []int32) {
	for id, b := range c.brokers {
		if b.Running() {
			ids = append(ids, id)
		}
	}
	return ids
}

// Leaders are repeatedly paused and replaced, sometimes with no writes in between. The replicas end identical
// and in sync, with each acknowledged record stored once at its returned offset.
func TestReplicasAgreeAfterFastLeaderChanges(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "broker.session.timeout.ms=1200", "replica.lag.time.max.ms=2000")
	c.create("t", []int32{1, 2, 3}, "min.insync.replicas=2")
	acked := map[int64]string{}
	n := 0
	write := func(leader int32) {
		for range 3 {
			value := fmt.Sprint("r", n)
			if base, err := c.produce(leader, "t", -1, "r", n, 1); err == nil {
				if was, twice := acked[base]; twice {
					t.Errorf("offset %d was given to %s and to %s", base, was, value)
				}
				acked[base] = value
			}
			n++
		}
	}
	leaderBut := func(not int32) (leader int32) {
		c.until("there is a leader", func() (bool, string) {
			for id := range c.brokers {
				if id == not {
					continue
				}
				s, err := c.describe(id, "t")
				if err == nil && s.leader > 0 && s.leader != not {
					leader = s.leader
					return true, ""
				}
			}
			return false, ""
		})
		return leader
	}
	paused := int32(0)
	for i := range rounds(3) {
		leader := leaderBut(paused)
		write(leader)
		c.brokers[leader].Pause()
		if paused > 0 {
			c.brokers[paused].Resume()
		}
		paused = leader
		next := leaderBut(paused)
		if i%3 != 1 {
			write(next)
		}
	}
	c.brokers[paused].Resume()
	c.state("t", func(s state) bool { return s.leader > 0 && len(s.isr) == 3 })
	held := values(t, c.equal("t", -1, 1, 2, 3))
	for offset, value := range acked {
		if held[offset] != value {
			t.Errorf("offset %d holds %q, acknowledged was %q", offset, held[offset], value)
		}
	}
	seen := map[string]int64{}
	for offset, value := range held {
		if before, twice := seen[value]; twice {
			t.Errorf("%s is at %d and at %d", value, before, offset)
		}
		seen[value] = offset
	}
	if len(acked) < 3 {
		t.Errorf("only %d records were acknowledged", len(acked))
	}
}

// With TLS and SASL, each new connection of a follower holds up the writes to all its partitions.
func TestAFollowerCopiesNewPartitionsAtOnceOverTheSameConnection(t *testing.T) {
	t.Parallel()
	// A write to a new partition would time out if the follower's previous fetch had to end by itself.
	c := newCluster(t, 2, "replica.fetch.wait.max.ms=25000")
	createAndWrite := func(topic string) {
		c.create(topic, []int32{1, 2}, "min.insync.replicas=2")
		c.mustProduce(1, topic, -1, "v", 0, 1)
	}
	accepted := func() int {
		count, err := strconv.Atoi(c.brokers[1].metric(`stele_client_software_total{name="stele",version="0"}`))
		if err != nil {
			t.Fatal(err)
		}
		return count
	}
	createAndWrite("first")
	before := accepted()
	const topics = 16
	for i := range topics {
		createAndWrite(fmt.Sprint("t", i))
	}
	// The brokers' pings may still open a few connections.
	if opened := accepted() - before; opened >= topics/2 {
		t.Errorf("brokers have opened %d connections for %d new partitions, want fewer than %d", opened, topics, topics/2)
	}
}
