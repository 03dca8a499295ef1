package group

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func TestStoredUptimeTellsAServiceFromAJob(t *testing.T) {
	type run struct{ down, up time.Duration }
	const minute, hour = time.Minute, time.Hour
	for name, c := range map[string]struct {
		runs   []run
		steady bool
	}{
		"a service":                            {[]run{{0, 3 * minute}}, true},
		"an experiment":                        {[]run{{0, 2 * minute}}, false},
		"a service in a crash loop":            {[]run{{0, 3 * minute}, {5 * minute, 0}, {5 * minute, 0}}, true},
		"a service after an outage":            {[]run{{0, 3 * hour}, {hour, 0}}, true},
		"a service whose offsets were set":     {[]run{{0, 0}, {24 * hour, 3 * minute}}, true},
		"an old service after an outage":       {[]run{{0, 500 * hour}, {12 * hour, 0}}, true},
		"a nightly job":                        {[]run{{0, hour}, {23 * hour, hour}}, false},
		"a job that starts every five minutes": {[]run{{0, 2 * minute}, {3 * minute, 2 * minute}, {3 * minute, 2 * minute}}, false},
	} {
		now := time.UnixMilli(1_700_000_000_000)
		stored := &OffsetCommitValue{CommitTimestamp: now.UnixMilli(), ExpireTimestamp: -1, TopicID: [16]byte{1}}
		for _, r := range c.runs {
			member := commitTimes{first: now.Add(r.down)}
			for up := time.Duration(0); up <= r.up; up += 30 * time.Second {
				now = member.first.Add(up)
				stored.NetUptimeMs = stored.uptimeAt(now, &member)
				stored.CommitTimestamp = now.UnixMilli()
			}
		}
		// Compaction leaves only the last record for the next coordinator.
		key, value, err := EncodeRecord(&OffsetCommitRecord{Group: "g", Topic: "t", Value: stored})
		if err != nil {
			t.Fatal(err)
		}
		last, err := DecodeRecord(key, value)
		if err != nil {
			t.Fatal(err)
		}
		r := newRig(Config{})
		var fx Effects
		fx.Append(last)
		r.apply(fx)
		r.load()
		netMs := r.s.Progress(now, "g").Uptime.NetMs
		if steady := netMs >= extension.SteadyUptime.Milliseconds(); steady != c.steady {
			t.Errorf("%s: got a net uptime of %d ms, want steady to be %v", name, netMs, c.steady)
		}
	}
}

// commitWithoutMember commits an offset of group g in topic T, and returns the events.
func (r *shareRig) commitWithoutMember(partition int32, offset int64) []events.Entry {
	fx := r.s.OffsetCommit(r.now, 1, RequestContext{}, &kmsg.OffsetCommitRequest{
		Group: "g", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
			{Topic: "T", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, Offset: offset}}},
		},
	})
	r.write(fx)
	return fx.Notes
}

func TestANightlyJobIsNeverSteadyAgainEvenInNewPartitions(t *testing.T) {
	r := newShareRig()
	for night := range int32(5) {
		for minute := range int64(10) {
			r.now = r.now.Add(time.Minute)
			r.commitWithoutMember(night/2, minute)
			if netMs := r.s.uptime(r.now, "g").NetMs; night > 0 && netMs >= 0 {
				t.Fatalf("night %d: got a net uptime of %d ms, want a negative one", night, netMs)
			}
		}
		r.now = r.now.Add(24 * time.Hour)
	}
}

func TestResetsInARowAreRecordedButNotEveryCommitWithoutMember(t *testing.T) {
	for protocolType, want := range map[string]int{consumerProtocolType: 9, "": 0} {
		r := newShareRig()
		r.s.Replay(r.end, -1, &GroupMetadataRecord{Group: "g", Value: &GroupMetadataValue{ProtocolType: protocolType}})
		r.end++
		got := 0
		for offset := range int64(200) {
			got += len(r.commitWithoutMember(0, offset))
		}
		if got != want {
			t.Errorf("protocol type %q: got %d events, want %d", protocolType, got, want)
		}
	}
}

func TestAShareGroupIsUpWhileItHasMembers(t *testing.T) {
	r := newShareRig()
	for _, want := range []time.Duration{10 * time.Minute, minNetUptime + 10*time.Minute} {
		r.heartbeat(0)
		r.now = r.now.Add(10 * time.Minute)
		r.heartbeat(leaveEpoch)
		r.now = r.now.Add(24 * time.Hour)
		if got := r.s.Progress(r.now, "g").Uptime; got.NetMs != want.Milliseconds() {
			t.Errorf("got %+v, want a net uptime of %v", got, want)
		}
	}
}

func TestEveryOffsetThatAToolSetsIsRecordedWithUserAndHost(t *testing.T) {
	for _, isTool := range []bool{true, false} {
		r := newShareRig()
		r.commitWithoutMember(0, 5) // partition 1 has no offset
		client := RequestContext{ClientHost: "/10.0.0.1", Principal: "User:ann", IsAdminTool: isTool}
		skip := r.s.TxnOffsetCommit(r.now, 1, client, &kmsg.TxnOffsetCommitRequest{
			Group: "g", Generation: -1, Topics: []kmsg.TxnOffsetCommitRequestTopic{
				{Topic: "T", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 6}, {Partition: 1, Offset: 6}}},
			},
		})
		reset := r.s.OffsetCommit(r.now, 2, client, &kmsg.OffsetCommitRequest{
			Group: "g", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: "T", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 6}, {Partition: 1, Offset: 6}}},
			},
		})
		want := 0
		if isTool {
			want = 2
		}
		for _, notes := range [][]events.Entry{skip.Notes, reset.Notes} {
			if len(notes) != want {
				t.Errorf("%+v: got %+v, want %d events", client, notes, want)
			}
			for _, e := range notes {
				if !strings.Contains(e.Cause, "User:ann") || !strings.Contains(e.Actor, "10.0.0.1") {
					t.Errorf("got %+v, want the user and the host", e)
				}
			}
		}
	}
}
