package cli

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/cli/command"
)

// lastRelease is the newest version in the changelog. A build that knows no tag says that it follows this version.
const lastRelease = "0.2.0"

// These are set with -ldflags -X: release by `make release`, with the version, commit and date, and described by
// `make build`, with the output of git describe. That is only a commit if the clone has no tags.
var release, described string

func newVersionCommand(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Show the version of this program",
		Long: `Show the version of this program. stele broker list shows the version of each broker.

A build between two releases names the release that it follows, and its commit. 0.2.0-12-g1a2b3c4d is
12 commits after 0.2.0, and 0.2.0+g1a2b3c4d is an unknown number. "-dirty" marks uncommitted changes.`,
		Example: "  stele version\n  stele version --output json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return e.ShowLine(map[string]string{"version": releaseName(), "go": runtime.Version()}, "stele version %s", version())
		},
	}
}

// version returns the text of `stele --version`.
func version() string { return releaseName() + " " + runtime.Version() }

// releaseName returns the version and the commit of this program.
func releaseName() string {
	if release != "" {
		return release
	}
	info, _ := debug.ReadBuildInfo()
	return describeBuild(info, described)
}

// describeBuild returns the version of a build that `make release` has not made. info may be nil, and described empty.
func describeBuild(info *debug.BuildInfo, described string) string {
	if sinceTag, hasTag := strings.CutPrefix(described, "v"); hasTag {
		return sinceTag
	}
	if described != "" {
		return lastRelease + "+g" + described
	}
	if info == nil {
		info = &debug.BuildInfo{}
	}
	// `go install` of a published version has no repository, but a version that is a tag or includes the commit.
	if isDownloaded := info.Main.Sum != ""; isDownloaded {
		return info.Main.Version
	}
	commit, changes := "unknown", ""
	for _, setting := range info.Settings {
		switch {
		case setting.Key == "vcs.revision":
			commit = fmt.Sprintf("g%.8s", setting.Value)
		case setting.Key == "vcs.modified" && setting.Value == "true":
			changes = "-dirty"
		}
	}
	return lastRelease + "+" + commit + changes
}
