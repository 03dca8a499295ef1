package group

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestStreamsHeartbeatValidation(t *testing.T) {
	t.Parallel()
	type (
		request = kmsg.StreamsGroupHeartbeatRequest
		tag     = kmsg.StreamsGroupHeartbeatRequestClientTag
	)
	s := newStreamsScript()
	check := func(name, args string, change func(*request), want string) {
		t.Helper()
		req := s.request(parseStep("beat a " + args))
		if change != nil {
			change(req)
		}
		err := ValidateStreamsHeartbeat(req, NewStreamsTopology(req.Topology))
		if (want == "" && err != nil) ||
			(want != "" && (!errors.Is(err, ErrInvalidRequest) || !strings.Contains(err.Error(), want))) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
	for args, want := range map[string]string{
		"": "", "instance=i rack=r port=1 tags=k:v": "", "epoch=1": "", "epoch=1 owned=0_0,0_1s,0_2w": "",
		"epoch=-1": "", "epoch=-2 instance=i": "",
		"id=": "MemberId", "g=": "GroupId", "instance=": "InstanceId can't be empty", "rack=": "RackId",
		"rebalance=-1": "RebalanceTimeoutMs", "epoch=-2": "InstanceId can't be null", "epoch=-3": "less than -2",
	} {
		check(args, args, nil, want)
	}
	one := []kmsg.TaskIDs{{SubtopologyID: "0", Partitions: []int32{0}}}
	for i, c := range []struct {
		args, want string
		change     func(*request)
	}{
		{"", "all null", func(r *request) { r.StandbyTasks = nil }},
		{"", "all null", func(r *request) { r.WarmupTasks = nil }},
		{"epoch=1", "all null", func(r *request) { r.ActiveTasks = one }},
		{"", "must be empty", func(r *request) { r.ActiveTasks, r.StandbyTasks, r.WarmupTasks = nil, nil, nil }},
		{"", "must be empty", func(r *request) { r.ActiveTasks = one }},
		{"", "must be empty", func(r *request) { r.StandbyTasks = one }},
		{"", "must be empty", func(r *request) { r.WarmupTasks = one }},
		{"", "Topology must", func(r *request) { r.Topology = nil }},
		{"", "Topology must", func(r *request) { r.MemberEpoch = 1 }},
		{"", "Regular expressions", func(r *request) { r.Topology.Subtopologies[0].SourceTopicRegex = []string{"."} }},
	} {
		check(fmt.Sprint("case ", i), c.args, c.change, c.want)
	}

	text := func(n int) string { return strings.Repeat("x", n) }
	for name, c := range map[string]struct {
		limit int
		set   func(r *request, n int)
	}{
		"group":       {math.MaxInt16, func(r *request, n int) { r.Group = text(n) }},
		"member":      {math.MaxInt16, func(r *request, n int) { r.MemberID = text(n) }},
		"instance":    {math.MaxInt16, func(r *request, n int) { r.InstanceID = new(text(n)) }},
		"rack":        {math.MaxInt16, func(r *request, n int) { r.RackID = new(text(n)) }},
		"host":        {255, func(r *request, n int) { r.UserEndpoint.Host = text(n) }},
		"process":     {255, func(r *request, n int) { r.ProcessID = new(text(n)) }},
		"tag key":     {255, func(r *request, n int) { r.ClientTags = []tag{{Key: text(n)}} }},
		"tag value":   {255, func(r *request, n int) { r.ClientTags = []tag{{Value: text(n)}} }},
		"tags":        {100, func(r *request, n int) { r.ClientTags = make([]tag, n) }},
		"task":        {255, func(r *request, n int) { r.WarmupTasks = []kmsg.TaskIDs{{SubtopologyID: text(n)}} }},
		"task offset": {255, func(r *request, n int) { r.TaskOffsets = []kmsg.TaskOffset{{SubtopologyID: text(n)}} }},
		"tasks and offsets": {4 * maxTopologyTasks, func(r *request, n int) {
			r.ActiveTasks, r.StandbyTasks = []kmsg.TaskIDs{{Partitions: make([]int32, n-3)}}, []kmsg.TaskIDs{{}}
			r.TaskOffsets, r.TaskEndOffsets = []kmsg.TaskOffset{{}}, []kmsg.TaskOffset{{}}
		}},
	} {
		want := "too long"
		if name == "tasks and offsets" {
			want = "more tasks"
		}
		check(name+" at the limit", "epoch=1 owned=- port=1", func(r *request) { c.set(r, c.limit) }, "")
		check(name+" above the limit", "epoch=1 owned=- port=1", func(r *request) { c.set(r, c.limit+1) }, want)
	}
}

func TestStreamsTopologyValidation(t *testing.T) {
	t.Parallel()
	const valid = "0 sources=a repartitions=r:2 changelogs=log copartition=a,r"
	type value = StreamsTopologyValue
	copartition := func(c CopartitionGroup) func(*value) {
		return func(v *value) { v.Subtopologies[0].Copartitions[0] = c }
	}
	setting := func(n int) func(*value) {
		return func(v *value) { v.Subtopologies[0].Changelogs[0].Configs[0].Value = strings.Repeat("x", n) }
	}
	for i, c := range []struct {
		topology, want string
		change         func(*value)
	}{
		{valid, "", nil},
		{"0 repartitions=r:1", "", nil},
		{"1 repartitions=r; 0 sources=a sinks=r", "", nil},
		{"0 sources=a repartitions=q sinks=r; 1 repartitions=r sinks=q", "", nil},
		{strings.Repeat("s", 255) + " sources=a", "", nil},
		{strings.Repeat("s", 256) + " sources=a", "too long", nil},
		{valid, "", setting(math.MaxInt16)},
		{valid, "too long", setting(math.MaxInt16 + 1)},
		{valid, "epoch is negative", func(v *value) { v.Epoch = -1 }},
		{"0 sources=a; 1 sources=b; 0 sources=c", "Two subtopologies", nil},
		{"0 sinks=r", "no source topics", nil},
		{"0 sources=a,a", "twice", nil},
		{"0 sources=a repartitions=a:1", "twice", nil},
		{"0 sources=a changelogs=log:1", "undefined partition count", nil},
		{"0 sources=a repartitions=r:-1", "negative partition count", nil},
		{"0 sources=a repartitions=r", "cannot be derived", nil},
		{"0 repartitions=q sinks=r; 1 repartitions=r sinks=q", "cannot be derived", nil},
		{valid, "out of range", copartition(CopartitionGroup{Sources: []int16{-1}})},
		{valid, "out of range", copartition(CopartitionGroup{Sources: []int16{1}})},
		{valid, "out of range", copartition(CopartitionGroup{SourceRegexes: []int16{0}})},
		{valid, "out of range", copartition(CopartitionGroup{RepartitionSources: []int16{1}})},
	} {
		v := NewStreamsTopology(streamsTopologyOf(c.topology))
		if c.change != nil {
			c.change(v)
		}
		err := v.validate()
		if (c.want == "" && err != nil) ||
			(c.want != "" && (!errors.Is(err, ErrInvalidTopology) || !strings.Contains(err.Error(), c.want))) {
			t.Errorf("case %d, %.80s: got %v, want %q", i, c.topology, err, c.want)
		}
	}
	if topics := NewStreamsTopology(nil).Topics(); topics != nil {
		t.Errorf("no topology has the topics %v", topics)
	}
}

func TestStreamsPartitionCounts(t *testing.T) {
	t.Parallel()
	changelogs := func(n int) string { return strings.Repeat("log,", n-1) + "log" }
	for _, c := range []struct{ name, topology, existing, want string }{
		{"a task for each partition of the largest input", "0 sources=a,b; 1 sources=a", "", "map[0:3 1:2]"},
		{
			"repartition topics follow the largest upstream input",
			"0 sources=a sinks=r; 1 sources=b sinks=r; 2 repartitions=r sinks=q; 3 repartitions=q changelogs=log", "",
			"map[0:2 1:3 2:3 3:3] create log:3 q:3 r:3",
		},
		{
			"a fixed count is kept and passed on",
			"0 sources=b sinks=r; 1 repartitions=r:1 sinks=q; 2 repartitions=q", "", "map[0:3 1:1 2:1] create q:1 r:1",
		},
		{
			"a shared changelog follows the most tasks",
			"0 sources=b changelogs=log; 1 sources=a changelogs=log", "", "map[0:3 1:2] create log:3",
		},
		{
			"copartitioned with a source", "0 sources=b sinks=r; 1 sources=a repartitions=r copartition=a,r", "",
			"map[0:3 1:2] create r:2",
		},
		{
			"copartitioned with a fixed count", "0 sources=b sinks=r; 1 repartitions=r,q:1 copartition=r,q", "",
			"map[0:3 1:1] create q:1 r:1",
		},
		{
			"copartitioned without a fixed count",
			"0 sources=a sinks=r; 1 sources=b sinks=q; 2 repartitions=q,r copartition=q,r", "",
			"map[0:2 1:3 2:3] create q:3 r:3",
		},
		{
			"an existing count of another input is kept", "0 sources=a,b sinks=r; 1 repartitions=r", "r:2",
			"map[0:3 1:2]",
		},
		{
			"an existing count does not replace a fixed one", "0 sources=a sinks=r; 1 repartitions=r:3", "r:2",
			"2: Existing topic r has different number of partitions: expected 3, found 2",
		},
		{
			"a wrong count precedes missing topics", "0 sources=a changelogs=absent,log", "log:3",
			"2: Existing topic log has different number of partitions: expected 2, found 3",
		},
		{
			"unequal sources", "0 sources=a,b copartition=a,b; 1 sources=b,a copartition=b,a", "",
			"2: Topics a and b must be copartitioned, but have 2 and 3 partitions.",
		},
		{
			"unequal source and fixed count", "0 sources=a repartitions=r:3 copartition=a,r", "",
			"2: Topics a and r must be copartitioned, but have 2 and 3 partitions.",
		},
		{"missing sources", "0 sources=z,a,y; 1 sources=x,y", "", "1: Source topics x, y, z are missing."},
		{
			"many missing sources", "0 sources=v,w,x,y,z", "",
			"1: Source topics v, w, x and 2 additional topics are missing.",
		},
		{
			"at the limits", "0 repartitions=r:50000 changelogs=" + changelogs(9), "",
			"map[0:50000] create log:50000 r:50000",
		},
		{
			"too many tasks", "0 repartitions=r:49999; 1 sources=a", "",
			"2: The topology has 50001 tasks and 50001 partitions, but the limits are 50000 and 500000.",
		},
		{
			"too many partitions", "0 sources=a repartitions=r:50000 changelogs=" + changelogs(9), "",
			"2: The topology has 50000 tasks and 500002 partitions, but the limits are 50000 and 500000.",
		},
	} {
		r := newRig(Config{})
		r.setTopics(strings.Fields("a:2 b:3 " + c.existing))
		l := newLayout(r.image, NewStreamsTopology(streamsTopologyOf(c.topology)))
		got := fmt.Sprint(l.tasks)
		if l.missing != nil {
			got += " create"
			for _, topic := range l.missing {
				got += fmt.Sprintf(" %s:%d", topic.Name, topic.Partitions)
			}
		} else if l.problem != nil {
			got = fmt.Sprintf("%d: %s", l.problem.StatusCode, l.problem.StatusDetail)
		}
		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// A heartbeat is charged for what it adds, and is rejected without records if that does not fit.
func TestStreamsGrowthIsAdmittedAndCharged(t *testing.T) {
	t.Parallel()
	const size = 20_000
	long := strings.Repeat("x", size)
	tags := strings.Repeat("k:"+long[:199]+",", 99) + "k:v"
	for name, steps := range map[string][]string{
		"group id":                 {"beat a g=" + long},
		"member id":                {"beat a id=" + long},
		"id of a restarted member": {"beat a instance=i", "beat a instance=i epoch=-2", "beat b instance=i id=" + long},
		"rack":                     {"beat a rack=" + long},
		"new rack":                 {"beat a", "beat a rack=" + long},
		"new tags":                 {"beat a", "beat a tags=" + tags},
		"topology":                 {"topology 0 sources=in sinks=" + long, "beat a"},
		"new topology":             {"beat a", "beat a epoch=-1", "topology 0 sources=in sinks=" + long, "beat a"},
		"tasks":                    {"topics in:200", "beat a"},
	} {
		try := func(free int64) (growth int64, records int, err error) {
			s := newStreamsScript()
			s.run(steps[:len(steps)-1]...)
			s.run(fmt.Sprint("free ", free))
			bytes, start := s.config.Memory.Bytes(), len(s.log)
			s.run(steps[len(steps)-1])
			return s.config.Memory.Bytes() - bytes, len(s.log) - start, s.reply.Err
		}
		growth, _, err := try(1 << 30)
		if err != nil || growth < size {
			t.Errorf("%s: %d bytes are charged, error %v", name, growth, err)
		}
		if _, _, err := try(growth * 5 / 4); err != nil {
			t.Errorf("%s with enough memory: %v", name, err)
		}
		if _, records, err := try(growth / 3); !errors.Is(err, ErrGroupMaxSizeReached) || records > 0 {
			t.Errorf("%s without enough memory: %v and %d records", name, err, records)
		}
	}
}

// State that is already charged needs no more memory, and a heartbeat does not fail for optional state.
func TestStreamsMembersKeepWorkingWithoutMemory(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ steps, want string }{
		"idle member":       {"beat a rack=r;free 0;beat a", "a <- epoch=2"},
		"reassignment":      {"beat a;free 0;settings standbys=1;beat a", "a <- epoch=3"},
		"after a load":      {"beat a;load;free 0;settings standbys=1;beat a", "a <- epoch=3"},
		"more partitions":   {"beat a;free 0;topics in:3;beat a", "raise group.coordinator.max.bytes"},
		"restart":           {"topics in:200;beat a;beat a epoch=-1;free 8000;beat b", "b <- epoch=4"},
		"second member":     {"topics in:200;settings delay=9;beat a;free 8000;beat b", "b <- epoch=1"},
		"topology waits":    {"topics in:200;topology 0 sources=in changelogs=log;free 8000;beat a", "a <- epoch=2"},
		"offsets dropped":   {"beat a;free 0;beat a offsets=0_0;describe-streams", "process=a\n"},
		"offsets replaced":  {"beat a offsets=0_0;free 0;beat a offsets=0_1;describe-streams", "offsets=[0_1=7]"},
		"offsets preserved": {"beat a ends=0_0;free 0;beat a ends=0_0,0_1;describe-streams", "ends=[0_0=7]"},
	} {
		s, steps := newStreamsScript(), strings.Split(c.steps, ";")
		s.run(steps[:len(steps)-1]...)
		if got := s.run(steps[len(steps)-1]); !strings.Contains(got, c.want) || s.reply.Err != nil {
			t.Errorf("%s: got %.500s, want %q", name, got, c.want)
		}
	}
}

func TestStreamsSoftStateIsChargedAndReleased(t *testing.T) {
	t.Parallel()
	s := newStreamsScript()
	s.run("beat a")
	before, id := s.config.Memory.Bytes(), strings.Repeat("s", 200)
	s.run("beat a offsets=" + id + "_0 ends=" + id + "_0")
	if growth := s.config.Memory.Bytes() - before; growth <= int64(2*len(id)) {
		t.Errorf("%d bytes are charged for two offsets of subtopologies with %d bytes", growth, len(id))
	}
	for _, steps := range []string{"resign;load", "beat a;beat a epoch=-1;delete d;at 45000"} {
		s.run(strings.Split(steps, ";")...) // the rig recounts the memory after each step
	}
	if n := s.config.Memory.Bytes(); n != 0 || len(s.s.soft.streams)+len(s.s.replicated.streams) > 0 {
		t.Errorf("%d bytes remain after the group was deleted", n)
	}
}

// Each part of a record adds more than its strings to the size estimate.
func TestStreamsSizeEstimatesCoverEachPart(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 1000)
	topology := func(subs ...Subtopology) int64 {
		return topologyBytes(struct{}{}, &StreamsTopologyValue{Subtopologies: subs})
	}
	sub := func(s Subtopology) int64 { return topology(s) - topology(Subtopology{}) }
	target := func(id string, tasks ...StreamsTasks) int64 {
		return streamsTargetBytes(id, &StreamsAssignment{Standby: tasks}) - streamsTargetBytes("", &StreamsAssignment{})
	}
	current := func(id string, v StreamsCurrentValue) int64 {
		return streamsCurrentBytes(id, &v) - streamsCurrentBytes("", &StreamsCurrentValue{})
	}
	member := func(id string, v StreamsMemberValue) int64 {
		return streamsMemberBytes(id, &v) - streamsMemberBytes("", &StreamsMemberValue{})
	}
	ten, topics := []StreamsTasks{{Partitions: make([]int32, 10)}}, []InternalTopic{{}}
	for name, c := range map[string]struct{ got, least int64 }{
		"subtopology":      {topology(Subtopology{}) - topology(), 150},
		"source":           {sub(Subtopology{Sources: []string{""}}), 16},
		"sink":             {sub(Subtopology{RepartitionSinks: []string{""}}), 16},
		"copartition":      {sub(Subtopology{Copartitions: []CopartitionGroup{{}}}), 72},
		"changelog":        {sub(Subtopology{Changelogs: topics}), 48},
		"repartition":      {sub(Subtopology{RepartitionSources: topics}), 48},
		"topic settings":   {sub(Subtopology{Changelogs: []InternalTopic{{Configs: make([]KeyValue, 100)}}}), 3200},
		"id of a target":   {target(long), 1000},
		"subtopology id":   {target("", StreamsTasks{Subtopology: long}), 1000},
		"target tasks":     {target("", StreamsTasks{Partitions: make([]int32, 100)}), 400},
		"id of a current":  {current(long, StreamsCurrentValue{}), 1000},
		"assigned tasks":   {current("", StreamsCurrentValue{Active: ten}), 10 * heldTaskSize},
		"revoking tasks":   {current("", StreamsCurrentValue{RevokingActive: ten}), 10 * heldTaskSize},
		"id of a member":   {member(long, StreamsMemberValue{}), 1000},
		"tags of a member": {member("", StreamsMemberValue{Tags: make([]KeyValue, 10)}), 320},
	} {
		if c.got < c.least {
			t.Errorf("%s: %d bytes, want at least %d", name, c.got, c.least)
		}
	}
}

func TestStreamsResponseHasKafkasWarmupParameters(t *testing.T) {
	t.Parallel()
	s := newStreamsScript()
	s.s.config.StreamsSettings = nil
	s.run("beat a")
	if r := s.reply.Response; r.TaskOffsetIntervalMillis != 60_000 || r.AcceptableRecoveryLag != 10_000 ||
		r.HeartbeatIntervalMillis != 5000 || r.Status == nil {
		t.Errorf("join: %+v", r)
	}
	if s.run("beat a epoch=-1"); s.reply.Response.AcceptableRecoveryLag != -1 {
		t.Errorf("leave: %+v", s.reply.Response)
	}
}

// Kafka does not sort the subtopologies of a record.
func TestStreamsTopologyRecordIsSortedWhenRead(t *testing.T) {
	t.Parallel()
	key, value, err := EncodeRecord(&GroupRecord[StreamsTopologyValue]{
		recordTypeStreamsTopology, "g", &StreamsTopologyValue{Subtopologies: []Subtopology{{ID: "1"}, {ID: "0"}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	rec, err := DecodeRecord(key, value)
	if err != nil {
		t.Fatal(err)
	}
	subs := rec.(*GroupRecord[StreamsTopologyValue]).Value.Subtopologies
	if ids := convert(subs, func(s Subtopology) string { return s.ID }); !slices.Equal(ids, []string{"0", "1"}) {
		t.Errorf("subtopologies %v", ids)
	}
}

// A write can be cut after any record, and compaction can leave any record of a deleted group.
func TestStreamsGroupRecoversFromPartialWrites(t *testing.T) {
	t.Parallel()
	whole := newStreamsScript()
	whole.run("beat a")
	for n := 1; n <= len(whole.log); n++ {
		s := newStreamsScript()
		s.log, s.hw = slices.Clone(whole.log[:n]), n
		s.run("load")
		if d := s.s.StreamsGroups().Describe("g"); (d.Err == nil) != (n > 1) ||
			(n > 2 && (d.Group.State == Stable) != (n == len(whole.log))) {
			t.Errorf("after %d records: state %q, error %v", n, d.Group.State, d.Err)
		}
		if s.run("beat a epoch=2"); n == 1 && !errors.Is(s.reply.Err, ErrUnknownMemberID) {
			t.Errorf("without a member record: %v", s.reply.Err)
		}
		if s.run("beat a epoch=0"); s.reply.Err != nil || s.assigned["a"] != "0_0,0_1" {
			t.Errorf("after %d records: tasks %s, error %v", n, s.assigned["a"], s.reply.Err)
		}

		s = newStreamsScript()
		s.log, s.hw = slices.Clone(whole.log[n-1:n]), 1
		if s.run("load"); s.s.replicated.streams["g"] == nil {
			t.Errorf("record %d alone is not kept", n)
		}
		_, member := whole.log[n-1].rec.(*MemberRecord[StreamsMemberValue])
		if listed := len(s.s.ListGroups(s.now, nil, nil)) > 0; listed && n > 1 && !member {
			t.Errorf("record %d alone is listed as a group", n)
		}
		if s.run("beat a epoch=2"); member && !errors.Is(s.reply.Err, ErrFencedMemberEpoch) {
			t.Errorf("a member without a topology: %v", s.reply.Err)
		}
	}
}

func TestStreamsGroupDeletionRemovesTargetsWithoutAMember(t *testing.T) {
	t.Parallel()
	s := newStreamsScript()
	s.run("beat a", "beat a epoch=-1")
	orphan := &MemberRecord[StreamsAssignment]{recordTypeStreamsTargetMember, "g", "gone", &StreamsAssignment{}}
	s.apply(Effects{Records: []Record{orphan}})
	if got := s.run("delete admin"); s.s.replicated.streams["g"] != nil {
		t.Errorf("records of the group remain after\n%s", got)
	}
}
