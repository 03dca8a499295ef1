package group

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
)

type requestSubtopology = kmsg.StreamsGroupHeartbeatRequestTopologySubtopology

var twoSubtopologies = []requestSubtopology{
	{SubtopologyID: "0", SourceTopics: []string{"in"}},
	{SubtopologyID: "1", SourceTopics: []string{"other"}, StateChangelogTopics: []kmsg.TopicInfo{{Topic: "log"}}},
}

// A streamThread is a model of a client. It starts tasks at once, and stops them when it gets to it.
type streamThread struct {
	id, process       string
	epoch             int32
	running, assigned taskSet
	waiting, silent   bool
	reply             *StreamsHeartbeatReply
}

func (c *streamThread) heartbeat(r *rig, topology []requestSubtopology) {
	owned := c.running.lists(false).wire()
	req := &kmsg.StreamsGroupHeartbeatRequest{
		Version: 1, Group: "g", MemberID: c.id, MemberEpoch: c.epoch, ProcessID: &c.process,
		RebalanceTimeoutMillis: 30_000,
		ActiveTasks:            owned.ActiveTasks, StandbyTasks: owned.StandbyTasks, WarmupTasks: owned.WarmupTasks,
		UserEndpoint: &kmsg.StreamsGroupHeartbeatRequestUserEndpoint{Host: c.process},
	}
	if c.epoch == 0 {
		req.Topology = &kmsg.StreamsGroupHeartbeatRequestTopology{Subtopologies: topology}
	}
	c.waiting = true
	r.apply(r.s.StreamsGroups().Heartbeat(r.now, r.handle(c.id), RequestContext{}, req,
		NewStreamsTopology(req.Topology)))
}

func (c *streamThread) receive(reply *StreamsHeartbeatReply) {
	resp := reply.Response
	switch c.reply = reply; {
	case errors.Is(reply.Err, ErrCoordinatorNotAvailable):
	case reply.Err != nil || resp.MemberEpoch < 0:
		c.epoch, c.running, c.assigned = 0, taskSet{}, nil
	case resp.ActiveTasks != nil:
		tasks := func(t kmsg.TaskIDs) StreamsTasks { return StreamsTasks{t.SubtopologyID, t.Partitions, nil} }
		c.assigned = StreamsAssignment{
			Active: convert(resp.ActiveTasks, tasks), Standby: convert(resp.StandbyTasks, tasks),
		}.set(0)
		maps.Copy(c.running, c.assigned)
		fallthrough
	default:
		c.epoch = resp.MemberEpoch
	}
}

// streamsRig returns a rig with threads in three processes. lost decides whether a response is lost.
func streamsRig(config Config, n int, lost func() bool) (*rig, []*streamThread) {
	config.StreamsSettings = func(*metadata.Image, string) StreamsSettings {
		return StreamsSettings{ConsumerSettings: defaultConsumerSettings, Standbys: 1}
	}
	r := newRig(config)
	r.events = true
	r.setTopics([]string{"in:5", "other:4", "log:4"})
	var threads []*streamThread
	for i := range n {
		threads = append(threads, &streamThread{id: fmt.Sprint(i), process: fmt.Sprint("p", i%3), running: taskSet{}})
	}
	r.onResponse = func(name string, response Response) {
		if reply, ok := response.(*StreamsHeartbeatReply); ok {
			c := threads[name[0]-'0']
			c.waiting = false
			if !lost() {
				c.receive(reply)
			}
		}
	}
	return r, threads
}

// checkExclusive fails if a task is active on two members, or is in two threads of a process. Threads that the group
// has removed do not count, but their commits must be rejected.
func checkExclusive(t *testing.T, r *rig, threads []*streamThread) (running int) {
	t.Helper()
	g, where := r.s.replicated.streams["g"], map[string]string{}
	for _, c := range threads {
		if g == nil {
			break
		}
		if _, member := g.members.Committed(c.id); !member {
			commit := committer{memberID: c.id, generation: c.epoch, version: 9}
			if !g.members.Unsettled(c.id) && c.epoch > 0 && g.checkCommitter(commit) == nil {
				t.Fatalf("%s was removed, but can commit", c.id)
			}
			continue
		}
		for task := range c.running {
			places := []string{fmt.Sprint(task.task, " in ", c.process)}
			if running++; task.role == activeRole {
				places = append(places, fmt.Sprint(task.task, " active"))
			}
			for _, place := range places {
				if other := where[place]; other != "" && other != c.id {
					t.Fatalf("task %s on both %s and %s", place, other, c.id)
				}
				where[place] = c.id
			}
		}
	}
	return running
}

// Under lost responses, failed writes, coordinator changes, timeouts and topic changes, no task is active on two
// members. Once the faults stop, every task and its standby run.
func TestStreamsTasksAreExclusiveAndConverge(t *testing.T) {
	t.Parallel()
	for seed := range uint64(30) {
		random, faults := rand.New(rand.NewPCG(seed, 0)), true
		r, threads := streamsRig(Config{}, 6, func() bool { return faults && random.IntN(8) == 0 })
		for range 300 {
			switch c, n := threads[random.IntN(len(threads))], random.IntN(100); {
			case n < 55 && !c.waiting && !c.silent:
				c.heartbeat(r, twoSubtopologies)
			case n < 75:
				c.running = c.running.without(c.running.without(c.assigned))
			case n < 77 && !c.waiting:
				c.epoch, c.running = leaveEpoch, taskSet{}
				c.heartbeat(r, nil)
			case n < 79:
				c.silent = !c.silent
			case n < 84:
				r.hold = !r.hold
			case n < 89:
				r.release()
			case n < 91:
				r.fail(ErrCoordinatorNotAvailable)
			case n < 93:
				r.fail(ErrCoordinatorNotAvailable)
				before := r.s.dump()
				if r.load(); r.s.dump() != before {
					t.Fatalf("seed %d: reverted to\n%s\nbut loaded\n%s", seed, before, r.s.dump())
				}
			case n < 94:
				r.setTopics([]string{"in:5", "other:4", "log:4"}[:2+random.IntN(2)])
			default:
				r.advance(r.now.Add(time.Duration(random.IntN(12_000)) * time.Millisecond))
			}
			checkExclusive(t, r, threads)
		}
		faults, r.hold = false, false
		r.release()
		r.setTopics([]string{"in:7", "other:4", "log:4"})
		for range 12 {
			for _, c := range threads {
				c.running = c.running.without(c.running.without(c.assigned))
				c.heartbeat(r, twoSubtopologies)
				checkExclusive(t, r, threads)
			}
			r.advance(r.now.Add(time.Second))
		}
		n, state := checkExclusive(t, r, threads), r.s.StreamsGroups().Describe("g").Group.State
		if n != 15 || state != Stable {
			t.Fatalf("seed %d: %d tasks run and the group is %s, want 15 and Stable", seed, n, state)
		}
		r.advance(r.now.Add(time.Hour))
		if bytes := r.config.Memory.Bytes(); bytes != 0 || len(r.s.soft.streams) > 0 {
			t.Fatalf("seed %d: %d bytes remain after the group has expired", seed, bytes)
		}
	}
}

func TestStreamsMemberThatDoesNotRevokeIsRemoved(t *testing.T) {
	t.Parallel()
	r, threads := streamsRig(Config{}, 2, func() bool { return false })
	for range 8 {
		threads[0].heartbeat(r, twoSubtopologies)
		if threads[0].reply.Err != nil {
			break
		}
		r.advance(r.now.Add(10 * time.Second))
		threads[1].heartbeat(r, twoSubtopologies)
	}
	if err := threads[0].reply.Err; !errors.Is(err, ErrUnknownMemberID) || len(threads[1].assigned) != 9 {
		t.Errorf("the slow member got %v, and the other has %v", err, threads[1].assigned)
	}
}

func TestStreamsShutdownEndsWhenAllStaticMembersHaveLeft(t *testing.T) {
	t.Parallel()
	r := newShareRig()
	shutsDown := func(instance, member string, epoch int32, asks bool) bool {
		req := &kmsg.StreamsGroupHeartbeatRequest{
			Group: "g", MemberID: member, MemberEpoch: epoch, InstanceID: &instance, ShutdownApplication: asks,
		}
		if epoch == 0 {
			req.Topology = &kmsg.StreamsGroupHeartbeatRequestTopology{Subtopologies: twoSubtopologies}
		}
		fx := r.s.StreamsGroups().Heartbeat(r.now, 1, RequestContext{}, req, NewStreamsTopology(req.Topology))
		reply := r.write(fx).(*StreamsHeartbeatReply)
		if reply.Err != nil {
			t.Fatal(reply.Err)
		}
		return slices.ContainsFunc(reply.Response.Status,
			func(s streamsStatus) bool { return s.StatusCode == statusShutdownApplication })
	}
	shutsDown("a", "a1", 0, false)
	shutsDown("b", "b1", 0, false)
	shutsDown("a", "a1", staticLeaveEpoch, true)
	if !shutsDown("a", "a2", 0, false) {
		t.Error("the shutdown has ended while a member is running")
	}
	shutsDown("a", "a2", staticLeaveEpoch, false)
	shutsDown("b", "b1", staticLeaveEpoch, false)
	if shutsDown("a", "a3", 0, false) {
		t.Error("the restarted application is told to shut down")
	}
}

func TestStreamsOffsetsExpireOnlyWithoutMembers(t *testing.T) {
	t.Parallel()
	r, threads := streamsRig(Config{OffsetsRetention: time.Second, RetentionCheckInterval: time.Second}, 1,
		func() bool { return false })
	threads[0].heartbeat(r, twoSubtopologies)
	for _, topic := range []string{"in", "unread"} {
		r.apply(r.s.OffsetCommit(r.now, r.handle("commit"), RequestContext{}, &kmsg.OffsetCommitRequest{
			Version: 9, Group: "g", MemberID: "0", Generation: threads[0].epoch,
			Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}},
			},
		}))
	}
	if r.advance(r.now.Add(10 * time.Second)); fmt.Sprint(r.s.partitionsOf("g")) != "[in-0]" {
		t.Errorf("offsets %v, want only that of the source topic", r.s.partitionsOf("g"))
	}
	if r.advance(r.now.Add(time.Minute)); len(r.s.ListGroups(r.now, nil, nil)) > 0 {
		t.Error("the empty group has not expired")
	}
}

func TestHostileTopologiesAreBounded(t *testing.T) {
	t.Parallel()
	many := func(n int, sub func(i int) requestSubtopology) (list []requestSubtopology) {
		for i := range n {
			list = append(list, sub(i))
			list[i].SubtopologyID = fmt.Sprint(i)
		}
		return list
	}
	reader := func(int) requestSubtopology { return requestSubtopology{SourceTopics: []string{"in"}} }
	ring := func(i int) requestSubtopology {
		return requestSubtopology{
			RepartitionSourceTopics: []kmsg.TopicInfo{{Topic: fmt.Sprint("r", i)}},
			RepartitionSinkTopics:   []string{fmt.Sprint("r", (i+1)%5000)},
		}
	}
	fed := many(5000, ring)
	fed[77].SourceTopics = []string{"in"}
	index := many(1, reader)
	index[0].CopartitionGroups = []kmsg.StreamsGroupHeartbeatRequestTopologySubtopologyCopartitionGroup{
		{SourceTopics: []int16{1}},
	}
	wide := make([]requestSubtopology, 1)
	for i := range 400 {
		wide[0].RepartitionSourceTopics = append(wide[0].RepartitionSourceTopics,
			kmsg.TopicInfo{Topic: fmt.Sprintf("%0249d", i), NumPartitions: 1000})
	}
	for want, topology := range map[string][]requestSubtopology{
		"Split the application":       many(100_000, reader),
		"has 100000 tasks":            many(20_000, reader),
		"cannot be derived":           many(5000, ring),
		"Internal topics are missing": fed,
		"names of all input":          wide,
		"reads a topic twice":         {{SourceTopics: []string{"in", "in"}}},
		"is too long":                 {{SubtopologyID: strings.Repeat("s", 256), SourceTopics: []string{"in"}}},
		"out of range":                index,
		"Two subtopologies":           {reader(0), reader(0)},
		"has 2147483647 tasks": {
			{RepartitionSourceTopics: []kmsg.TopicInfo{{Topic: "r", NumPartitions: math.MaxInt32}}},
		},
	} {
		r, threads := streamsRig(Config{}, 1, func() bool { return false })
		got := ""
		value := NewStreamsTopology(&kmsg.StreamsGroupHeartbeatRequestTopology{Subtopologies: topology})
		if err := value.validate(); err != nil {
			got = err.Error()
		} else {
			threads[0].heartbeat(r, topology)
			got = fmt.Sprint(threads[0].reply.Response.Status)
		}
		if !strings.Contains(got, want) || len(threads[0].running) > 0 {
			t.Errorf("got %.200s and %d tasks, want %q", got, len(threads[0].running), want)
		}
	}
	r, threads := streamsRig(Config{Memory: &timeline.Memory{Max: 1 << 20}}, 1, func() bool { return false })
	threads[0].heartbeat(r, many(1500, reader))
	if !errors.Is(threads[0].reply.Err, ErrGroupMaxSizeReached) || len(r.log) > 0 {
		t.Errorf("tasks beyond the memory limit: got %v and %d records", threads[0].reply.Err, len(r.log))
	}
}

// Many groups can join while the memory is free, because tasks are assigned only after the initial delay.
func TestStreamsTasksWaitForMemory(t *testing.T) {
	t.Parallel()
	memory := &timeline.Memory{Max: 1 << 20}
	r, threads := streamsRig(Config{Memory: memory}, 1, func() bool { return false })
	topology := []requestSubtopology{{SourceTopics: []string{"in"}}}
	r.s.config.StreamsSettings = func(*metadata.Image, string) StreamsSettings {
		return StreamsSettings{ConsumerSettings: defaultConsumerSettings, InitialDelay: time.Second}
	}
	threads[0].heartbeat(r, topology)
	r.now, memory.Max = r.now.Add(time.Second), memory.Bytes()
	if threads[0].heartbeat(r, topology); len(threads[0].running) > 0 || threads[0].reply.Err != nil {
		t.Fatalf("without memory: %d tasks, %v", len(threads[0].running), threads[0].reply.Err)
	}
	memory.Max = 1 << 20
	if threads[0].heartbeat(r, topology); len(threads[0].running) == 0 {
		t.Errorf("with memory: %+v", threads[0].reply)
	}
}

// Members take their tasks in later heartbeats, which are not checked against the limit.
func TestStreamsAssignmentReservesMemoryForAllTasks(t *testing.T) {
	t.Parallel()
	memory := &timeline.Memory{Max: 1 << 30}
	r, threads := streamsRig(Config{Memory: memory}, 10, func() bool { return false })
	r.setTopics([]string{"in:5000"})
	r.s.config.StreamsSettings = func(*metadata.Image, string) StreamsSettings {
		return StreamsSettings{ConsumerSettings: defaultConsumerSettings, InitialDelay: time.Second}
	}
	topology := []requestSubtopology{{SourceTopics: []string{"in"}}}
	for _, c := range threads {
		c.heartbeat(r, topology)
	}
	before := memory.Bytes()
	r.now = r.now.Add(time.Second)
	if threads[0].heartbeat(r, topology); memory.Bytes()-before < 5000*heldTaskSize {
		t.Errorf("%d bytes are charged for 5000 tasks", memory.Bytes()-before)
	}
	for range 3 * len(threads) {
		r.now = r.now.Add(time.Minute)
		r.apply(r.s.Tick(r.now))
	}
	if memory.Bytes() > before {
		t.Errorf("%d bytes are charged after all sessions have expired, and %d before the assignment",
			memory.Bytes(), before)
	}
}

// For this topology, Kafka's coordinator creates "grouped" with 4 partitions and the classic protocol with 8.
func TestExistingRepartitionTopicMayFollowAnySource(t *testing.T) {
	t.Parallel()
	topology := &StreamsTopologyValue{Subtopologies: []Subtopology{
		{
			ID: "0", Sources: []string{"a"}, RepartitionSources: []InternalTopic{{Name: "rekeyed"}},
			Copartitions:     []CopartitionGroup{{Sources: []int16{0}, RepartitionSources: []int16{0}}},
			RepartitionSinks: []string{"grouped"},
		},
		{ID: "1", Sources: []string{"b"}, RepartitionSinks: []string{"rekeyed"}},
		{ID: "2", RepartitionSources: []InternalTopic{{Name: "grouped"}}, Changelogs: []InternalTopic{{Name: "log"}}},
	}}
	for topics, ready := range map[string]bool{
		"rekeyed:4 grouped:4 log:4": true, "rekeyed:4 grouped:8 log:8": true,
		"rekeyed:8 grouped:8 log:8": false, "rekeyed:4 grouped:4 log:8": false, "rekeyed:4 grouped:3 log:3": false,
	} {
		r := newRig(Config{})
		r.setTopics(strings.Fields("a:4 b:8 " + topics))
		if problem := newLayout(r.image, topology).problem; (problem == nil) != ready {
			t.Errorf("%s: status %v, want ready=%v", topics, problem, ready)
		}
	}
}

// Active tasks are balanced, replicas of a task are in different processes and zones, and an assignment without a
// change of members moves no active task.
func TestStreamsAssignorBalancesAndSticks(t *testing.T) {
	t.Parallel()
	for seed := range uint64(60) {
		random := rand.New(rand.NewPCG(seed, 0))
		tasks := func(id string) (list []task) {
			for p := range random.Int32N(30) {
				list = append(list, task{id, p})
			}
			return list
		}
		stateful, stateless, standbys := tasks("0"), tasks("1"), random.IntN(3)
		var members []taskAssignee
		processes, zones := map[string]bool{}, map[string]bool{}
		for range 1 + random.IntN(12) {
			p := random.IntN(6)
			m := taskAssignee{process: fmt.Sprint(p), tags: []string{fmt.Sprint(p % 3)}}
			members, processes[m.process], zones[m.tags[0]] = append(members, m), true, true
			sets := assignTasks(members, stateful, stateless, standbys)
			var loads []int
			active, inProcess, inZone, total := map[task]bool{}, map[string]bool{}, map[string]bool{}, 0
			for i, set := range sets {
				members[i].previous, loads = set, append(loads, 0)
				for task := range set {
					total, inProcess[fmt.Sprint(task.task, members[i].process)] = total+1, true
					inZone[fmt.Sprint(task.task, members[i].tags)] = true
					if task.role == activeRole {
						active[task.task] = true
						loads[i]++
					}
				}
			}
			want := len(stateless) + len(stateful)*min(1+standbys, len(processes))
			if len(active) != len(stateful)+len(stateless) || total != want || len(inProcess) != want ||
				len(inZone) != len(stateless)+len(stateful)*min(1+standbys, len(zones)) ||
				slices.Max(loads)-slices.Min(loads) > 2 {
				t.Fatalf("seed %d: loads %v, %d of %d replicas, %d in distinct zones",
					seed, loads, total, want, len(inZone))
			}
			for i, set := range assignTasks(members, stateful, stateless, standbys) {
				if moved := set.without(sets[i]).lists(false).Active; moved != nil {
					t.Fatalf("seed %d: %v moved without a cause", seed, moved)
				}
			}
		}
	}
}

func TestStreamsStandbyTakesOverFromALostProcess(t *testing.T) {
	t.Parallel()
	stateful := []task{{"0", 0}, {"0", 1}, {"0", 2}}
	members := []taskAssignee{{process: "a"}, {process: "b"}, {process: "c"}}
	for i, set := range assignTasks(members, stateful, nil, 1) {
		members[i].previous = set
	}
	for i, set := range assignTasks(members[1:], stateful, nil, 1) {
		for task := range set {
			_, wasActive := members[i+1].previous[task]
			_, wasStandby := members[i+1].previous[roleTask{task.task, standbyRole}]
			if task.role == activeRole && !wasActive && !wasStandby {
				t.Errorf("%v became active on a process without its state", task.task)
			}
		}
	}
}
