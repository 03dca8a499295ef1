package provision

import (
	"strings"
	"testing"
	"time"
)

func TestBothSitesOfAPairAreTrustedUnderTheSharedNameAndKeepTheirOwnLogins(t *testing.T) {
	primary := create(t, Options{Placement: on("east1"), Set: []string{"message.max.bytes=5000000"}})
	before := contents(t, primary)
	standby := create(t, Options{Placement: on("west1"), StandbyOf: primary, SharedName: "kafka.example.com"})
	east, west := contents(t, primary), contents(t, standby)
	for site, files := range map[string]map[string]string{"primary": east, "standby": west} {
		if err := verify(t, files["node-1/node.pem"], before[CAFile], "kafka.example.com"); err != nil {
			t.Errorf("want a client with the primary's first CA to trust the %s under the shared name, got %v", site, err)
		}
	}
	if east[AdminPasswordFile] == west[AdminPasswordFile] {
		t.Error("both administrators have the same password, want one each")
	}
	wantSettings(t, standby, "node-1", "message.max.bytes=5000000")
}

func TestAStandbyThatWouldHarmItsPrimaryIsRejected(t *testing.T) {
	primary := create(t, Options{Placement: on("east1"), BackupURL: "s3://bucket/east"})
	for want, o := range map[string]Options{
		"needs --shared-name":      {Placement: on("west1")},
		"is the name of a node":    {Placement: on("west1"), SharedName: "east1"},
		"is a node of the primary": {Placement: on("east1"), SharedName: "kafka"},
		"has the primary's backup": {Placement: on("west1"), SharedName: "kafka", BackupURL: "s3://bucket/east/"},
	} {
		o.StandbyOf = primary
		if _, err := Create(t.TempDir(), o, time.Now()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want one with %q", err, want)
		}
	}
}
