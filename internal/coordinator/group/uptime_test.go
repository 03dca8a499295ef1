package group

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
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
