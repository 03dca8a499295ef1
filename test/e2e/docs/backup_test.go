package docs

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// backupGuide follows docs/how-to/backup.md, with a directory in place of its bucket.
type backupGuide struct {
	t     *testing.T
	store string
}

func newBackupGuide(t *testing.T) backupGuide { return backupGuide{t, "file://" + t.TempDir()} }

// blocks returns the code blocks of one language below a heading. The example time becomes the present.
func (g backupGuide) blocks(heading, language string) (text string) {
	for _, block := range harness.CodeBlocks(g.t, filepath.Join(root, "docs", "how-to", "backup.md"), heading) {
		if block.Language == language {
			text += block.Text
		}
	}
	return strings.NewReplacer("s3://my-bucket/stele", g.store,
		"2026-03-01T09:30:00Z", time.Now().UTC().Format(time.RFC3339Nano)).Replace(text)
}

// settings returns those of a node with a store. Its rounds are frequent, so that no retry delays the test.
func (g backupGuide) settings() string {
	return g.blocks("Turn it on", "properties") + "remote.log.manager.task.interval.ms=200"
}

func (g backupGuide) follow(h *hosts, heading string) string {
	g.t.Helper()
	return h.sh(g.blocks(heading, "sh"))
}

// awaitOutput repeats a script until it prints text, whatever its exit status is.
func (h *hosts) awaitOutput(script, text string) {
	h.t.Helper()
	harness.Eventually(h.t, waitTimeout, 100*time.Millisecond, func() error {
		out, _ := h.try(script)
		return harness.Expect(strings.Contains(out, text), "want %q from %s, got:\n%s", text, script, out)
	})
}

func expectRecords(t *testing.T, consumed string, want int) {
	t.Helper()
	if got := strings.Count(consumed, "record 0"); got != want {
		t.Errorf("got %d records, want %d:\n%s", got, want, consumed)
	}
}

func backupAndRestore(t *testing.T) {
	g := newBackupGuide(t)
	h, r := exampleCluster(t, g.settings())
	r.verify()
	h.sh("stele topic create scratch")
	g.follow(h, "Leave a topic out")
	g.follow(h, "Turn it on")
	g.follow(h, "Choose how far back you can go")
	h.sh("stele topic create invoices && echo right | stele produce invoices")
	g.follow(h, "Before the deployment")
	h.awaitOutput("stele backup status", "backed up until")
	g.follow(h, "Watch it")

	rehearsal := newHosts(t, 1, 1)
	rehearsal.configure(1, combined, "cluster.id=mine", g.settings(), g.blocks("Rehearse a restore", "properties"))
	rehearsal.start(1)
	rehearsal.sh("stele doctor --in-sync --wait 2m")
	expectRecords(t, g.follow(rehearsal, "Rehearse a restore"), len(r.acknowledged))
	rehearsal.kill(1)

	g.follow(h, "Restore one topic up to a time")
	expectRecords(t, h.sh("stele consume orders-before --from earliest --stop-at-end"), len(r.acknowledged))

	h.sh("echo wrong | stele produce invoices && stele consume orders --group billing --stop-at-end")
	undo := regexp.MustCompile(`(?s)To undo this restore.*?--until (\S+)`).FindStringSubmatch(g.follow(h, "Go back"))
	if undo == nil {
		t.Fatal("the restore printed no undo command, want one with a restore point")
	}
	removed := h.sh(strings.ReplaceAll(g.blocks("Correct the applications downstream", "sh"), "UNDO_POINT", undo[1]))
	if !strings.Contains(removed, " wrong\n") || strings.Contains(removed, " right\n") {
		t.Errorf("got %q, want only the record that the restore has removed", removed)
	}
	if out := h.sh("stele consume invoices --from earliest --stop-at-end"); out != "right\n" {
		t.Errorf("invoices has %q, want only the record from before the deployment", out)
	}
	h.sh("stele backup create before-the-loss")

	h.destroy(1, 2, 3)
	g.follow(h, "If the backup is damaged")
	g.follow(h, "Restore the cluster")
	r.verifyAfterRecovery("orders")
	checkGroup(h, r)
}

// The node is started on an old copy of its disk, so the bucket has records that it lacks.
func backupConflict(t *testing.T) {
	g := newBackupGuide(t)
	h := newHosts(t, 1, 1)
	h.configure(1, combined, g.settings(), "remote.log.backup.interval.ms=1000")
	h.start(1)
	h.sh("stele doctor --in-sync --wait 2m && stele topic create orders")
	r := newRecords(h)
	awaitBackup := func(records int) {
		h.awaitOutput("stele backup verify orders -o json", fmt.Sprintf(`"endOffset": %d,`, records))
	}
	r.write("orders")
	awaitBackup(30)
	h.sh(`ssh node1 sudo systemctl stop stele
ssh node1 tar -C /var/lib/stele -cf - . > node1.tar
ssh node1 sudo systemctl start stele`)
	r.write("orders")
	awaitBackup(60)
	h.destroy(1)
	h.sh("ssh node1 tar -C /var/lib/stele -xf - < node1.tar")
	h.start(1)
	h.awaitOutput("stele doctor", "stele backup restore TOPIC --as NEW-TOPIC")

	g.follow(h, "Resolve a conflict")
	expectRecords(t, h.sh("stele consume orders-saved --from earliest --stop-at-end"), 60)
	expectRecords(t, h.sh("stele consume orders --from earliest --stop-at-end"), 30)
	const endOfGap = 60 + 100_000 // new records must not reuse the offsets of the 60 records that the bucket had
	awaitBackup(endOfGap)
	r.write("orders")
	awaitBackup(endOfGap + 30)
	h.awaitOutput("stele backup status && echo succeeded", "succeeded")
}
