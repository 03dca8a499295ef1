//go:build interop

package production

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness/production"
)

// withoutDeployment leaves out the application that would wait for ever for a lost record of its own.
var withoutDeployment = production.Options{Without: []string{"deployment"}}

const clusterID = `$(sed -n 's/^cluster.id=//p' production/node-1/server.properties)`

func TestRestoreOnNewMachines(t *testing.T) {
	run(t, withoutDeployment, func(c *production.Cluster) {
		saved := time.Now()
		c.Sh("stele backup create before-the-loss")
		c.Follow("backup.md", "Watch it")
		c.Suite.AwaitProgress() // so that the restore loses records
		c.Suite.AcrossRestore(func() time.Time {
			c.Destroy(east.Hosts...)
			c.Follow("backup.md", "If the backup is damaged", "mine", clusterID)
			for _, host := range east.Hosts {
				c.Boot(host)
			}
			c.Sh("for n in 1 2 3; do production/node-$n/install.sh node$n; done")
			// An operator looks around first. The question about a group makes the empty cluster create the offsets topic.
			c.MustFail("stele group describe bank", "bank")
			advice, _ := c.Try("stele doctor") // fails because applications wait
			misleads := strings.Contains(advice, "backup resolve") || strings.Contains(advice, "correct the side that is wrong")
			if misleads || !strings.Contains(advice, "backup restore --all") {
				c.Errorf("doctor printed:\n%s\nwant the advice to restore, and not to take over the store or change credentials", advice)
			}
			out := c.Follow("backup.md", "Restore the cluster")
			if strings.Contains(out, "may be wrong") || strings.Contains(out, "not the state of one instant") {
				c.Error("the restore has doubts, want an exact restore")
			}
			return saved
		})
	})
}

func TestRestoreAfterAnAttackWithTheClustersOwnCredentials(t *testing.T) {
	options := withoutDeployment
	options.LockedBucket = true
	run(t, options, func(c *production.Cluster) {
		saved := time.Now()
		c.Sh("stele backup create before-the-attack")
		c.Suite.AwaitProgress()
		c.Suite.AcrossRestore(func() time.Time {
			beforeAttack := time.Now().UTC().Format(time.RFC3339Nano)
			c.Destroy(east.Hosts...)
			c.Sh(`for key in $(rclone lsf -R --files-only --include '**/cluster/points/*' s3:my-bucket/stele); do
    echo ransom | rclone rcat s3:my-bucket/stele/$key
done
rclone delete s3:my-bucket/stele`)
			c.MustFail("rclone delete --s3-versions --retries 1 s3:my-bucket/stele", "WORM protected")
			c.MustFail("stele backup verify --url s3://my-bucket/stele --cluster-id "+clusterID, "the store has no backup")

			c.Follow("backup.md", "If the bucket was attacked", "2026-03-01T09:30:00Z", beforeAttack, "mine", clusterID)
			c.Sh("stele recover", "The cluster does not respond", "backup restore --all")
			for _, host := range east.Hosts {
				c.Boot(host)
			}
			c.Sh("for n in 1 2 3; do production/node-$n/install.sh node$n; done")
			c.Follow("backup.md", "Restore the cluster")
			return saved
		})
		c.Follow("lost.md", "Something is lost")
	})
}

func TestUndoOfADeployment(t *testing.T) {
	run(t, withoutDeployment, func(c *production.Cluster) {
		undoADeployment(c)
		c.Sh(deleteWrongLedger)
	})
}

// deleteWrongLedger deletes the copy that undoADeployment leaves behind.
const deleteWrongLedger = "stele topic delete ledger-wrong --yes"

func undoADeployment(c *production.Cluster) {
	c.Follow("backup.md", "Before the deployment")
	c.Suite.AwaitProgress()
	c.Sh("echo wrong | stele produce ledger")
	c.Suite.AcrossUndo(func() {
		const ofBankAndTotals = "ledger $(stele topic list | grep -o '^totals[^ ]*') --group bank --group totals"
		goBack := c.Commands("backup.md", "Go back", "invoices --group billing", ofBankAndTotals)
		preview, _, _ := strings.Cut(goBack, "\n")
		c.Await(preview, "This would restore") // once the sessions of the killed members have expired
		out, err := c.Try(goBack)
		c.Log(out)
		// The restore may doubt a group that goes back with the ledger. The suite checks the results of every application.
		if err != nil && !strings.Contains(out, "the restore has finished") {
			c.Fatal(err)
		}
		undo := regexp.MustCompile(`(?s)To undo this restore.*?--until (\S+)`).FindStringSubmatch(out)
		if undo == nil {
			c.Fatal("the restore printed no undo command, want one with a restore point")
		}
		c.Sh(c.Commands("backup.md", "Correct the applications downstream",
			"invoices", "ledger", "UNDO_POINT", undo[1]), " wrong\n")
	})
	c.MustFail("stele consume ledger --from earliest --stop-at-end | grep wrong", "")
}

func TestBackupSettingsACopyAndARehearsal(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Declare(production.Declarations{Topics: "scratch: {}"})
		c.Follow("backup.md", "Turn it on")
		c.Follow("backup.md", "Choose how far back you can go")
		c.Follow("backup.md", "Leave a topic out")
		c.Sh("stele backup create before-the-copy")
		c.Follow("backup.md", "Restore one topic up to a time",
			"2026-03-01T09:30:00Z", time.Now().Format(time.RFC3339Nano))
		c.Sh("stele consume orders-before --from earliest --stop-at-end | grep -c .")
		c.ExpectDrift("delete topic orders-before", "delete cluster setting",
			"delete topic setting orders remove remote.log.backup.retention.ms",
			"delete topic setting scratch remove remote.log.backup.enable")

		c.Boot("rehearsal")
		c.Sh("stele init --nodes rehearsal --dir rehearsal --set remote.log.storage.read.only=true --backup-url " +
			east.BackupURL + " --set cluster.id=" + clusterID + `
rehearsal/node-1/install.sh rehearsal
stele profile create rehearsal --from rehearsal/admin.properties
stele profile use rehearsal
stele doctor --in-sync --wait 2m`)
		c.Sh(c.Commands("backup.md", "Rehearse a restore", "--stop-at-end", "--stop-at-end | grep -c ."))
		c.Sh("stele notify remove webhook --yes && stele notify remove heartbeat --yes && stele profile use production")
		c.Destroy("rehearsal")
	})
}
