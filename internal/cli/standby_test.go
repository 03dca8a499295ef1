package cli

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/provision"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
)

// pair is a primary and its standby from `stele init`, with one node each.
type pair struct {
	t          *testing.T
	east, west *site
	shared     *harness.MovingAddress
}

type site struct {
	t            *testing.T
	dir, address string
	name         string // of a link that has this site as its source
	node         *node.Node
	disk         pausingDisk
}

const pairFile = `topics:
  orders: {partitions: 1, settings: {deletion.protection.enable: true}}
applications:
  shop: {writes: [orders]}
  billing: {reads: [orders]}
quotas:
  - {user: shop, limits: {producer_byte_rate: 5000000}}
acls: []
`

// newSite reserves the four consecutive ports of a node.
func newSite(t *testing.T, name, dir string) *site {
	for first, count := 0, 0; ; {
		port, err := harness.ReservePort()
		must(t, err)
		if port != first+count {
			first, count = port, 0
		}
		if count++; count == 4 {
			return &site{t: t, name: name, dir: dir, disk: newPausingDisk(), address: fmt.Sprint("127.0.0.1:", first)}
		}
	}
}

// start starts the node, or restarts it with the files that its directory has now.
func (s *site) start() {
	if s.node != nil {
		s.node.Stop()
	}
	path := filepath.Join(s.dir, "node-1", provision.SettingsFile)
	text, err := os.ReadFile(path)
	must(s.t, err)
	settings, _, err := config.Parse(config.Sources{File: string(text), FileName: path, Set: []string{
		"http.listen=", "schema.registry.listen=",
		"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1", "group.initial.rebalance.delay.ms=0",
	}})
	must(s.t, err)
	s.node, err = node.Start(s.t.Context(), settings, slog.New(slog.DiscardHandler), node.Options{FS: s.disk})
	must(s.t, err)
	s.t.Cleanup(s.node.Stop)
	must(s.t, s.node.Ready(s.t.Context()))
}

// run runs a command as the site's administrator.
func (s *site) run(line string) result {
	return runBare("", append(strings.Fields(line), "--command-config", filepath.Join(s.dir, provision.AdminFile))...)
}

func (s *site) expect(status int, line string, words ...string) {
	s.t.Helper()
	r := s.run(line)
	if r.status != status {
		s.t.Fatalf("stele %s has given %+v, want status %d", line, r, status)
	}
	harness.Contains(s.t, r.out+r.err, words...)
}

func (s *site) await(line string, status int) {
	s.t.Helper()
	harness.Eventually(s.t, time.Minute, 200*time.Millisecond, func() error {
		r := s.run(line)
		return harness.Expect(r.status == status, "stele %s has given %+v, want status %d", line, r, status)
	})
}

func (s *site) awaitText(line, text string) {
	s.t.Helper()
	harness.Eventually(s.t, time.Minute, 200*time.Millisecond, func() error {
		r := s.run(line)
		return harness.Expect(strings.Contains(r.out, text), "stele %s has given %+v, want %q", line, r, text)
	})
}

func (s *site) rotate(flags ...string) result {
	s.t.Helper()
	r := runBare("", append([]string{"init", "rotate", "--yes", "--dir", s.dir}, flags...)...)
	if r.status != 0 {
		s.t.Fatalf("rotating %s has given %+v, want success", s.dir, r)
	}
	return r
}

// replaceKeys runs all steps of `stele init rotate`, and restarts the node after each.
func (s *site) replaceKeys(flags ...string) {
	s.t.Helper()
	for !strings.Contains(s.rotate(flags...).out, "Replaced the nodes' keys") {
		s.start()
	}
}

// startPair follows "Set up the standby" of disaster-recovery.md up to the link, for a primary that has run for a while.
func startPair(t *testing.T) *pair { return startPairOf(t, pairFile, false) }

func startPairOf(t *testing.T, clusterFile string, hasBackup bool) *pair {
	t.Parallel()
	home := t.TempDir()
	p := &pair{t: t, east: newSite(t, "east", filepath.Join(home, "production")), west: newSite(t, "west", filepath.Join(home, "standby"))}
	p.shared = harness.NewMovingAddress(t, p.east.address)
	initialize := func(s *site, more ...string) {
		arguments := append([]string{"init", "--nodes", s.address, "--dir", s.dir}, more...)
		if hasBackup {
			must(t, os.Mkdir(s.dir+"-backup", 0o700))
			arguments = append(arguments, "--backup-url", "file://"+s.dir+"-backup")
		}
		if r := runBare("", arguments...); r.status != 0 {
			t.Fatalf("%v has given %+v, want success", arguments, r)
		}
	}
	initialize(p.east)
	p.east.start()
	p.declare(clusterFile)
	p.east.expect(0, p.apply())
	initialize(p.west, "--standby-of", p.east.dir, "--shared-name", strings.Replace(p.shared.Addr, "127.0.0.1", "localhost", 1))
	p.west.start()
	p.east.start()
	return p
}

func (p *pair) declare(text string) {
	must(p.t, os.WriteFile(filepath.Join(p.east.dir, provision.ClusterFile), []byte(text), 0o600))
}

func (p *pair) apply() string { return "apply " + filepath.Join(p.east.dir, provision.ClusterFile) }

// link creates the link, and returns once the standby has everything that the file declares.
func (p *pair) link() {
	p.west.expect(0, "mirror create east --standby")
	p.east.expect(0, p.apply())
	p.west.await(p.apply(), 0)
	p.west.expect(0, p.apply()+" --check --prune")
}

// handOut returns a copy of an application's client file, which later commands do not change.
func (p *pair) handOut(user string) string {
	text, err := os.ReadFile(filepath.Join(p.east.dir, "clients", user, "java.properties"))
	must(p.t, err)
	path := filepath.Join(p.t.TempDir(), "java.properties")
	must(p.t, os.WriteFile(path, text, 0o600))
	return path
}

func (p *pair) produce(file, value string) {
	p.t.Helper()
	if r := runBare(value+"\n", "produce", "orders", "--command-config", file); r.status != 0 {
		p.t.Fatalf("writing %s has given %+v, want success", value, r)
	}
}

func (p *pair) awaitLogin(file string, at *site, works bool) {
	p.t.Helper()
	harness.Eventually(p.t, time.Minute, 200*time.Millisecond, func() error {
		r := runBare("", "topic", "list", "--command-config", file, "-b", at.address)
		return harness.Expect((r.status == 0) == works, "the login at %s has given %+v, want success=%t", at.dir, r, works)
	})
}

func TestApplicationsKeepTheirClientFilesThroughASwitchoverAndBack(t *testing.T) {
	p := startPair(t)
	withoutSharedName := p.handOut("shop")
	p.link()
	shop := p.handOut("shop")
	p.produce(shop, "first")

	stale := filepath.Join(t.TempDir(), "shop")
	must(t, os.Mkdir(stale, 0o700))
	text, err := os.ReadFile(withoutSharedName)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(stale, "java.properties"), []byte(strings.Replace(string(text), p.east.address, "node1:9092", 1)), 0o600))
	p.west.expect(1, "mirror switchover east --dry-run --clients "+filepath.Dir(stale), "application shop could not log in here")
	p.west.expect(0, "mirror switchover east --dry-run")
	if users := p.west.run("user list"); strings.Contains(users.out, kafka.LinkUser) {
		t.Errorf("after a dry run the west has these users, want no %s:\n%s", kafka.LinkUser, users.out)
	}

	p.west.expect(0, "mirror switchover east --reverse-name west --yes")
	p.shared.MoveTo(p.west.address)
	p.produce(shop, "second")

	// The west is the primary now, so a revocation there must reach the east.
	billing := p.handOut("billing")
	p.declare(strings.Replace(pairFile, "  billing: {reads: [orders]}\n", "", 1))
	p.west.expect(0, p.apply()+" --prune --yes")
	p.east.await(p.apply()+" --check --prune", 0)
	p.east.expect(0, "mirror switchover west --yes")
	p.shared.MoveTo(p.east.address)
	p.produce(shop, "third")
	p.awaitLogin(billing, p.east, false)
	p.east.expect(0, "topic describe orders")
}

func TestAStandbyMirrorsTopicsThatTheSameFileHasCreatedThere(t *testing.T) {
	p := startPair(t)
	p.east.expect(0, p.apply())
	shop := p.handOut("shop")
	p.produce(shop, "first")
	p.west.expect(0, p.apply(), "+ topic orders", "+ user shop")
	p.awaitLogin(shop, p.west, true)
	p.link()
	p.west.expect(0, "mirror promote east")
	p.west.expect(0, "consume orders --from earliest --count 1", "first")
}

func TestATopicKeepsItsProtectionFromDeletionThroughAFailover(t *testing.T) {
	p := startPair(t)
	p.link()
	for _, topic := range []string{"kept", "unwanted"} {
		p.east.expect(0, "topic create "+topic+" --config deletion.protection.enable=true")
		p.west.awaitText("config get --topic "+topic, "deletion.protection.enable")
	}
	p.west.expect(1, "topic delete kept --yes", "is protected against deletion")

	// The link misses that the primary lifts the protection of a topic before deleting it.
	p.west.expect(0, "mirror pause east")
	p.east.expect(0, "topic alter unwanted --config deletion.protection.enable=false")
	p.east.expect(0, "topic delete unwanted --yes")
	p.west.expect(0, "mirror resume east")
	p.west.await("topic delete unwanted --yes", 0)

	p.west.await("mirror promote east --force --keep-all --yes", 0)
	p.west.expect(1, "topic delete kept --yes", "is protected against deletion")
}

func TestAStandbyFollowsRevocationsAndRejectsChangesThatItsLinkWouldUndo(t *testing.T) {
	p := startPair(t)
	p.link()
	old, billing := p.handOut("shop"), p.handOut("billing")
	file := " --file " + filepath.Join(p.east.dir, provision.ClusterFile)
	p.east.expect(0, "user rotate shop"+file)
	p.awaitLogin(p.handOut("shop"), p.west, true)
	p.awaitLogin(old, p.west, true)
	p.east.expect(0, "user finish-rotation shop --yes")
	p.east.expect(0, "user delete billing --yes")
	p.awaitLogin(old, p.west, false)
	p.awaitLogin(billing, p.west, false)
	p.west.expect(0, "events", "password deleted", "the entry of an application follows")

	p.west.expect(1, "mirror follow mistyped --standby --dry-run", "a new login would lock it out")
	for _, change := range []string{
		"user delete shop --yes", "acl add --allow-principal User:eve --operation read --topic orders",
		"acl remove --allow-principal User:shop --operation write --topic orders --yes", "quota set --user shop producer_byte_rate=7", p.apply(),
	} {
		p.west.expect(1, change, "this cluster is a standby")
	}
	p.west.expect(0, "mirror pause east")
	p.west.expect(0, "user delete shop --yes")
}

func TestARevocationThatAFailoverHasMissedIsReportedAndNotUndone(t *testing.T) {
	p := startPair(t)
	p.link()
	leaked := p.handOut("shop")
	rotate := "user rotate shop --leaked --yes --file " + filepath.Join(p.east.dir, provision.ClusterFile)
	p.west.expect(1, rotate, "this cluster is a standby")
	p.east.expect(0, p.apply()+" --check")
	p.west.expect(0, "mirror pause east")
	p.east.expect(0, rotate)
	p.west.expect(0, "mirror promote east --force --keep-all --yes")
	p.east.expect(0, "mirror follow west --standby --yes")
	p.east.awaitText("mirror status west", "accepts a password of shop that this cluster has revoked")
	p.awaitLogin(leaked, p.east, false)
	p.west.expect(0, rotate)
	p.awaitLogin(leaked, p.west, false)
	p.awaitLogin(p.handOut("shop"), p.east, true)
}

func TestThePreviewOfFollowingThroughANewLinkChangesNeitherCluster(t *testing.T) {
	p := startPair(t)
	p.link()
	shop := p.handOut("shop")
	p.produce(shop, "mirrored")
	p.west.awaitText("consume orders --from earliest --count 1", "mirrored")
	p.west.expect(0, "mirror promote east --force --keep-all --yes")
	p.produce(shop, "only in the east")
	before := p.west.usersAndACLs()
	withWestsAdmin := "--source-command-config " + filepath.Join(p.west.dir, provision.AdminFile)

	p.east.expect(0, "mirror follow west --standby --dry-run", "make 1 topic here read-only", "1 offset", "Nothing was changed")
	p.east.expect(2, "mirror follow west --standby", "1 offset", "pass --yes")
	p.east.expect(1, "mirror follow west --standby --topic other --dry-run", "has promoted no mirror")
	p.east.expect(0, "mirror follow west --topics ord.* --dry-run "+withWestsAdmin, "make 1 topic here read-only")
	p.east.expect(1, "mirror follow west --topics other.* --dry-run "+withWestsAdmin, "has promoted no mirror")
	if after := p.west.usersAndACLs(); after != before {
		t.Errorf("after the previews, the other cluster has the users and ACLs\n%s\nwant them unchanged:\n%s", after, before)
	}
	p.east.expect(0, "mirror follow west --standby --yes", "mirrors 1 topic again", "orders-0: offset 1")
	p.east.awaitText("mirror status west", "has caught up")
}

func (s *site) usersAndACLs() string { return s.run("user list").out + s.run("acl list").out }

func TestALinkThatCannotBeCreatedLeavesNoLoginInTheOtherCluster(t *testing.T) {
	p := startPair(t)
	expectFailure := func(at, other *site, command string) {
		t.Helper()
		before := other.usersAndACLs()
		at.expect(1, command)
		if after := other.usersAndACLs(); after != before {
			t.Errorf("after %q, the other cluster has the users and ACLs\n%s\nwant them unchanged:\n%s", command, after, before)
		}
	}
	expectFailure(p.west, p.east, "mirror create east --standby --source "+p.west.address)
	p.link()
	p.west.expect(0, "mirror promote east --force --keep-all --yes")
	expectFailure(p.east, p.west, "mirror follow west --standby --topic other --yes")
	p.east.expect(0, "mirror follow west --standby --yes")
	p.east.awaitText("mirror status west", "has caught up")
}

func TestAnInterruptedCommandLeavesNoLoginInTheOtherCluster(t *testing.T) {
	p := startPair(t)
	before := p.east.usersAndACLs()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	// A broker tries the link's source only after the command has created the login.
	source := httptest.NewUnstartedServer(nil)
	source.Config.ConnState = func(net.Conn, http.ConnState) { interrupt() }
	source.Start()
	defer source.Close()

	var output strings.Builder
	status := execute(ctx, []string{
		"mirror", "create", "east", "--standby", "--source", source.Listener.Addr().String(),
		"--command-config", filepath.Join(p.west.dir, provision.AdminFile),
	}, nil, io.Discard, &output)
	if status == 0 || ctx.Err() == nil {
		t.Fatalf("the command has ended with status %d and %q, want it interrupted", status, output.String())
	}
	if after := p.east.usersAndACLs(); after != before {
		t.Errorf("after %q, the other cluster has the users and ACLs\n%s\nwant them unchanged:\n%s", output.String(), after, before)
	}
}

func TestAFailedUpdateDoesNotLockALinkOutOfItsSource(t *testing.T) {
	p := startPair(t)
	p.link()
	wrongAddress := p.west.address
	p.west.expect(1, "mirror update east --source "+wrongAddress+" --source-command-config "+filepath.Join(p.east.dir, provision.AdminFile))
	p.produce(p.handOut("shop"), "after the update")
	p.west.awaitText("consume orders --from earliest --stop-at-end", "after the update")
}

func TestAFailedCommandSaysThatItHasReplacedThePasswordOfAnotherLink(t *testing.T) {
	p := startPair(t)
	passwordFile := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(passwordFile, []byte("the password of a link that is down\n"), 0o600))
	p.east.expect(0, "user create "+kafka.LinkUser+" --password-file "+passwordFile)
	p.west.expect(1, "mirror create east --standby --source "+p.west.address,
		"the password of stele-link in the other cluster may have been replaced", "stele mirror update")
	p.east.expect(0, "user list", kafka.LinkUser)
}

func TestANewLinkWarnsThatItReplacesThePasswordOfAnotherLink(t *testing.T) {
	p := startPair(t)
	passwordFile := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(passwordFile, []byte("the password of a link that is down\n"), 0o600))
	p.east.expect(0, "user create "+kafka.LinkUser+" --password-file "+passwordFile)
	p.west.expect(0, "mirror create east --standby", "has the user stele-link already", "--source-config")
}

// startThirdCluster starts a cluster from `stele init` that does not belong to the pair.
func (p *pair) startThirdCluster() *site {
	third := newSite(p.t, "north", filepath.Join(p.t.TempDir(), "north"))
	if r := runBare("", "init", "--nodes", third.address, "--dir", third.dir); r.status != 0 {
		p.t.Fatalf("stele init has given %+v, want success", r)
	}
	third.start()
	return third
}

// pairFileWithReader adds a user with which a third cluster can mirror the topic.
var pairFileWithReader = strings.Replace(pairFile, "applications:\n", "applications:\n  north: {reads: [orders]}\n", 1)

func TestASwitchoverDoesNotLockOutAThirdClusterThatReadsTheStandby(t *testing.T) {
	p := startPairOf(t, pairFileWithReader, false)
	p.link()
	shop := p.handOut("shop")
	p.produce(shop, "before the switchover")
	north := p.startThirdCluster()
	north.expect(0, "mirror create west --topics orders --source "+p.west.address+" --source-command-config "+p.west.adminFile())
	north.awaitText("consume orders --from earliest --stop-at-end", "before the switchover")

	for _, flag := range []string{"--dry-run", "--yes"} {
		p.west.expect(1, "mirror switchover east "+flag, "would lock that link out", "stele mirror update NAME --source-config FILE")
	}

	north.expect(0, "mirror update west --source-config "+p.handOut("north"))
	p.west.await("mirror switchover east --dry-run", 0)
	p.west.expect(0, "mirror switchover east --yes")
	p.shared.MoveTo(p.west.address)
	p.produce(shop, "after the switchover")
	north.awaitText("consume orders --from earliest --stop-at-end", "after the switchover")
}

func TestAnUpdateAtAThirdClusterDoesNotLockOutTheStandby(t *testing.T) {
	p := startPairOf(t, pairFileWithReader, false)
	p.link()
	north := p.startThirdCluster()
	// The link has the name of the standby's link, so only the cluster IDs tell the two links apart.
	north.expect(0, "mirror create east --topics orders --source "+p.east.address+" --source-config "+p.handOut("north"))

	north.expect(1, "mirror update east --source-command-config "+p.east.adminFile(), "would lock that link out")

	p.east.start() // ends the standby's connections, so that its link must log in again
	p.produce(p.handOut("shop"), "after the update")
	p.west.awaitText("consume orders --from earliest --stop-at-end", "after the update")
}

// awaitLinkLogin returns once a link is logged in at the site as kafka.LinkUser.
func (s *site) awaitLinkLogin() {
	s.t.Helper()
	e := &command.Env{Out: io.Discard, Err: io.Discard, CommandConfig: s.adminFile()}
	harness.Eventually(s.t, time.Minute, 200*time.Millisecond, func() error {
		return e.WithClient(command.Invocation(s.t.Context(), nil), command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
			logins, err := mirror.LinkLogins(ctx, client)
			return harness.Expect(len(logins) > 0, "no link is logged in at %s (error: %v), want one link", s.name, err)
		})
	})
}

// replaceKeysWithAdvice is replaceKeys for a rotation whose last step leaves something to the operator.
func (s *site) replaceKeysWithAdvice(advice string) {
	s.t.Helper()
	for isReplaced := false; !isReplaced; s.start() {
		s.awaitLinkLogin() // after a restart, the link logs in again
		r := runBare("", "init", "rotate", "--yes", "--dir", s.dir)
		isReplaced = strings.Contains(r.out, "Replaced the nodes' keys")
		if hasAdvice := strings.Contains(r.err, advice); hasAdvice != isReplaced || (r.status != 0 && !hasAdvice) {
			s.t.Fatalf("the rotation has given %+v, want %q in its last step, and no other failure", r, advice)
		}
	}
}

// lockOutWest lets a third cluster take the password of the west's link while the west is down.
func (p *pair) lockOutWest() (north *site) {
	north = p.startThirdCluster()
	north.expect(0, "mirror create east --topics orders --source "+p.east.address+" --source-config "+p.handOut("north"))
	p.west.node.Stop()
	p.east.start() // so that the east has no connection of the west any more
	north.expect(0, "mirror update east --source-command-config "+p.east.adminFile(), "has the user stele-link already")
	p.west.start()
	p.east.awaitLinkLogin()
	return north
}

func TestAStandbyThatWasLockedOutWhileItWasDownCopiesAgainAfterTheAdvisedSteps(t *testing.T) {
	p := startPairOf(t, pairFileWithReader, false)
	p.link()
	north := p.lockOutWest()

	repair := "mirror update east --source-command-config " + p.east.adminFile()
	p.west.expect(1, repair, "stele mirror update NAME --source-config FILE")
	north.expect(0, "mirror update east --source-config "+p.handOut("north"))
	p.west.await(repair, 0)

	p.produce(p.handOut("shop"), "after the repair")
	for _, s := range []*site{p.west, north} {
		s.awaitText("consume orders --from earliest --stop-at-end", "after the repair")
	}
}

func TestDeletingTheUserEndsAForeignLoginThatBlocksTheStandby(t *testing.T) {
	p := startPairOf(t, pairFileWithReader, false)
	p.link()
	p.lockOutWest()

	repair := "mirror update east --source-command-config " + p.east.adminFile()
	p.west.expect(1, repair, "stele user delete stele-link")
	p.east.expect(0, "user delete stele-link --yes")
	p.west.await(repair, 0)
}

func TestARotationNamesAThirdClusterWhoseLoginItGivesToTheStandby(t *testing.T) {
	p := startPairOf(t, pairFileWithReader, false)
	p.link()
	p.lockOutWest()
	p.east.replaceKeysWithAdvice("stele mirror update NAME --source-config FILE")
}

func TestARotationSaysHowAThirdClusterGetsTheNewPasswordOfItsLink(t *testing.T) {
	p := startPair(t)
	p.link()
	north := p.startThirdCluster()
	north.expect(0, "mirror create west --topics orders --source "+p.west.address+" --source-command-config "+p.west.adminFile())

	p.west.replaceKeysWithAdvice("stele mirror update NAME --source-command-config " + p.west.adminFile())

	north.expect(0, "mirror update west --source-command-config "+p.west.adminFile())
	p.produce(p.handOut("shop"), "after the rotation")
	north.awaitText("consume orders --from earliest --stop-at-end", "after the rotation")
}

func TestALinkThatIsLockedOutCopiesAgainAfterTheAdvisedUpdate(t *testing.T) {
	p := startPair(t)
	p.link()
	p.east.expect(0, "user delete "+kafka.LinkUser+" --yes")
	p.east.start() // ends the link's connections
	p.produce(p.handOut("shop"), "while locked out")
	p.west.expect(0, "mirror update east --source-command-config "+p.east.adminFile())
	p.west.awaitText("consume orders --from earliest --stop-at-end", "while locked out")
}

func TestAPrimaryThatWasRebuiltEmptyFollowsAndTakesOverAgain(t *testing.T) {
	p := startPairOf(t, pairFile, true)
	p.link()
	p.east.expect(0, "backup create before")
	p.east.node.Stop()
	must(t, os.RemoveAll(filepath.Join(p.east.dir, "node-1", "data")))
	p.west.expect(0, "mirror promote east --force --keep-all --yes")
	p.east.start()
	if r := p.east.run("recover"); !strings.Contains(r.out, "mirror follow") || strings.Contains(r.out, "restore --all") {
		t.Errorf("recover has given %+v, want it to advise following the new primary, and no restore", r)
	}
	p.east.expect(0, "mirror follow west --standby --yes")
	p.east.awaitText("mirror status west", "has caught up")
	// The west's link would otherwise fail to log in for ever, which doctor reports like an attack.
	p.east.awaitText("user logins", kafka.LinkUser)
	p.east.expect(0, "backup resolve --keep local --yes")
	p.east.await("mirror switchover west --dry-run", 0)
	p.east.expect(0, "mirror switchover west --yes")
	p.east.expect(0, "mirror switchover west --reverse-name mistyped --yes", "with the link east")
	p.east.expect(0, "topic create later")
	p.west.await("topic describe later", 0)
	p.west.expect(1, "redrive orders --to later --yes", "read-only mirror")
}

func TestThePreviewOfASwitchoverNamesAReverseLinkThatCannotLogIn(t *testing.T) {
	p := startPair(t)
	p.link()
	p.west.expect(0, "mirror switchover east --reverse-name west --yes")
	p.east.await("mirror switchover west --dry-run", 0)
	p.east.expect(0, "user delete "+kafka.LinkUser+" --yes")
	p.east.awaitText("mirror switchover west --dry-run", "unless a new password cures that")
	p.east.expect(0, "mirror switchover west --yes")
}

func TestTheLinkSurvivesTheReplacementOfAllSecretsOfBothSites(t *testing.T) {
	p := startPair(t)
	p.link()
	p.east.rotate("--new-ca")
	for _, s := range []*site{p.east, p.west} {
		p.east.expect(0, p.apply())
		s.replaceKeys("--use-new-ca")
		p.east.expect(0, p.apply())
		p.produce(p.handOut("shop"), s.dir)
		p.west.await("mirror switchover east --dry-run", 0)
	}
	p.west.expect(0, "mirror switchover east --yes")
}

func TestAGivenPasswordThatWasRevokedIsNotSetAgainWithoutClientFiles(t *testing.T) {
	const file = "applications: {shop: {writes: [orders], passwordFile: shop.password}}"
	for name, revoke := range map[string][]string{
		"deleted": {"user", "delete", "shop", "--yes"}, "replaced": {"user", "set-password", "shop"},
	} {
		t.Run(name, func(t *testing.T) {
			a := startApplying(t)
			a.write("shop.password", "leaked")
			a.apply(file, "--clients=", 0, "+ user shop")
			a.ok(a.admin, "by hand\n", revoke...)
			a.apply(file, "--clients=", 1, "this password of shop was revoked", "shop.password")
			a.write("shop.password", "fresh")
			a.apply(file, "--clients=", 0, "user shop")
		})
	}
}
