package production

import (
	"embed"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/stelelog/stele/test/harness"
)

//go:embed scripts
var scripts embed.FS

// OperatorAddress is where the machines reach the servers that a test starts.
const OperatorAddress = "10.0.0.254"

// addresses has the machines that a test can boot.
var addresses = map[string]string{
	"node1": "10.0.0.1", "node2": "10.0.0.2", "node3": "10.0.0.3", "node4": "10.0.0.4",
	"west1": "10.0.0.11", "west2": "10.0.0.12", "west3": "10.0.0.13",
	"rehearsal": "10.0.0.21",
}

// SharedName is a host name that leads nowhere until [Cluster.PointSharedNameAt] is called.
const SharedName = "kafka"

// createWorld prepares the operator's computer and the network.
func (c *Cluster) createWorld(binary string) {
	bin := filepath.Join(c.world, "bin")
	files, err := fs.Sub(scripts, "scripts")
	c.must(err)
	c.must(os.CopyFS(bin, files))
	// The applications need the runtimes that built them. The system's directories may have older versions, or none.
	for _, name := range []string{"java", "node"} {
		if program, err := exec.LookPath(name); err == nil {
			c.must(os.Symlink(program, filepath.Join(bin, name)))
		}
	}
	c.must(os.Mkdir(c.home, 0o700))
	c.writeHosts("")
	c.Setenv("WORLD", c.world)
	c.Setenv("STELE_CONFIG_DIR", c.home)
	c.Setenv("PATH", bin+":/usr/sbin:/usr/bin:/sbin:/bin")
	c.quietly(fmt.Sprintf(`cp %q "$WORLD/bin/stele"
chmod -R 755 "$WORLD/bin"
mount --bind "$WORLD/hosts" /etc/hosts
ip link set lo up
ip link add lan address 02:00:00:00:00:fe type bridge
ip address add %s/24 dev lan
ip link set lan up`, binary, OperatorAddress))
}

// useRealSSH makes later machines accept the operator's key, and install a deb. It returns the path of that package's program.
func (c *Cluster) useRealSSH(deb string) (binary string) {
	c.deb = deb
	c.quietly(fmt.Sprintf(`mkdir "$WORLD/ssh"
ssh-keygen -q -t ed25519 -N '' -f "$WORLD/ssh/key"
printf 'IdentityFile %%s/key\nUserKnownHostsFile %%s/known_hosts\n' "$WORLD/ssh" "$WORLD/ssh" >"$WORLD/ssh/config"
echo "* $(cat "$WORLD/ssh/key.pub")" >"$WORLD/ssh/known_hosts"
dpkg-deb --extract %q "$WORLD/package"`, deb))
	return filepath.Join(c.world, "package/usr/bin/stele")
}

// UsePackage makes the machines that boot later install another deb. It needs [Options.Package].
func (c *Cluster) UsePackage(deb string) { c.deb = deb }

// writeHosts writes the file that all computers have as /etc/hosts. It keeps the inode, because the file is mounted.
func (c *Cluster) writeHosts(more string) {
	hostname, err := os.Hostname()
	c.must(err)
	text := "127.0.0.1 localhost " + hostname + "\n"
	for name, address := range addresses {
		text += address + " " + name + "\n"
	}
	c.must(os.WriteFile(filepath.Join(c.world, "hosts"), []byte(text+more), 0o644))
}

// PointSharedNameAt lets [SharedName] lead to the machines of a site, as a name in DNS would.
func (c *Cluster) PointSharedNameAt(site Site) {
	var lines string
	for _, host := range site.Hosts {
		lines += addresses[host] + " " + SharedName + "\n"
	}
	c.writeHosts(lines)
}

// Boot starts a machine that has Stele's package and the credentials for the bucket, but no node yet. The name is one
// of node1 to node4, west1 to west3, and rehearsal. If the machine exists, a new one with an empty disk replaces it.
func (c *Cluster) Boot(host string) {
	c.Helper()
	dir := filepath.Join(c.world, "machines", host)
	if old := c.machines[host]; old != nil {
		c.Destroy(host)
		// The operator would otherwise send to the old machine's hardware address for a minute. Its sshd, if any, ends with the test.
		c.quietly("ip link delete " + host + " && ip neighbour flush dev lan")
		old.Kill()
		c.must(os.Remove(filepath.Join(dir, "machine.pid")))
	}
	c.must(os.MkdirAll(dir, 0o755))
	boot := exec.Command("unshare", "--net", "--mount", "--uts", filepath.Join(c.world, "bin", "boot"), host,
		addresses[host])
	boot.Env = c.environment
	machine, err := harness.StartProcess(boot, filepath.Join(dir, "stele.log"))
	c.must(err)
	c.machines[host] = machine
	err = machine.Await(c.Context(), 20*time.Millisecond, func() error {
		_, err := os.Stat(filepath.Join(dir, "machine.pid"))
		return err
	})
	if err != nil {
		c.Fatalf("booting %s: %v\n%s", host, err, c.NodeLog(host))
	}
	if c.deb != "" {
		// The install.sh of release 0.1.0 does not give a mounted directory to its user.
		c.quietly(fmt.Sprintf("ssh %s 'cat >/run/stele.deb && dpkg --install /run/stele.deb && chown stele: /var/lib/stele' <%q", host, c.deb))
	}
	c.quietly(fmt.Sprintf("env | grep ^AWS_ | ssh %s 'cat >/etc/stele/environment'", host))
}

// InstallBinary replaces the program stele on a machine. A running node keeps the old program. An empty path stands
// for the current build.
func (c *Cluster) InstallBinary(host, path string) {
	c.Helper()
	release := "stele"
	if path != "" {
		release = "stele-" + host
		c.quietly(fmt.Sprintf(`install %q "$WORLD/bin/%s"`, path, release))
	}
	c.quietly(fmt.Sprintf("ssh %s ln -sf /run/releases/%s /run/bin/stele", host, release))
}

// Kill ends the nodes on some machines with SIGKILL. None of these nodes sees another one fail.
func (c *Cluster) Kill(hosts ...string) {
	c.Helper()
	c.onEach(hosts, "systemctl kill --signal=STOP stele")
	c.onEach(hosts, "systemctl kill --signal=KILL stele")
}

// Destroy kills the nodes on some machines, and empties their disks.
func (c *Cluster) Destroy(hosts ...string) {
	c.Helper()
	c.Kill(hosts...)
	c.onEach(hosts, "find /var/lib/stele -mindepth 1 -delete")
}

// A Rule is what a firewall does to a packet, in the words of nftables.
type Rule string

// Under Drop, connections hang. Reset ends the open connections and refuses new ones, much like a process that has exited.
const (
	Drop  Rule = "drop"
	Reset Rule = "reject with tcp reset"
)

// Filter makes a machine apply a rule to the connections that other machines open to some of its ports, until heal is
// called. It needs nftables.
func (c *Cluster) Filter(rule Rule, from []string, to string, ports ...string) (heal func()) {
	c.Helper()
	var sources []string
	for _, host := range from {
		sources = append(sources, addresses[host])
	}
	nft := fmt.Sprintf(`nsenter --net --target "$(cat "$WORLD/machines/%s/machine.pid")" nft`, to)
	c.quietly(fmt.Sprintf(`%s 'table ip cut { chain input { type filter hook input priority 0; ip saddr { %s } tcp dport { %s } %s; }; }'`,
		nft, strings.Join(sources, ", "), strings.Join(ports, ", "), rule))
	return func() { c.quietly(nft + " delete table ip cut") }
}

// Start starts the nodes on some machines. Like systemctl, it does not wait until they are ready.
func (c *Cluster) Start(hosts ...string) {
	c.Helper()
	c.onEach(hosts, "systemctl start stele")
}

func (c *Cluster) onEach(hosts []string, command string) {
	c.Helper()
	c.Sh(fmt.Sprintf("for host in %s; do ssh $host %s; done", strings.Join(hosts, " "), command))
}

// NodeLog returns what the nodes on a machine have logged since the test began.
func (c *Cluster) NodeLog(host string) string {
	text, err := os.ReadFile(filepath.Join(c.world, "machines", host, "stele.log"))
	c.must(err)
	return string(text)
}

// shutDown ends all machines. After a failure it prints the end of each log, or all of it if STELE_LOGS is set.
func (c *Cluster) shutDown() {
	for host, machine := range c.machines {
		if c.Failed() {
			lines := strings.Split(c.NodeLog(host), "\n")
			if os.Getenv("STELE_LOGS") == "" {
				lines = lines[max(0, len(lines)-30):]
			}
			c.Logf("the log of %s:\n%s", host, strings.Join(lines, "\n"))
		}
		// The test's context has ended, so this cannot use Try.
		kill := exec.Command(filepath.Join(c.world, "bin", "ssh"), host, "systemctl kill --signal=KILL stele")
		kill.Env = c.environment
		if err := kill.Run(); err != nil {
			c.Errorf("killing the node on %s: %v", host, err)
		}
		machine.Kill()
	}
}
