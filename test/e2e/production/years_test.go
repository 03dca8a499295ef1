//go:build interop && packaging

package production

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"github.com/stelelog/stele/test/harness/production"
)

// firstRelease is the commit of release 0.1.0.
const firstRelease = "52f1093a"

// buildDeb returns the path of the deb that a commit's own release configuration builds. An empty commit is the working tree.
// It builds only outside the test's namespaces, which have no network, and passes the path on in an environment variable.
func buildDeb(t *testing.T, variable, commit string) string {
	if path := os.Getenv(variable); path != "" {
		return path
	}
	const script = `cd ../../..
if [ -n "$1" ]; then git clone --quiet --shared . "$2/source" && cd "$2/source" && git checkout --quiet "$1"; fi
sed "s,^dist: .*,dist: $2/dist,; s/goos: .*/goos: [linux]/; s/goarch: .*/goarch: [$3]/; s/formats: .deb, rpm./formats: [deb]/" \
	.goreleaser.yaml >"$2/release.yaml"
GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=remote.origin.url GIT_CONFIG_VALUE_0=https://github.com/stelelog/stele \
	goreleaser release --snapshot --skip archive --config "$2/release.yaml"
mv "$2"/dist/*.deb "$2/stele.deb"`
	dir := t.TempDir()
	if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script, "sh", commit, dir, runtime.GOARCH).CombinedOutput(); err != nil {
		t.Fatalf("building the deb of %q: %v\n%s", commit, err, out)
	}
	t.Setenv(variable, filepath.Join(dir, "stele.deb"))
	return os.Getenv(variable)
}

// The machines have a real sshd, sudo and dpkg.
func TestPackagingLeadsAClusterOfTheFirstReleaseThroughYears(t *testing.T) {
	first, current := buildDeb(t, "STELE_FIRST_DEB", firstRelease), buildDeb(t, "STELE_CURRENT_DEB", "")
	options := withoutDeployment
	options.Package = first
	run(t, options, func(c *production.Cluster) {
		// dpkg asks about an edited file that it owns, if a release changes that file.
		const ownsSettings = "dpkg-deb --info %s conffiles"
		c.Sh(fmt.Sprintf(ownsSettings, first), "server.properties")
		c.MustFail(fmt.Sprintf(ownsSettings, current)+" | grep server.properties", "")
		c.Sh("cp -a production leaver")
		if got := workingSecrets(c); !slices.Contains(got, passwordOfNodes) {
			c.Fatalf("in the first release these secrets work: %q; want the nodes' password among them", got)
		}
		c.Sh("mv leaver first-directory")
		c.MustFail("stele init rotate --dir production --yes", "runs release 0.1.0; nothing was changed")
		c.Suite.During("the upgrade", func() {
			c.Sh("stele init restart --dir production --ssh-user ops --package "+current, "The rolling restart is complete")
			c.UsePackage(current)
			c.Sh("stele apply production/cluster.yaml")
		})
		c.Suite.During("the move to logins by certificate", func() {
			const rotate = "stele init rotate --dir production --ssh-user ops --yes"
			heal := c.Filter(production.Drop, []string{"node1"}, "node2", "9095")
			c.MustFail(rotate, "node1 cannot connect to node2:9095")
			heal()
			c.Sh(rotate + " && stele profile create production --from production/admin.properties --replace")
		})
		replaceEverySecret(c)
		loseAllDisksAndRestore(c)
		c.Sh("rm -r leaver && mv first-directory leaver")
		expectNoSecretWorks(c, "at the end")
	})
}
