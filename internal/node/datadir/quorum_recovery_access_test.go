package datadir_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// backedUp is a cluster with a backup that includes the users.
type backedUp struct{ *virtual.Trio }

func withBackup(t *testing.T, test func(*testing.T, backedUp), settings ...string) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t, append(settings, "remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket",
			"remote.log.backup.interval.ms=60000", "remote.log.storage.snapshot.credentials.enable=true")...)
		c.CreateTopic("orders", 1)
		test(t, backedUp{c})
	})
}

func leaverReads() *kadm.ACLBuilder {
	return kadm.NewACLs().Allow("User:leaver").AllowHosts("*").Topics("orders").Operations(kadm.OpRead).
		ResourcePatternType(kadm.ACLPatternLiteral)
}

func (c backedUp) grant() {
	_, err := c.Admin.CreateACLs(c.T.Context(), leaverReads())
	c.Must(err)
}

func (c backedUp) revoke() {
	_, err := c.Admin.DeleteACLs(c.T.Context(), leaverReads())
	c.Must(err)
}

func (c backedUp) setPassword(user, password string) {
	_, err := c.Admin.AlterUserSCRAMs(c.T.Context(), nil,
		[]kadm.UpsertSCRAM{{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password}})
	c.Must(err)
}

// stopSurvivor stops node 3, and waits until the other nodes have taken over.
func (c backedUp) stopSurvivor() {
	<-time.After(time.Second)
	c.Kill(3)
	<-time.After(20 * time.Second)
}

// recoverOnSurvivor loses the nodes 1 and 2, and recovers from node 3 and a store.
func (c backedUp) recoverOnSurvivor(store tier.Store) (warnings string, recovered *metadata.Image) {
	for _, id := range c.IDs {
		c.Kill(id)
	}
	settings, err := c.Config(3)
	c.Must(err)
	stopped, err := datadir.OpenStopped(c.Node(3).Disk, settings)
	c.Must(err)
	defer stopped.Close()
	report, err := stopped.Report(c.T.Context(), func(int) {})
	c.Must(err)
	point := stopped.ReadRestorePoint(c.T.Context(), func() (tier.Store, error) { return store, nil })
	plan, _, err := stopped.Recover(datadir.RecoverOptions{Reports: []quorumrecovery.Report{report}, Lost: []int32{1, 2}, RestorePoint: point})
	c.Must(err)
	recovered, err = plan.Metadata.Image()
	c.Must(err)
	return fmt.Sprint(plan.Warnings), recovered
}

func (c backedUp) bucket() tier.Store { return tier.NewDirectory(c.Bucket, "/") }

func (c backedUp) expectPassword(img *metadata.Image, user, want string) {
	c.T.Helper()
	credential, exists := img.ScramCredentials().Get(metadata.ScramKey{User: user, Mechanism: 2})
	if !exists || !credential.Accepts(authn.StoredKey(2, want, credential.Salt, credential.Iterations)) {
		c.T.Errorf("%s cannot log in with the password %q, want that password to work", user, want)
	}
}

func TestARecoveryKeepsTheRevocationsThatTheSurvivorHasMissed(t *testing.T) {
	withBackup(t, func(t *testing.T, c backedUp) {
		c.grant()
		c.setPassword("shop", "leaked")
		c.stopSurvivor()
		c.setPassword("shop", "new")
		<-time.After(3 * time.Second)
		c.revoke()
		<-time.After(3 * time.Second)
		warnings, img := c.recoverOnSurvivor(c.bucket())
		if img.ACLs().Len() > 0 {
			t.Error("the revoked ACL is back, want no ACL")
		}
		c.expectPassword(img, "shop", "new")
		harness.Contains(t, warnings, "removes ACLs of User:leaver", "changes the passwords of shop")
	})
}

// The cluster stores no new point then, and only marks the point from before the grant as still current.
func TestARecoveryKeepsARevocationThatHasOnlyUndoneTheLatestChange(t *testing.T) {
	withBackup(t, func(t *testing.T, c backedUp) {
		<-time.After(time.Minute)
		c.grant()
		c.stopSurvivor()
		c.revoke()
		<-time.After(3 * time.Second)
		if _, img := c.recoverOnSurvivor(c.bucket()); img.ACLs().Len() > 0 {
			t.Error("the revoked ACL is back, want no ACL")
		}
	})
}

func TestARecoveryKeepsTheChangesSinceTheLatestRestorePoint(t *testing.T) {
	withBackup(t, func(t *testing.T, c backedUp) {
		<-time.After(time.Minute)
		c.grant()
		<-time.After(time.Second)
		if warnings, img := c.recoverOnSurvivor(c.bucket()); img.ACLs().Len() != 1 {
			t.Errorf("the new ACL is gone, want it kept; the warnings are %s", warnings)
		}
	})
}

func TestARecoveryKeepsThePasswordThatIsInTheNodesSettings(t *testing.T) {
	for _, inSettings := range []string{"first", "second"} {
		t.Run(inSettings, func(t *testing.T) {
			login := `sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="node" password="` +
				inSettings + `";`
			withBackup(t, func(_ *testing.T, c backedUp) {
				c.setPassword("node", "first")
				c.stopSurvivor()
				c.setPassword("node", "second")
				<-time.After(3 * time.Second)
				_, img := c.recoverOnSurvivor(c.bucket())
				c.expectPassword(img, "node", inSettings)
			}, login, "sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512")
		})
	}
}

// hungStore is like a shared directory whose server is gone: its reads ignore their context.
type hungStore struct {
	tier.Store
	testEnded <-chan struct{}
}

func (s hungStore) Get(context.Context, string) ([]byte, tier.Version, error) {
	<-s.testEnded
	return nil, tier.Absent, context.Canceled
}

func TestARecoveryGoesOnWithAWarningIfTheBucketHangs(t *testing.T) {
	withBackup(t, func(t *testing.T, c backedUp) {
		began := time.Now()
		warnings, _ := c.recoverOnSurvivor(hungStore{testEnded: t.Context().Done()})
		if took := time.Since(began); took > 15*time.Second {
			t.Errorf("the recovery took %s, want at most 15s", took)
		}
		harness.Contains(t, warnings, "the bucket has not responded", "stele apply --prune")
	})
}
