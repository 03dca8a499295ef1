package config

import (
	"strings"
	"testing"
)

func TestAValueWithAUnitIsKafkasNumberAndBack(t *testing.T) {
	for _, c := range []struct{ name, entered, plain, shown string }{
		{"retention.ms", "7d", "604800000", "7d"},
		{"retention.ms", " 1d12h ", "129600000", "36h"},
		{"retention.ms", "1.5s", "1500", "1.5s"},
		{"retention.ms", "604800000", "604800000", "7d"},
		{"retention.ms", "unlimited", "-1", "unlimited"},
		{"retention.ms", maxLong, maxLong, maxLong},
		{"flush.ms", "unlimited", maxLong, "unlimited"},
		{"local.retention.ms", "-2", "-2", "-2"},
		{"log.retention.hours", "2d", "48", "2d"},
		{"offsets.retention.minutes", "30d", "43200", "30d"},
		{"retention.bytes", "10GB", "10000000000", "10GB"},
		{"retention.bytes", "4.1 GB", "4100000000", "4100MB"},
		{"segment.bytes", "1GiB", "1073741824", "1GiB"},
		{"max.message.bytes", "1048588", "1048588", "1048588"},
		{"producer_byte_rate", "10MiB", "10485760", "10MiB/s"},
		{"balancer.move.rate", "50MB/s", "50000000", "50MB/s"},
		{"connection_creation_rate", "1000", "1000", "1000"},
		{"cluster.name", "7d", "7d", "7d"},
		{"log.retention.ms", "${env:RETENTION}", "${env:RETENTION}", "${env:RETENTION}"},
	} {
		plain, err := PlainValue(c.name, c.entered)
		if shown := ReadableValue(c.name, plain); err != nil || plain != c.plain || shown != c.shown {
			t.Errorf("%s=%s: got %q, shown as %q, and %v; want %q and %q", c.name, c.entered, plain, shown, err, c.plain, c.shown)
		}
	}
}

func TestAWrongUnitIsRejectedWithAnExample(t *testing.T) {
	for setting, want := range map[string]string{
		"retention.ms=10GB": "7d, or unlimited", "retention.ms=7days": "such as 30s", "retention.ms=-1ms": "positive",
		"retention.ms=100us": "multiple of 1ms", "retention.ms=9999999d": "such as 30s", "log.retention.hours=30m": "multiple of 1h",
		"retention.bytes=7d": "10GB", "retention.bytes=-1GB": "10GB", "retention.bytes=99999999TB": "10GB",
		"segment.ms=unlimited": "such as 30s", "producer_byte_rate=10Mb": "10MB/s",
	} {
		name, value, _ := strings.Cut(setting, "=")
		if plain, err := PlainValue(name, value); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %q and %v, want an error with %q", setting, plain, err, want)
		}
	}
}

func TestEveryDefaultCanBeEnteredAsItIsShown(t *testing.T) {
	for _, defs := range [][]*Def{BrokerDefs(), TopicDefs(), GroupDefs()} {
		for _, d := range defs {
			if isNumber := d.Type == Int || d.Type == Long || d.Type == Short || d.Type == Double; !isNumber {
				if got, err := PlainValue(d.Name, "7d"); got != "7d" {
					t.Errorf("%s is no number, but its name has a unit: got %q and %v for 7d", d.Name, got, err)
				}
			}
			if d.Default == nil {
				continue
			}
			if got, err := PlainValue(d.Name, ReadableValue(d.Name, *d.Default)); got != *d.Default {
				t.Errorf("%s: got %q and %v, want %q", d.Name, got, err, *d.Default)
			}
		}
	}
}

func TestANodeTakesUnitsFromEverySource(t *testing.T) {
	b, _, err := Parse(Sources{
		DataDir: "d", File: "log.retention.hours=2d", Env: []string{"STELE_LOG_SEGMENT_BYTES=64MiB"}, Set: []string{"log.roll.ms=1h"},
	})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"log.retention.hours": "48", "log.segment.bytes": "67108864", "log.roll.ms": "3600000"} {
		if got, _ := b.Given(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}
