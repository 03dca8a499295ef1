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

// sites is a primary with a linked standby. The operator's profile and the applications' address lead to the primary.
type sites struct {
	*production.Cluster
	primary, standby production.Site
}

func linkSites(c *production.Cluster) *sites {
	s := &sites{c, east, west}
	c.Follow("disaster-recovery.md", "Create the link")
	s.awaitRestorePoint()
	c.Suite.AwaitProgress()
	return s
}

// translate adapts commands for a primary in the east to the present roles.
func (s *sites) translate(script string) string {
	if s.primary.Dir == east.Dir {
		return script
	}
	return strings.NewReplacer("east", "west", "west", "east", "EAST", "WEST", "WEST", "EAST").Replace(script)
}

func (s *sites) awaitRestorePoint() {
	s.Await(s.translate(`stele mirror promote east --force --dry-run --command-config "$WEST"`), "back to the restore point")
}

// moveToStandby points the applications' address and the operator's profile at the site that has been promoted.
func (s *sites) moveToStandby() {
	s.PointSharedNameAt(s.standby)
	s.Sh("stele profile create production --replace --from " + s.standby.Admin())
}

// inTurn runs operations, and the common checks between them. [production.Run] checks after the last operation.
func (s *sites) inTurn(operations ...func()) {
	for i, operate := range operations {
		if i > 0 {
			s.Check()
		}
		operate()
		s.awaitRestorePoint()
	}
}

func (s *sites) switchOver() {
	s.switchBy(s.translate(s.Commands("disaster-recovery.md", "Switch over")))
}
func (s *sites) switchBack() { s.switchBy(s.Commands("disaster-recovery.md", "Switch back")) }

// switchBy runs the commands of a switchover, through which all applications keep running with the files that they have.
func (s *sites) switchBy(commands string) {
	s.Suite.AcrossOutage(func() {
		s.Sh(commands)
		s.moveToStandby()
		s.primary, s.standby = s.standby, s.primary
	})
}

// failOver loses the primary, promotes the standby by force, and makes the returning primary the standby.
func (s *sites) failOver() {
	s.losePrimary()
	s.Start(s.primary.Hosts...)
	s.AwaitSync(s.primary)
	s.Sh(s.translate(s.Commands("disaster-recovery.md", "When the primary returns")))
	s.primary, s.standby = s.standby, s.primary
	s.awaitRestorePoint()
	s.purgeDiscarded()
}

// losePrimary kills the primary's nodes, and promotes the standby by force.
func (s *sites) losePrimary() {
	s.AllowMessages("records-discarded")
	s.Kill(s.primary.Hosts...)
	s.Suite.AcrossFailover(func() time.Time {
		s.Sh(s.translate(s.Commands("disaster-recovery.md", "Fail over in a disaster")), "continue as after a crash")
		s.moveToStandby()
		return s.promotedPoint()
	})
	s.Suite.CheckResults()
}

// replaceEast loses the east for good, and makes new machines the standby.
func (s *sites) replaceEast() {
	s.losePrimary()
	for _, host := range east.Hosts {
		s.Boot(host)
	}
	s.Follow("disaster-recovery.md", "Replace a lost site")
	s.AddReceivers(east)
	s.primary, s.standby = west, east
	s.awaitRestorePoint()
	s.purgeDiscarded()
}

func (s *sites) purgeDiscarded() {
	for _, site := range []production.Site{east, west} {
		// The backup sets its copies of the truncated records aside only with its next upload.
		s.Sh("stele backup create before-purge-$(date +%s)" + site.Login() + " && stele discarded purge --yes" + site.Login())
	}
}

// promotedPoint returns the time of the restore point to which the standby has gone back.
func (s *sites) promotedPoint() time.Time {
	var status struct {
		Topics []struct {
			Promotion struct{ RestorePointTimestamp int64 }
		}
	}
	out, err := s.Try(s.translate(`stele mirror status east --output json --command-config "$WEST" 2>/dev/null`))
	if err == nil {
		err = json.Unmarshal([]byte(out), &status)
	}
	if err != nil || len(status.Topics) == 0 || status.Topics[0].Promotion.RestorePointTimestamp <= 0 {
		s.Fatalf("the status has no promotion (%v): %s", err, out)
	}
	return time.UnixMilli(status.Topics[0].Promotion.RestorePointTimestamp)
}

func (s *sites) undelete() {
	s.Suite.AcrossUndelete(func() { s.Follow("undelete.md", "Undo a deletion") })
}

func (s *sites) undo() {
	undoADeployment(s.Cluster)
	// Without this wait, chance would decide whether the standby ever learns of the short-lived topic.
	s.Await("stele topic list"+s.standby.Login(), "ledger-wrong")
	s.Sh(deleteWrongLedger)
}

// restore loses all disks of the primary, restores its backup, and gives up the later records that the standby has.
func (s *sites) restore() {
	s.AllowMessages("applications-waiting", "mirror-failed", "records-discarded")
	s.Suite.AcrossRestore(func() time.Time {
		saved := time.Now()
		s.Sh("stele backup create before-the-loss")
		s.Destroy(s.primary.Hosts...)
		s.Sh(s.Commands("backup.md", "Restore the cluster", "node1 node2 node3", strings.Join(s.primary.Hosts, " ")))
		return saved
	})
	s.Sh(s.translate(`stele mirror follow east --yes --command-config "$WEST"`))
	s.awaitRestorePoint()
	s.purgeDiscarded()
}

// rotate replaces the applications' passwords, and the keys of the primary's nodes and of the link.
func (s *sites) rotate() {
	s.Sh("cp -a production/clients/shop old-shop")
	s.Follow("rotate.md", "Change an application's password", "shop", "--all")
	s.Suite.RestartWithNewFiles()
	s.Suite.During("the replacement of the secrets", func() {
		s.Follow("rotate.md", "Revoke the old password", "shop", "--all --yes")
		s.Follow("rotate.md", "Replace the keys and the password of admin",
			"--dir production", "--yes --dir "+s.primary.Dir, east.Admin(), s.primary.Admin())
	})
	for _, site := range []production.Site{east, west} {
		s.MustFail("stele topic list --command-config old-shop/java.properties -b "+site.Bootstrap(), "password")
	}
}

func TestStandbyTakesOverApplicationsWithUnchangedFiles(t *testing.T) {
	run(t, production.Options{Standby: true}, func(c *production.Cluster) { linkSites(c).switchOver() })
}

func TestStandbyThroughASwitchoverAnUndoARotationAndASwitchBack(t *testing.T) {
	run(t, withStandby, func(c *production.Cluster) {
		s := linkSites(c)
		s.inTurn(s.switchOver, s.undo, s.rotate, s.switchBack)
		c.Sh(deleteWrongLedger) // the undo has deleted this topic while the east was the standby
	})
}

func TestStandbyThroughAnUndeleteAFailoverARestoreAndASwitchover(t *testing.T) {
	run(t, withStandby, func(c *production.Cluster) {
		s := linkSites(c)
		s.inTurn(s.undelete, s.failOver, s.restore, s.switchOver)
	})
}

func TestStandbyAndPrimaryLockOutSomebodyWhoHadTheirDirectories(t *testing.T) {
	run(t, withStandby, func(c *production.Cluster) {
		linkSites(c)
		c.Sh("cp -a production leaver")
		c.Suite.During("the new keys", func() { c.Follow("rotate.md", "Take back control") })
		c.Suite.RestartWithNewFiles()
		c.Suite.During("the new CA", func() { c.Follow("rotate.md", "End the old passwords and the old CA") })
		expectNoSecretWorks(c, "after the guide")
	})
}

func TestStandbyOnNewMachinesAfterALostSite(t *testing.T) {
	run(t, withStandby, func(c *production.Cluster) {
		s := linkSites(c)
		s.inTurn(s.replaceEast, s.switchBack)
	})
}
