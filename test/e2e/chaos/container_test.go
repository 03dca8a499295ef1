//go:build chaos

package chaos

import (
	"encoding/json"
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

const repository = "../../.."

// stdout runs a command in the repository's root, and returns its standard output.
func stdout(t *testing.T, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Stderr = repository, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%q: %v\n%s%s", args, err, out, &stderr)
	}
	return string(out)
}

// container is a runc container on a host of a network.
type container struct {
	t             *testing.T
	id, bundle    string
	rootfs, netns string
	hostname      string
	args, env     []string
	mounts        []map[string]any
	memory        int64    // limit in bytes; 0 for none
	capabilities  []string // if not empty, the container runs as root with a writable root file system
	process       *harness.Process
}

// newContainer prepares a container on host h. names are the host names of the hosts from 1 on.
func newContainer(t *testing.T, rootfs string, w *network, h int, names []string) *container {
	c := &container{
		t: t, id: fmt.Sprintf("stele-test-%d-%d-%d", os.Getpid(), w.id, h), bundle: folder(t), rootfs: rootfs,
		netns: w.namespace(h, "net"),
	}
	c.hostname, _, _ = strings.Cut(names[h-1], ".")
	hosts := "127.0.0.1 localhost\n"
	for i, name := range names {
		hosts += fmt.Sprintln(w.ip(i+1), name)
	}
	c.bind(c.file("hosts", hosts), "/etc/hosts", "ro")
	t.Cleanup(func() {
		_ = c.runc("delete", "--force", c.id).Run()
		if log, _ := os.ReadFile(filepath.Join(c.bundle, "log")); t.Failed() {
			t.Logf("%s:\n%s", c.hostname, log[max(0, len(log)-4000):])
		}
	})
	return c
}

// file writes a file outside the container, and returns its path.
func (c *container) file(name, text string) string {
	path := filepath.Join(c.bundle, name)
	must(c.t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(c.t, os.WriteFile(path, []byte(text), 0o644))
	return path
}

func (c *container) mount(kind, source, target string, options ...string) {
	c.mounts = append(c.mounts, map[string]any{"type": kind, "source": source, "destination": target, "options": options})
}

func (c *container) bind(source, target, access string) {
	c.mount("bind", source, target, "bind", access)
}

// volume mounts a copy of the image's directory, as Docker does for a new volume.
func (c *container) volume(target string) {
	stdout(c.t, "cp", "--archive", c.rootfs+target, c.bundle+"/volume")
	c.bind(c.bundle+"/volume", target, "rw")
}

func (c *container) runc(args ...string) *exec.Cmd {
	return exec.Command("runc", append([]string{"--root", c.bundle + "/state"}, args...)...)
}

func (c *container) start() {
	type object = map[string]any
	user := 1000
	if len(c.capabilities) > 0 {
		user = 0
	}
	linux := object{"namespaces": []object{
		{"type": "pid"}, {"type": "ipc"}, {"type": "uts"}, {"type": "mount"}, {"type": "cgroup"},
		{"type": "network", "path": c.netns},
	}, "readonlyPaths": []string{"/proc/sys"}}
	if c.memory > 0 {
		linux["resources"] = object{"memory": object{"limit": c.memory}}
	}
	spec, err := json.Marshal(object{
		"ociVersion": "1.0.2", "hostname": c.hostname, "linux": linux, "root": object{"path": c.rootfs, "readonly": user > 0},
		"process": object{
			"args": c.args, "env": c.env, "cwd": "/", "user": object{"uid": user, "gid": user}, "noNewPrivileges": user > 0,
			"capabilities": object{"bounding": c.capabilities, "effective": c.capabilities, "permitted": c.capabilities},
		},
		"mounts": append([]object{
			{"type": "proc", "source": "proc", "destination": "/proc"},
			{"type": "tmpfs", "source": "tmpfs", "destination": "/dev", "options": []string{"mode=755"}},
			{"type": "devpts", "source": "devpts", "destination": "/dev/pts", "options": []string{"newinstance"}},
			{"type": "sysfs", "source": "sysfs", "destination": "/sys", "options": []string{"ro"}},
			{"type": "cgroup", "source": "cgroup", "destination": "/sys/fs/cgroup"},
		}, c.mounts...),
	})
	must(c.t, err)
	c.file("config.json", string(spec))
	c.process, err = harness.StartProcess(c.runc("run", "--bundle", c.bundle, c.id), filepath.Join(c.bundle, "log"))
	must(c.t, err)
}

// wait waits until the container has exited with status 0.
func (c *container) wait() {
	c.t.Helper()
	select {
	case <-c.process.Done:
	case <-time.After(2 * time.Minute):
		c.t.Fatalf("%s still runs", c.hostname)
	}
	if state := c.process.Cmd.ProcessState; !state.Success() {
		c.t.Fatalf("%s: %v", c.hostname, state)
	}
}

func (c *container) stop() {
	must(c.t, c.runc("kill", c.id, "TERM").Run())
	c.wait()
}

func (c *container) try(stdin string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := c.runc(append([]string{"exec", c.id}, args...)...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%q in %s: %w\n%s%s", args, c.hostname, err, out, &stderr)
	}
	return string(out), err
}

// exec runs a command in the container.
func (c *container) exec(stdin string, args ...string) string {
	c.t.Helper()
	out, err := c.try(stdin, args...)
	must(c.t, err)
	return out
}

// await repeats a command until it succeeds.
func (c *container) await(args ...string) {
	c.t.Helper()
	harness.Eventually(c.t, 2*time.Minute, 200*time.Millisecond, func() error {
		_, err := c.try("", args...)
		return err
	})
}

// newMachine prepares a container for systemd, whose root is a throwaway overlay of this machine's. It sees only empty
// targets and Stele's unit, so it starts none of the machine's services.
func newMachine(t *testing.T, w *network, h int, names []string) *container {
	dir := smallDisk(t, 512)
	for _, name := range []string{"upper", "work", "root"} {
		must(t, os.Mkdir(filepath.Join(dir, name), 0o755))
	}
	root := filepath.Join(dir, "root")
	must(t, unix.Mount("overlay", root, "overlay", 0, fmt.Sprintf("lowerdir=/,upperdir=%s/upper,workdir=%[1]s/work", dir)))
	t.Cleanup(func() { unix.Unmount(root, unix.MNT_DETACH) })
	c := newContainer(t, root, w, h, names)
	must(t, os.Mkdir(root+"/units", 0o755))
	for _, target := range []string{"sysinit", "basic", "shutdown", "multi-user", "network-online"} {
		must(t, os.WriteFile(root+"/units/"+target+".target", []byte("[Unit]\nDefaultDependencies=no\n"), 0o644))
	}
	must(t, os.Symlink("/usr/lib/systemd/system/stele.service", root+"/units/stele.service"))
	must(t, os.Symlink("multi-user.target", root+"/units/default.target"))
	c.bind(c.file("hostname", c.hostname), "/etc/hostname", "ro")
	c.bind(folder(t), "/etc/systemd/system", "rw")
	c.mount("tmpfs", "tmpfs", "/run", "mode=755")
	c.args = []string{"/lib/systemd/systemd"}
	c.env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "container=runc", "SYSTEMD_UNIT_PATH=/etc/systemd/system:/units",
		"SYSTEMD_GENERATOR_PATH=/none"}
	for name := range strings.FieldsSeq(
		"CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD SETGID SETPCAP SETUID SYS_ADMIN SYS_CHROOT SYS_PTRACE") {
		c.capabilities = append(c.capabilities, "CAP_"+name)
	}
	return c
}

// boot starts the systemd of newMachine.
func (c *container) boot() {
	c.start()
	c.await("systemctl", "is-active", "default.target")
}
