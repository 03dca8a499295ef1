//go:build interop

package production

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness/production"
)

var east, west = production.East, production.West

// withStandby leaves out the application that would never finish the item in which it is killed.
var withStandby = production.Options{Standby: true, Without: []string{"deployment"}}

// The flags of the section "Secured clusters" of disaster-recovery.md.
const (
	atEast        = `-b "$EAST" --command-config production/admin.properties`
	atWest        = `-b "$WEST" --command-config standby/admin.properties`
	eastAsSource  = " --source-command-config production/admin.properties"
	westAsSource  = " --source-command-config standby/admin.properties"
	eastLinkLogin = " production/clients/link/java.properties"
	westLinkLogin = " standby/clients/link/java.properties"
)

func setUpTheStandby(c *production.Cluster) {
	c.Follow("disaster-recovery.md", "Set up the standby",
		`--source "$EAST"`, `--source "$EAST" --source-config`+eastLinkLogin, `-b "$WEST"`, atWest)
	c.Await("stele mirror promote east --force --dry-run "+atWest, "back to the restore point")
	c.Suite.AwaitProgress()
}

func switchOver(c *production.Cluster) {
	c.Follow("disaster-recovery.md", "Switch over",
		`-b "$WEST"`, atWest+eastAsSource+" --reverse-source-config"+westLinkLogin)
}

// restartApplicationsAt restarts the applications with the client files of a site, which must have all of their
// records. The guide moves only an address, but each site has its own CA and passwords.
func restartApplicationsAt(c *production.Cluster, site production.Site) {
	c.Suite.AcrossFailover(func() time.Time {
		c.Suite.UseClientFiles(c.Path(site.Dir + "/clients"))
		return time.Now()
	})
}

func TestApplicationsKeepTheirFilesThroughASwitchover(t *testing.T) {
	options := production.Options{Standby: true, Prepare: func(c *production.Cluster) {
		// The client files get the address through which stele apply has connected.
		c.PointSharedNameAt(east)
		c.Sh("stele apply production/cluster.yaml -b " + production.SharedName + ":9092" + east.Login())
	}}
	run(t, options, func(c *production.Cluster) {
		setUpTheStandby(c)
		switchOver(c)
		c.PointSharedNameAt(west)
		c.Suite.AwaitProgress()
	})
}

func TestSwitchoverLosesNothing(t *testing.T) {
	run(t, withStandby, func(c *production.Cluster) {
		setUpTheStandby(c)
		switchOver(c)
		restartApplicationsAt(c, west)
	})
}

func TestFailoverInADisasterAndBack(t *testing.T) {
	run(t, withStandby, func(c *production.Cluster) {
		setUpTheStandby(c)
		c.AllowMessages("records-discarded")
		c.Kill(east.Hosts...)
		c.Suite.AcrossFailover(func() time.Time {
			out := c.Follow("disaster-recovery.md", "Fail over in a disaster", `-b "$WEST"`, atWest)
			if !strings.Contains(out, "continue as after a crash") {
				c.Error("the promotion is not exact, want it to go back to a restore point")
			}
			c.Suite.UseClientFiles(c.Path(west.Dir + "/clients"))
			return promotedPoint(c)
		})
		c.Suite.CheckResults()

		c.Start(east.Hosts...)
		c.AwaitSync(east)
		c.Follow("disaster-recovery.md", "When the primary returns",
			`--source "$WEST"`, `--source "$WEST" --source-config`+westLinkLogin,
			`-b "$WEST"`, atWest, `-b "$EAST"`, atEast)
		c.Await("stele mirror promote west --force --dry-run "+atEast, "back to the restore point")
		for _, at := range []string{atEast, atWest} {
			// The backup sets its copies of the truncated records aside only with its next upload.
			c.Sh("stele backup create after-the-return " + at + " && stele discarded purge --yes " + at)
		}
		c.Follow("disaster-recovery.md", "Switch back", `-b "$EAST"`, atEast+westAsSource)
		restartApplicationsAt(c, east)
	})
}

// promotedPoint returns the time of the restore point to which the west has gone back.
func promotedPoint(c *production.Cluster) time.Time {
	var status struct {
		Topics []struct {
			Promotion struct{ RestorePointTimestamp int64 }
		}
	}
	out, err := c.Try("stele mirror status east --output json " + atWest + " 2>/dev/null")
	if err == nil {
		err = json.Unmarshal([]byte(out), &status)
	}
	if err != nil || len(status.Topics) == 0 || status.Topics[0].Promotion.RestorePointTimestamp <= 0 {
		c.Fatalf("the status has no promotion (%v): %s", err, out)
	}
	return time.UnixMilli(status.Topics[0].Promotion.RestorePointTimestamp)
}
