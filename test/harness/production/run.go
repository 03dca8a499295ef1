// Package production runs tests on the cluster that the guides lead to. Each feature has tests of its own; this cluster
// shows whether the features work together.
//
//	production.Run(t, production.Options{}, func(c *production.Cluster) {
//		c.Suite.During("the restart", func() { c.Follow("rolling-restart.md", "Restart each node") })
//	})
//
// The cluster is set up by the commands of docs/how-to/deploy.md: three nodes from `stele init`, whose files are
// installed unchanged by their install.sh. It has a backup on a real S3 server, and a receiver of notifications. The
// applications of package applications are declared in cluster.yaml, and know only their generated client files. After
// every test, [Cluster.Check] runs the same five checks.
//
// A test has network, mount and process namespaces of its own, so it needs root and iproute2. The test's process is the
// operator's computer. Each machine has further namespaces, with the name, the address and the paths that the guides
// use:
//
//	operator, applications, S3, receiver    node1     node2     node3      west1 to west3 (standby)
//	10.0.0.254                              10.0.0.1  10.0.0.2  10.0.0.3   10.0.0.11 to 10.0.0.13
//	    └─────────────── bridge "lan" ─────────┴─────────┴─────────┴──────────┘
//
// Only ssh, su, sudo and systemctl are substitutes; see the directory scripts. With [Options.Package], only systemctl is. The
// package uses Stele only through its binary.
package production

import (
	"os"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/s3server"
)

// Options describe how a test's cluster differs from the usual one.
type Options struct {
	// Standby adds a cluster from `stele init --standby-of`, and gives the client files [SharedName]. The test creates the link.
	Standby bool
	// LockedBucket puts the backup on MinIO, in a bucket with versioning and object lock. The operator has rclone, with the remote s3.
	LockedBucket bool
	// Without names the applications of the suite that do not run.
	Without []string
	// Binary is the path of the stele that runs `stele init`, and with which the machines begin. The default is the current build.
	Binary string
	// Package, if set, is the path of a deb that takes the place of Binary. The machines then have a real sshd, sudo and dpkg.
	Package string
	// Prepare, if set, runs just before the applications start.
	Prepare func(c *Cluster)
	// ExpectedFailure is set if a known fault of Stele fails the test.
	ExpectedFailure *ExpectedFailure
}

// binaryVariable has the path of the current build. It is set only inside a test's namespaces.
const binaryVariable = "STELE_PRODUCTION_BINARY"

// Run sets up a cluster, calls test, and then calls [Cluster.Check]. It must be all that a top-level test does, because
// it runs that test again in a child process, which has the new namespaces.
func Run(t *testing.T, options Options, test func(c *Cluster)) {
	t.Helper()
	binary := os.Getenv(binaryVariable)
	if binary == "" {
		runInNamespaces(t, options)
		return
	}
	var reporter testing.TB = t
	if options.ExpectedFailure != nil {
		reporter = expectFailure(t, *options.ExpectedFailure)
	}
	c := newCluster(reporter, binary, options)
	test(c)
	c.Check()
}

func runInNamespaces(t *testing.T, options Options) {
	if os.Getuid() != 0 {
		t.Fatal("the production cluster needs root, because it creates namespaces")
	}
	// The namespaces have no way out, so everything is downloaded and built first.
	applications.Install(t)
	if _, err := s3server.Binary(t.Context()); err != nil {
		t.Fatal(err)
	}
	if options.LockedBucket {
		if _, err := exec.LookPath("micromamba"); err != nil {
			t.Skip("MinIO and rclone come from conda-forge, which needs micromamba")
		}
		if _, err := s3server.LockTools(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	var timeout time.Duration // 0 means none
	if deadline, ok := t.Deadline(); ok {
		timeout = time.Until(deadline)
	}
	// The child is the first process of its namespace, so all nodes and applications end with it.
	child := exec.CommandContext(t.Context(), "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child",
		"--mount-proc", os.Args[0], "-test.v", "-test.run=^"+regexp.QuoteMeta(t.Name())+"$",
		"-test.timeout="+timeout.String())
	child.Env = append(os.Environ(), binaryVariable+"="+harness.MustBinary(t))
	child.Stdout, child.Stderr = t.Output(), t.Output()
	if err := child.Run(); err != nil {
		t.Fatalf("the test has failed in its namespaces: %v", err)
	}
}
