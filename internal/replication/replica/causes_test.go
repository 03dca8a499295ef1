package replica

import (
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// imageOf returns the metadata that records make.
func imageOf(t *testing.T, records ...metadata.Record) *metadata.Image {
	t.Helper()
	d := metadata.NewDelta(metadata.EmptyImage())
	for offset, r := range records {
		if err := d.Replay(r, int64(offset)); err != nil {
			t.Fatal(err)
		}
	}
	return d.Apply(int64(len(records)), 0)
}

// imageWith returns metadata with broker 1 in the given state, and with partition t-0 on brokers 1 to 3 unless state
// has other replicas.
func imageWith(t *testing.T, broker metadata.RegisterBrokerRecord, state metadata.PartitionRecord) *metadata.Image {
	t.Helper()
	broker.BrokerID = 1
	state.TopicID = topicID("t")
	if state.Replicas == nil {
		state.Replicas = []int32{1, 2, 3}
	}
	state.Directories = make([]kafka.UUID, len(state.Replicas))
	return imageOf(t, &broker, &metadata.TopicRecord{Name: "t", TopicID: state.TopicID}, &state)
}

func TestCauseOfAnElectionIsInferredFromTheMetadata(t *testing.T) {
	t.Parallel()
	type (
		broker = metadata.RegisterBrokerRecord
		state  = metadata.PartitionRecord
	)
	all := []int32{1, 2, 3}
	led, leaderless := state{Leader: 1, ISR: all}, state{Leader: -1}
	second := state{Leader: 2, ISR: []int32{2}}
	const unavailable = events.LeaderUnavailable
	for name, c := range map[string]struct {
		before state
		broker broker
		after  state
		reason events.Reason
		cause  string
	}{
		"same leader":   {led, broker{}, led, events.ReplicasChanged, ""},
		"fenced":        {led, broker{Fenced: true}, second, unavailable, "broker 1 was fenced"},
		"shutting down": {led, broker{InControlledShutdown: true}, second, unavailable, "broker 1 is shutting down"},
		"resigned":      {led, broker{}, second, unavailable, "broker 1 is no longer in sync"},
		"disk full":     {led, broker{}, state{Leader: 2, ISR: all}, unavailable, "broker 1 has no disk space"},
		"unregistered":  {second, broker{}, led, unavailable, "broker 2 was unregistered"},
		"reassigned": {
			led, broker{}, state{Leader: 2, Replicas: []int32{2}, ISR: []int32{2}},
			unavailable, "the partition was reassigned away from broker 1",
		},
		"preferred": {
			led, broker{}, state{Leader: 2, Replicas: []int32{2, 1}, ISR: []int32{1, 2}}, events.PreferredElection, "",
		},
		"by its log":   {leaderless, broker{}, second, events.MostCompleteLog, ""},
		"from the ISR": {state{Leader: -1, ISR: []int32{2}}, broker{}, second, events.LeaderRestored, ""},
		"only replica": {state{Leader: -1, Replicas: []int32{2}}, broker{}, second, events.LeaderRestored, ""},
		"uncleanly": {
			leaderless, broker{}, state{Leader: 2, ISR: []int32{2}, LeaderRecoveryState: metadata.Recovering},
			events.LeaderRestored, "",
		},
	} {
		before, after := imageWith(t, broker{}, c.before), imageWith(t, c.broker, c.after)
		a, _ := assignmentOf(after, kafka.TopicPartition{Topic: "t"})
		if reason, cause := electionCause(before, after, a); reason != c.reason || cause != c.cause {
			t.Errorf("%s: the election has reason %v and cause %q, want %v and %q",
				name, reason, cause, c.reason, c.cause)
		}
	}
}

func TestRecoveryStateThatOutlastsAnElectionIsNoUncleanElection(t *testing.T) {
	t.Parallel()
	state := func(recovery int8, isr ...int32) *metadata.Image {
		return imageWith(t, metadata.RegisterBrokerRecord{},
			metadata.PartitionRecord{Leader: isr[0], ISR: isr, LeaderRecoveryState: recovery})
	}
	for name, c := range map[string]struct {
		before, after *metadata.Image
		want          bool
	}{
		"clean":          {state(metadata.Recovered, 1, 2), state(metadata.Recovered, 2), false},
		"unclean":        {state(metadata.Recovered, 1), state(metadata.Recovering, 2), true},
		"unclean again":  {state(metadata.Recovering, 1), state(metadata.Recovering, 2), true},
		"left over":      {state(metadata.Recovering, 2), state(metadata.Recovering, 2), false},
		"before a start": {nil, state(metadata.Recovering, 2), true},
	} {
		a, _ := assignmentOf(c.after, kafka.TopicPartition{Topic: "t"})
		if got := electedUncleanly(c.before, a); got != c.want {
			t.Errorf("%s: electedUncleanly is %t, want %t", name, got, c.want)
		}
	}
}

func TestClusterEventsAreRecordedByTheLowestBrokerThatStays(t *testing.T) {
	t.Parallel()
	up := metadata.RegisterBrokerRecord{}
	fenced := metadata.RegisterBrokerRecord{Fenced: true}
	leaving := metadata.RegisterBrokerRecord{InControlledShutdown: true}
	for name, c := range map[string]struct {
		brokers  [3]metadata.RegisterBrokerRecord
		want     int32
		stopping bool
	}{
		"all up":          {[3]metadata.RegisterBrokerRecord{up, up, up}, 0, false},
		"first is fenced": {[3]metadata.RegisterBrokerRecord{fenced, up, leaving}, 1, false},
		"only one stays":  {[3]metadata.RegisterBrokerRecord{leaving, leaving, up}, 2, false},
		"none stays":      {[3]metadata.RegisterBrokerRecord{fenced, leaving, leaving}, 1, true},
		"all fenced":      {[3]metadata.RegisterBrokerRecord{fenced, fenced, fenced}, -1, true},
	} {
		var records []metadata.Record
		for id, b := range c.brokers {
			b.BrokerID = int32(id)
			records = append(records, &b)
		}
		if got, stopping := recorder(imageOf(t, records...)); got != c.want || stopping != c.stopping {
			t.Errorf("%s: broker %d records, and stopping is %t; want %d and %t",
				name, got, stopping, c.want, c.stopping)
		}
	}
}

func TestFencingIsRecordedByOneBroker(t *testing.T) {
	t.Parallel()
	type broker = metadata.RegisterBrokerRecord
	up, fenced := &broker{BrokerID: 2}, &broker{BrokerID: 2, Fenced: true}
	leaving := &broker{BrokerID: 2, InControlledShutdown: true}
	left := &broker{BrokerID: 2, Fenced: true, InControlledShutdown: true}
	for name, c := range map[string]struct {
		before, after metadata.Record
		want          []string
	}{
		"registered":              {&broker{BrokerID: 3}, fenced, nil},
		"registered and unfenced": {&broker{BrokerID: 3}, up, []string{"broker-unfenced"}},
		"unfenced":                {fenced, up, []string{"broker-unfenced"}},
		"fenced":                  {up, fenced, []string{"broker-fenced"}},
		"begins to shut down":     {up, leaving, nil},
		"has shut down":           {leaving, fenced, []string{"broker-shut-down"}},
		"shut down in one delta":  {up, left, []string{"broker-shut-down"}},
		"unregistered":            {up, &metadata.UnregisterBrokerRecord{BrokerID: 2}, nil},
		"another broker records":  {&broker{BrokerID: 0}, up, nil},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			n.register(1)
			n.replay(c.before)
			n.takeEvents()
			n.replay(c.after)
			n.wantEvents(c.want...)
		})
	}
}

func TestLostLeadersAreRecordedEachAndLoggedTogether(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1)
	n.create("t", 2, 2, 1)
	n.takeEvents()
	n.electAll(2, 2)
	n.wantEvents()
	n.wantLogged(0, "no leader")
	n.electAll(2, metadata.NoLeader)
	recorded := n.wantEvents("leader-unavailable t-0!", "leader-unavailable t-1!")
	if want := "broker 2 was unregistered, and no other replica is in sync"; recorded[0].Cause != want {
		t.Errorf("the cause is %q, want %q", recorded[0].Cause, want)
	}
	n.wantLogged(1, `level=WARN msg="partitions have no leader" partitions=2 first="t-0: broker 2 was unregistered"`)
	n.wantLogged(0, "partition has no leader")

	// Neither of these partitions had a leader to lose.
	n.setISR("t", 2)
	n.replay(&metadata.PartitionRecord{
		TopicID: topicID("t"), PartitionID: 2, Replicas: []int32{2}, Leader: -1, Directories: make([]kafka.UUID, 1),
	})
	n.wantEvents()
}

func TestLostLeaderIsNoWarningWhileAllBrokersShutDown(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.replay(&metadata.RegisterBrokerRecord{BrokerID: 1, InControlledShutdown: true})
	n.create("t", 1)
	n.takeEvents()
	n.elect("t", metadata.NoLeader)
	n.wantEvents("leader-unavailable t-0")
	n.wantLogged(1, `level=INFO msg="partitions have no leader"`)
}

func TestReplicaInAnOfflineDirectoryIsUnavailable(t *testing.T) {
	t.Parallel()
	img := imageOf(t, &metadata.RegisterBrokerRecord{BrokerID: 1, LogDirs: []kafka.UUID{dataDir}})
	for dir, want := range map[kafka.UUID]string{dataDir: "", secondDir: "the log on broker 1 is offline"} {
		state := &metadata.Partition{Replicas: []int32{1}, Directories: []kafka.UUID{dir}}
		if got := unavailableCause(img, state, 1); got != want {
			t.Errorf("the cause is %q, want %q", got, want)
		}
	}
}
