package production

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/s3server"
)

// A Site is one cluster from `stele init`.
type Site struct {
	// Dir is the directory that `stele init` has written, in the operator's working directory.
	Dir string
	// Hosts are the machines of the first three nodes.
	Hosts []string
	// BackupURL is the store of the site's backup.
	BackupURL string
}

// bucket is the bucket of the guides' examples.
const bucket = "my-bucket"

// The operator's profile leads to East. West exists only with [Options.Standby].
var (
	East = Site{"production", []string{"node1", "node2", "node3"}, "s3://" + bucket + "/stele"}
	West = Site{"standby", []string{"west1", "west2", "west3"}, "s3://" + bucket + "/standby"}
)

// Bootstrap returns the site's bootstrap servers.
func (s Site) Bootstrap() string { return strings.Join(s.Hosts, ":9092,") + ":9092" }

// Admin returns the properties file of the site's administrator.
func (s Site) Admin() string { return s.Dir + "/admin.properties" }

// Login returns the flag with which a command runs as the site's administrator. It begins with a space.
func (s Site) Login() string { return " --command-config " + s.Admin() }

// Cluster is the production cluster of one test, with everything around it. Report the test's failures to the Cluster
// and not to the *testing.T, so that an [ExpectedFailure] is recognized. Call its methods on the test's goroutine.
type Cluster struct {
	testing.TB
	// Suite has the running applications.
	Suite *applications.Suite
	// S3 is the server of the bucket.
	S3 *s3server.Server

	world       string   // the directory of the scripts' $WORLD: their programs, /etc/hosts and the machines
	home        string   // the operator's working directory
	environment []string // of the operator's scripts
	machines    map[string]*harness.Process
	sites       []Site
	deb         string // the package that a new machine gets, or empty
	receiver    *receiver
	declared    Declarations

	expectedDrift, allowedMessages []string
}

func newCluster(t testing.TB, binary string, options Options) *Cluster {
	world := t.TempDir()
	c := &Cluster{TB: t, world: world, home: filepath.Join(world, "home"), machines: map[string]*harness.Process{}}
	c.createWorld(binary)
	if options.Package != "" {
		options.Binary = c.useRealSSH(options.Package)
	}
	c.startS3(options.LockedBucket)
	c.receiver = startReceiver(c)
	c.Cleanup(c.shutDown)

	c.deploy(options.Binary)
	c.WriteFile(East.Dir+"/cluster.yaml", c.declared.clusterFile(applications.DeclaredTopics()))
	c.Sh(c.deployCommands()[4])
	c.Sh("stele profile create production --from production/admin.properties && stele profile use production")
	c.AddReceivers(East)
	if options.Binary != "" {
		c.Follow("queues.md", "Configure the group") // release 0.1.0 stores no entries, so `stele apply` has not done this
	}
	if options.Standby {
		c.deployStandby()
	}
	if options.Prepare != nil {
		options.Prepare(c)
	}
	c.Suite = applications.StartDeclared(t, c.Path(East.Dir+"/clients"), options.Without...)
	return c
}

func (c *Cluster) startS3(isLocked bool) {
	var err error
	if isLocked {
		c.S3, err = s3server.StartLocked(c.Context(), c.world, OperatorAddress, bucket)
		c.must(err)
		c.addRclone()
	} else {
		c.S3, err = s3server.Start(c.Context(), c.world, OperatorAddress)
		c.must(err)
		c.must(os.Mkdir(c.BucketDir(), 0o755))
	}
	c.Cleanup(c.S3.Stop)
	c.Setenv("AWS_ENDPOINT_URL", c.S3.Endpoint)
	c.Setenv("AWS_REGION", s3server.Region)
	c.Setenv("AWS_ACCESS_KEY_ID", s3server.AccessKey)
	c.Setenv("AWS_SECRET_ACCESS_KEY", s3server.SecretKey)
}

// addRclone gives the operator rclone with the remote s3, which has the cluster's own credentials.
func (c *Cluster) addRclone() {
	tools, err := s3server.LockTools(c.Context())
	c.must(err)
	c.must(os.Symlink(filepath.Join(tools, "rclone"), filepath.Join(c.world, "bin", "rclone")))
	c.WriteFile("rclone.conf", "[s3]\ntype = s3\nprovider = Minio\nenv_auth = true\nendpoint = "+c.S3.Endpoint+"\n")
	c.Setenv("RCLONE_CONFIG", c.Path("rclone.conf"))
}

// BucketDir returns the directory in which the S3 server has one file for each object of the bucket.
func (c *Cluster) BucketDir() string { return filepath.Join(filepath.Dir(c.S3.Dir), bucket) }

// deployCommands returns the five commands of deploy.md.
func (c *Cluster) deployCommands() []string {
	return strings.Split(c.Commands("deploy.md", "Five commands", "--dir production", "--dir production --backup-url "+East.BackupURL), "\n")
}

// deploy runs the first four commands of deploy.md, after which the nodes of East run.
func (c *Cluster) deploy(binary string) {
	for _, host := range East.Hosts {
		c.Boot(host)
		if c.deb == "" {
			c.InstallBinary(host, binary)
		}
	}
	commands := c.deployCommands()[:4]
	if binary != "" {
		commands[0] = binary + strings.TrimPrefix(commands[0], "stele")
	}
	c.Sh(strings.Join(commands, "\n"))
	c.sites = append(c.sites, East)
}

// deployStandby starts the standby of disaster-recovery.md, which has no link yet, and sets the variables of that guide.
func (c *Cluster) deployStandby() {
	for _, host := range West.Hosts {
		c.Boot(host)
	}
	c.PointSharedNameAt(East)
	c.Follow("disaster-recovery.md", "Set up the standby", "kafka.example.com", SharedName)
	c.sites = append(c.sites, West)
	c.AwaitSync(West)
	c.AddReceivers(West)
	c.Setenv("EAST", East.Admin())
	c.Setenv("WEST", West.Admin())
}

// AddReceivers makes a site send its messages and its heartbeat to the test.
func (c *Cluster) AddReceivers(site Site) {
	for _, kind := range []string{"webhook", "heartbeat"} {
		c.Sh(fmt.Sprintf("echo %s | stele notify add %s%s", c.ReceiverURL(site, kind), kind, site.Login()))
	}
}

// Declarations are entries of cluster.yaml, one on each line and without indentation, such as "refunds: {}".
type Declarations struct {
	Topics, Applications, ACLs string
}

// clusterFile returns a cluster.yaml with these declarations, the suite's applications and some more topics.
func (d Declarations) clusterFile(moreTopics string) string {
	// Even the empty sections are there, because `stele apply --prune` ignores what belongs to a missing section.
	return applications.ClusterFile + indent(d.Applications) + "topics:\n" + indent(moreTopics+d.Topics) +
		"acls:\n" + indent(d.ACLs) + "quotas:\nsettings:\n"
}

func indent(text string) (indented string) {
	for line := range strings.Lines(text) {
		indented += "  " + strings.TrimSuffix(line, "\n") + "\n"
	}
	return indented
}

// Declare adds entries to the cluster.yaml of [East], and applies the file.
func (c *Cluster) Declare(more Declarations) {
	c.Helper()
	appendLines(&c.declared.Topics, more.Topics)
	appendLines(&c.declared.Applications, more.Applications)
	appendLines(&c.declared.ACLs, more.ACLs)
	c.WriteFile(East.Dir+"/cluster.yaml", c.declared.clusterFile(applications.DeclaredTopics()))
	c.Sh("stele apply production/cluster.yaml")
}

// ChangeDeclarations replaces a text in the applications that [Cluster.Declare] has added, and applies the file.
func (c *Cluster) ChangeDeclarations(old, replacement string) {
	c.Helper()
	c.declared.Applications = strings.Replace(c.declared.Applications, old, replacement, 1)
	c.Declare(Declarations{})
}

func appendLines(text *string, lines string) {
	if lines != "" {
		*text += strings.TrimSuffix(lines, "\n") + "\n"
	}
}

// AwaitSync waits until all nodes of a site run and are in sync.
func (c *Cluster) AwaitSync(site Site) {
	c.Helper()
	c.Sh("stele doctor --in-sync --wait 4m --brokers 3" + site.Login())
}
