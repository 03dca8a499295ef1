package config

import (
	"strings"
	"testing"
)

func TestRemoteStorageSettingsAreCheckedAtStartup(t *testing.T) {
	const on = "remote.log.storage.system.enable=true "
	for settings, want := range map[string]string{
		on + "remote.log.storage.url=file:///mnt/tier": "",
		on: "must name the store",
		on + "remote.log.storage.url=file://mnt/tier":         "must be",
		on + "remote.log.storage.url=/mnt/tier":               "must be",
		on + "remote.log.storage.url=s3://key:secret@bucket/": "without credentials",
		"remote.log.storage.url=file:///mnt/tier":             "has no effect",
	} {
		_, _, err := Parse(Sources{Set: strings.Fields(settings)})
		if (err == nil) != (want == "") ||
			(err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret"))) {
			t.Errorf("%s: got %v, want %q", settings, err, want)
		}
	}
}

func TestTieringRulesOfATopic(t *testing.T) {
	static, _, err := Parse(Sources{Set: []string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=file:///tier",
	}})
	if err != nil {
		t.Fatal(err)
	}
	overrides := func(text string) map[string]string {
		m := map[string]string{}
		for setting := range strings.FieldsSeq(text) {
			name, value, _ := strings.Cut(setting, "=")
			m[name] = value
		}
		return m
	}
	const on = "remote.storage.enable=true "
	for _, c := range []struct{ before, after, rejected string }{
		{"", on + "local.retention.ms=1000 local.retention.bytes=-1", ""},
		{"", "local.retention.ms=-1", ""},
		{"", on + "cleanup.policy=compact,delete", "remote.storage.enable"},
		{"", on + "local.retention.ms=-1", "local.retention.ms"},
		{"", on + "retention.bytes=10 local.retention.bytes=11", "local.retention.bytes"},
		{"", on + "local.retention.ms=10 remote.copy.lag.ms=11", "remote.copy.lag.ms"},
		{on, on + "remote.log.copy.disable=true", ""},
		{on, on + "remote.log.copy.disable=true local.retention.ms=10", "local.retention.ms"},
		{on, "", "remote.storage.enable"},
		{on, "remote.storage.enable=false remote.log.delete.on.disable=true", ""},
	} {
		got := ""
		if err := (Layers{Static: static}).ValidateTiering(overrides(c.before), overrides(c.after)); err != nil {
			got = err.(*CrossError).Name
		}
		if got != c.rejected {
			t.Errorf("from %q to %q: rejected %q, want %q", c.before, c.after, got, c.rejected)
		}
	}
	if (Layers{Static: Defaults()}).ValidateTiering(nil, overrides(on)) == nil {
		t.Error("a topic was tiered in a cluster without tiered storage")
	}
}
