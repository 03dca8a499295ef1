package cli

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"
)

// developmentVersion is the version of any build that is no release.
const developmentVersion = "0.1.0-dev"

// These are set with -ldflags -X: release by `make release`, with the version, commit and date, and commit by `make build`,
// which must name it even where Go's own stamping is turned off.
var release, commit string

// version returns the text of `stele --version`.
func version() string { return releaseName() + " " + runtime.Version() }

// releaseName returns the version and the commit of this program.
func releaseName() string {
	if release != "" {
		return release
	}
	info, _ := debug.ReadBuildInfo()
	return describeBuild(info, commit)
}

// describeBuild returns the version and commit of a build that is no release. info may be nil, and commit empty.
func describeBuild(info *debug.BuildInfo, commit string) string {
	if info == nil {
		info = &debug.BuildInfo{}
	}
	// `go install` of a published version has no repository, but a version that is a tag or includes the commit.
	if isDownloaded := info.Main.Sum != ""; isDownloaded {
		return info.Main.Version
	}
	changes := ""
	for _, setting := range info.Settings {
		switch {
		case setting.Key == "vcs.revision":
			commit = fmt.Sprintf("%.8s", setting.Value)
		case setting.Key == "vcs.modified" && setting.Value == "true":
			changes = ", with uncommitted changes"
		}
	}
	return fmt.Sprintf("%s (%s%s)", developmentVersion, cmp.Or(commit, "unknown commit"), changes)
}
