//go:build chaos && packaging

package chaos

import (
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

func TestPackagingRelease(t *testing.T) {
	release := func() string {
		stdout(t, "make", "release")
		return stdout(t, "cat", "bin/release/SHA256SUMS")
	}
	if first, second := release(), release(); first != second || strings.Count(first, "\n") != 8 {
		t.Errorf("two builds have these checksums:\n%s\n%s", first, second)
	}
	stdout(t, "sh", "-c", "cd bin/release && sha256sum --check SHA256SUMS")
	find := func(pattern string) string {
		files, _ := filepath.Glob(filepath.Join(repository, "bin/release", pattern))
		if len(files) != 1 {
			t.Fatalf("%s matches %v", pattern, files)
		}
		path, _ := filepath.Abs(files[0])
		return path
	}
	for _, listing := range [][]string{
		{"tar", "--list", "--file", find("*_darwin_arm64.tar.gz")},
		{"rpm", "--dbpath", folder(t), "--query", "--list", "--package", find("*.aarch64.rpm")},
	} {
		files := stdout(t, listing...)
		for _, name := range []string{"stele\n", "stele-serve.1\n", "_stele\n", "stele.fish\n"} {
			if !strings.Contains(files, name) {
				t.Errorf("%q lacks %q:\n%s", listing, name, files)
			}
		}
	}
	t.Run("deb", func(t *testing.T) { testDeb(t, find("*_"+runtime.GOARCH+".deb")) })
}

func testDeb(t *testing.T, deb string) {
	c := newMachine(t, newNetwork(t, 1), 1, []string{"server"})
	c.boot()
	stdout(t, "cp", deb, c.rootfs+"/stele.deb")
	shell := func(script string) string { return c.exec("", "sh", "-ec", script) }
	shell("dpkg --install /stele.deb; systemctl start stele")
	c.await("stele", "ready")
	commit := strings.TrimSpace(stdout(t, "git", "rev-parse", "--short=7", "HEAD"))
	if version := shell("stele --version"); !strings.Contains(version, "("+commit) || strings.Contains(version, " 0.0.") {
		t.Errorf("the version is %q, want one that follows the last release, and commit %s", version, commit)
	}
	c.exec("kept\n", "stele", "produce", "t")
	status := shell(`p=/proc/$(systemctl show --property MainPID --value stele); stat -c 'user %U' $p; cat $p/status`)
	for _, want := range []string{"user stele\n", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"} {
		if !strings.Contains(status, want) {
			t.Errorf("the process lacks %q:\n%s", want, status)
		}
	}
	// 2.0 is well within the rating "OK".
	shell("systemd-analyze security --offline=true --threshold=20 /usr/lib/systemd/system/stele.service")

	// dpkg asks about an edited file that it owns, if a release changes that file.
	shell(`test -z "$(dpkg-query --show --showformat '${Conffiles}' stele)"; test -s /usr/share/doc/stele/THIRD-PARTY-NOTICES`)

	// An upgrade keeps the settings and does not restart the node. Removal stops it and keeps the data.
	shell(`echo num.partitions=2 >>/etc/stele/server.properties; before=$(systemctl show --property MainPID stele)
		dpkg --install /stele.deb; grep num.partitions=2 /etc/stele/server.properties
		test "$before" = "$(systemctl show --property MainPID stele)"
		dpkg --remove stele; test ! -e /usr/bin/stele; test -e /var/lib/stele/.kafka_cleanshutdown
		dpkg --install /stele.deb; systemctl start stele`)
	c.await("stele", "ready")
	if got := shell("stele consume t --stop-at-end"); got != "kept\n" {
		t.Errorf("after reinstalling, read %q", got)
	}
}
