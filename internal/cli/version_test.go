package cli

import (
	"os"
	"regexp"
	"runtime/debug"
	"testing"
)

func TestEveryKindOfBuildNamesItsVersionAndCommit(t *testing.T) {
	stamped := []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.modified", Value: "true"}}
	for _, c := range []struct {
		info            *debug.BuildInfo
		described, want string
	}{
		{&debug.BuildInfo{Settings: stamped}, "v0.1.0-12-g01234567-dirty", "0.1.0-12-g01234567-dirty"},
		{nil, "v0.2.0", "0.2.0"},
		{nil, "abcdef01", lastRelease + "+gabcdef01"},
		{&debug.BuildInfo{Settings: stamped}, "", lastRelease + "+g01234567-dirty"},
		{&debug.BuildInfo{Main: debug.Module{Version: "v0.1.0", Sum: "h1:x"}}, "", "v0.1.0"},
		{nil, "", lastRelease + "+unknown"},
	} {
		if got := describeBuild(c.info, c.described); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestTheLastReleaseIsTheNewestInTheChangelog(t *testing.T) {
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	must(t, err)
	if newest := regexp.MustCompile(`(?m)^## (\d\S*)`).FindSubmatch(changelog)[1]; string(newest) != lastRelease {
		t.Errorf("lastRelease is %s, want %s", lastRelease, newest)
	}
}
