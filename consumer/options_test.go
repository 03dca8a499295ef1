package consumer

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestPropertiesSetTheirOptions(t *testing.T) {
	for property, want := range map[string]Options{
		"allow.auto.create.topics=true":              {AllowAutoCreateTopics: true},
		"auto.commit.interval.ms=1":                  {AutoCommitInterval: ms},
		"auto.offset.reset=none":                     {Reset: ResetNone},
		"bootstrap.servers=a:1, ,b:2":                {BootstrapServers: []string{"a:1", "b:2"}},
		"check.crcs=false":                           {SkipCRCs: true},
		"client.id=c":                                {ClientID: "c"},
		"client.rack=r":                              {ClientRack: "r"},
		"enable.auto.commit=false":                   {DisableAutoCommit: true},
		"enable.auto.commit=true":                    {},
		"fetch.max.bytes=1":                          {FetchMaxBytes: 1},
		"fetch.max.wait.ms=2":                        {FetchMaxWait: 2 * ms},
		"fetch.min.bytes=2147483647":                 {FetchMinBytes: 1<<31 - 1},
		"group.id=g":                                 {GroupID: "g"},
		"group.instance.id=i":                        {GroupInstanceID: "i"},
		"group.protocol=classic":                     {Protocol: ClassicProtocol},
		"group.protocol=consumer":                    {Protocol: ConsumerProtocol},
		"group.remote.assignor=range":                {RemoteAssignor: "range"},
		"heartbeat.interval.ms=3":                    {HeartbeatInterval: 3 * ms},
		"isolation.level=read_committed":             {Isolation: ReadCommitted},
		"max.partition.fetch.bytes=4":                {MaxPartitionFetchBytes: 4},
		"max.poll.interval.ms=5":                     {MaxPollInterval: 5 * ms},
		"max.poll.records=6":                         {MaxPollRecords: 6},
		"metadata.max.age.ms=7":                      {MetadataMaxAge: 7 * ms},
		"partition.assignment.strategy=sticky,range": {Assignors: []Assignor{StickyAssignor, RangeAssignor}},
		"request.timeout.ms=8":                       {RequestTimeout: 8 * ms},
		"retry.backoff.max.ms=9":                     {RetryBackoffMax: 9 * ms},
		"retry.backoff.ms=10":                        {RetryBackoff: 10 * ms},
		"session.timeout.ms=11":                      {SessionTimeout: 11 * ms},
	} {
		var o Options
		name, value, _ := strings.Cut(property, "=")
		if err := errors.Join(o.Set(name, value), o.Set(name, value)); err != nil || !reflect.DeepEqual(o, want) {
			t.Errorf("%s: %+v, %v", property, o, err)
		}
	}
	o := Options{Isolation: ReadCommitted}
	if err := o.Set("isolation.level", "read_uncommitted"); err != nil || o.Isolation != ReadUncommitted {
		t.Errorf("read_uncommitted: %v, %v", o.Isolation, err)
	}
	for _, property := range []string{
		"check.crcs=maybe", "fetch.max.bytes=0", "fetch.max.bytes=2147483648", "request.timeout.ms=0",
		"request.timeout.ms=2147483648", "max.poll.records=x", "group.protocol=share", "isolation.level=all",
		"partition.assignment.strategy=range,custom", "auto.offset.reset=P1D", "linger.ms=1",
	} {
		name, value, _ := strings.Cut(property, "=")
		if err := new(Options).Set(name, value); err == nil ||
			errors.Is(err, ErrUnknownProperty) != (name == "linger.ms") {
			t.Errorf("%s: %v", property, err)
		}
	}
}

func TestOptionDefaults(t *testing.T) {
	servers := []string{"a:1"}
	want := Options{
		BootstrapServers: servers, ClientID: "stele-consumer", Protocol: ClassicProtocol, Logger: slog.Default(),
		Assignors: []Assignor{RangeAssignor, CooperativeStickyAssignor}, AutoCommitInterval: 5 * time.Second,
		FetchMinBytes: 1, FetchMaxWait: 500 * ms, FetchMaxBytes: 50 << 20, MaxPartitionFetchBytes: 1 << 20,
		MaxPollRecords: 500, MaxPollInterval: 5 * time.Minute, SessionTimeout: 45 * time.Second,
		HeartbeatInterval: 3 * time.Second, RequestTimeout: 30 * time.Second, RetryBackoff: 100 * ms,
		RetryBackoffMax: time.Second, MetadataMaxAge: 5 * time.Minute, APITimeout: time.Minute,
	}
	o := Options{BootstrapServers: servers}
	if err := o.complete(); err != nil || !reflect.DeepEqual(o, want) {
		t.Errorf("%+v, %v", o, err)
	}
	o = Options{BootstrapServers: servers, RetryBackoff: time.Minute, Reset: ResetByDuration(0)}
	if err := o.complete(); err != nil || o.RetryBackoffMax != time.Minute {
		t.Errorf("a long retry.backoff.ms: %+v, %v", o, err)
	}
}

func TestNewRejectsInvalidOptions(t *testing.T) {
	topics, pattern := []string{"t"}, regexp.MustCompile("t")
	for i, o := range []Options{
		{}, {BootstrapServers: []string{"a:port"}}, {Protocol: "share"}, {Assignors: []Assignor{"custom"}},
		{Topics: topics}, {TopicPattern: pattern}, {GroupID: "g", Topics: topics, TopicPattern: pattern},
		{Reset: ResetByDuration(-1)}, {FetchMaxWait: -1}, {MaxPollInterval: -1}, {FetchMinBytes: -1},
		{FetchMaxBytes: -1}, {MaxPartitionFetchBytes: -1}, {MaxPollRecords: -1},
	} {
		if i > 1 {
			o.BootstrapServers = []string{"a:1"}
		}
		if c, err := New(o); err == nil {
			closed(t, c)
			t.Errorf("accepted %+v", o)
		}
	}
}

func TestResetPolicyText(t *testing.T) {
	for text, want := range map[string]string{
		"P0D": "PT0S", "p2d": "P2D", "PT24H": "P1D", "P1DT1H": "PT90000S", "PT1H9M0.5S": "PT4140.5S",

		"": "", "1D": "", "P": "", "PT": "", "P1DT": "", "PD": "", "P1": "", "P1H": "", "PT1M1H": "", "PT1S1S": "",
		"PT1.5H": "", "PT1.2.3S": "", "PT-1S": "", "P999999D": "",
	} {
		policy, err := ParseResetPolicy("by_duration:" + text)
		if got := strings.TrimPrefix(policy.String(), "by_duration:"); (err != nil) != (want == "") ||
			(err == nil && got != want) {
			t.Errorf("%q: got %s, %v, want %q", text, got, err, want)
		}
	}
}

func TestRecordHeadersAndClone(t *testing.T) {
	r := &Record{Key: []byte("k"), Value: []byte("v"), Headers: []Header{
		{[]byte("a"), []byte("1")}, {[]byte("b"), []byte("2")}, {[]byte("b"), []byte("3")},
	}}
	clone := r.Clone()
	r.Key[0], r.Value[0], r.Headers[0].Value[0] = 'x', 'x', 'x'
	got := fmt.Sprintf("%s %s %d", clone.Key, clone.Value, len(clone.Headers))
	for _, key := range []string{"a", "b", "c"} {
		value, ok := clone.Header(key)
		got += fmt.Sprintf(" %s/%t", value, ok)
	}
	if got != "k v 3 1/true 3/true /false" {
		t.Error(got)
	}
}

// A kept record costs a fraction of an allocation, and retains at most a small block.
func TestRecordCopiesShareSmallBlocks(t *testing.T) {
	for _, size := range []int{20, 1000} {
		r := &Record{Key: make([]byte, size), Value: make([]byte, size+1)}
		for range 8 {
			r.Headers = append(r.Headers, Header{[]byte("key"), []byte("value")})
		}
		var arena recordArena
		arena.clone(r, 10_000)
		if len(arena.bytes) > 16<<10 || len(arena.records) > 64 || len(arena.headers) > 256 {
			t.Errorf("blocks of %d bytes, %d records, %d headers", len(arena.bytes), len(arena.records),
				len(arena.headers))
		}
		if allocs := testing.AllocsPerRun(1, func() {
			var arena recordArena
			for left := 7; left > 0; left-- {
				arena.clone(r, left)
			}
		}); allocs > 3 {
			t.Errorf("seven records of %d bytes need %v allocations", 2*size, allocs)
		}
	}
}
