//go:build chaos && linux

package chaos

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/stelelog/stele/test/harness"
)

// site is what the deployment guide assumes: the operator's computer, and the machines node1, node2 and so on. Each machine has
// a network namespace, a real systemd, the files of the package, and an ext4 disk. Only ssh and sudo are substitutes.
type site struct {
	t        *testing.T
	dir      string // the operator's working directory
	shared   string // a directory that the operator and all machines have at this path
	machines []*machine
}

type machine struct {
	*container
	disk  string // where the test sees its /var/lib/stele
	image string // of that disk
}

// newSite boots the machines. They have the names of the guide, so only one site can exist at a time.
func newSite(t *testing.T, machines int) *site {
	s := &site{t: t, dir: folder(t), shared: "/mnt"}
	mountMemory(t, s.shared)
	hosts, err := os.ReadFile("/etc/hosts")
	must(t, err)
	t.Cleanup(func() { os.Truncate("/etc/hosts", int64(len(hosts))) })

	w := newNetwork(t, machines)
	var names []string
	for h := 1; h <= machines; h++ {
		names = append(names, fmt.Sprint("node", h))
		w.resolve(names[h-1], 0, h)
		w.resolve(fmt.Sprint("public", h), 0, h)
	}
	ssh := "#!/bin/sh\ncase $1 in -*) shift ;; esac\nhost=$1\nshift\n"
	for i, name := range names {
		m := &machine{disk: folder(t)}
		m.container = newMachine(t, w, i+1, names)
		m.bind(m.disk, "/var/lib/stele", "rw")
		m.bind(s.shared, s.shared, "rw")
		m.mountDisk(emptyDisk)
		m.boot()
		m.installPackage()
		s.machines = append(s.machines, m)
		ssh += fmt.Sprintf("[ $host != %s ] || exec %s sh -c \"$*\"\n", name, m.runc("exec", m.id))
	}
	must(t, os.WriteFile(filepath.Join(s.dir, "ssh"), []byte(ssh+"exit 255\n"), 0o755))
	return s
}

// mountMemory mounts a tmpfs. Unlike smallDisk it keeps nothing after a failure, because a copy of a sparse image is huge.
func mountMemory(t *testing.T, dir string) {
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1g"))
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
}

const emptyDisk = "truncate -s 8G $image && mkfs.ext4 -q -J size=16 $image"

// mountDisk runs a script that creates the file $image, and makes that the disk of the machine, which must be off.
func (m *machine) mountDisk(create string) {
	dir := folder(m.t)
	mountMemory(m.t, dir)
	m.image = filepath.Join(dir, "volume.img")
	stdout(m.t, "sh", "-c", fmt.Sprintf("image=%s; %s && mount -o loop $image %s", m.image, create, m.disk))
	m.t.Cleanup(func() { unix.Unmount(m.disk, unix.MNT_DETACH) })
}

// installPackage does what installing the deb does. TestPackagingRelease checks the deb itself, which takes minutes to build.
func (m *machine) installPackage() {
	stdout(m.t, "cp", "--recursive", "deploy/package", m.rootfs+"/package")
	stdout(m.t, "cp", stele, m.rootfs+"/usr/bin/stele")
	m.exec("", "sh", "-ec", `cd /package
		sh preinstall.sh
		install -d -g stele -m 0750 /etc/stele
		install -g stele -m 0640 server.properties /etc/stele
		install -d -o stele -g stele -m 0750 /var/lib/stele
		cp stele.service /usr/lib/systemd/system
		ln -sf env /usr/bin/sudo
		mkdir /units/stele.service.d
		printf '[Service]\nStandardOutput=append:/stele.log\n' >/units/stele.service.d/no-journal.conf
		sh postinstall.sh`)
	m.t.Cleanup(func() {
		if log := m.log(); m.t.Failed() {
			m.t.Logf("the end of %s:\n%s", m.file("stele.log", log), log[max(0, len(log)-1000):])
		}
	})
}

func (m *machine) log() string {
	text, _ := os.ReadFile(m.rootfs + "/stele.log")
	return string(text)
}

// cutPower stops the machines, and drops what their disks have only in the page cache. Then it boots them again.
func cutPower(machines []*machine) {
	// No node may see another fail, or it could acknowledge something that a real power cut would have prevented.
	for _, m := range machines {
		m.exec("", "systemctl", "kill", "--signal=STOP", "stele")
	}
	for _, m := range machines {
		must(m.t, dropUnsynced(m.disk))
		must(m.t, m.runc("kill", m.id, "KILL").Run())
		<-m.process.Done
		m.mountDisk("cp --sparse=always " + m.image + " $image")
	}
	for _, m := range machines {
		m.boot()
	}
}

// try runs a script on the operator's computer, and returns its standard output and error.
func (s *site) try(script string) (string, error) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "sh", "-ec", script)
	shell.Dir, shell.WaitDelay = s.dir, time.Second
	shell.Env = append(os.Environ(), "STELE_CONFIG_DIR="+s.dir, "PATH="+s.dir+":"+filepath.Dir(stele)+":"+os.Getenv("PATH"))
	out, err := shell.CombinedOutput()
	s.t.Logf("$ %s\n%s", script, out)
	return string(out), err
}

// sh runs a script that must succeed, and must print the given texts.
func (s *site) sh(script string, texts ...string) string {
	s.t.Helper()
	out, err := s.try(script)
	must(s.t, err)
	for _, text := range texts {
		if !strings.Contains(out, text) {
			s.t.Fatalf("want %q in that output", text)
		}
	}
	return out
}

func (s *site) mustFail(script, reason string) {
	s.t.Helper()
	if out, err := s.try(script); err == nil || !strings.Contains(out, reason) {
		s.t.Fatalf("got %v, want a failure with %q", err, reason)
	}
}

// commands returns the first code block below a heading of a how-to guide.
func (s *site) commands(guide, heading string) string {
	return harness.CodeBlocks(s.t, filepath.Join(repository, "docs", "how-to", guide), heading)[0].Text
}

// followPrintedSteps runs a command, and then the commands that it prints as the next steps.
func (s *site) followPrintedSteps(command string) {
	s.t.Helper()
	for line := range strings.Lines(s.sh(command)) {
		if strings.HasPrefix(line, "  stele ") || strings.HasPrefix(line, "  production/") {
			s.sh(strings.TrimSpace(line))
		}
	}
}

// path returns a file of the guide's cluster directory.
func (s *site) path(name string) string { return filepath.Join(s.dir, "production", name) }

func (s *site) read(name string) []byte {
	text, err := os.ReadFile(s.path(name))
	must(s.t, err)
	return text
}
