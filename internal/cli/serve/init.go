package serve

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/provision"
)

// NewInitCommand returns `stele init`.
func NewInitCommand(e *command.Env) *cobra.Command {
	var dir string
	var o provision.Options
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Write the settings, keys and passwords of a production cluster",
		Long: `Write everything that a new cluster needs into one directory, and print the next steps:

  stele init --nodes HOST,HOST,HOST --dir DIR

The cluster encrypts all connections, requires a password for Kafka's protocol and the console, and
denies what no ACL allows. With three or more nodes, it stores each record three times, and
acknowledges a write only after at least two nodes have synced it to disk.

The command itself contacts no machine, and never overwrites a key. Keep the directory secret, and keep a
copy: it also adds nodes, replaces keys, and starts the empty cluster for a restore.

With --standby-of, the new cluster has the same CA as that one, and both get certificates with the
--shared-name. Applications then move between the sites with unchanged client files.

A node uses port 9092 for clients, 9093 for the controller, 9094 for a public name, 9095 for
replication, 9644 for the console, and 8081 for the schema registry. HOST:PORT moves all six by the
same amount. --set schema.registry.listen= turns the registry off.`,
		Example: `  stele init --nodes node1,node2,node3 --dir production
  stele init --nodes 10.0.1.5,10.0.2.5,10.0.3.5 --racks a,b,c --backup-url s3://my-bucket/stele
  stele init --nodes 10.0.0.1 --public-names kafka.example.com --ca-cert ca.pem --ca-key ca.key
  stele init --nodes west1,west2,west3 --dir standby --standby-of production --shared-name kafka.example.com
  stele init --nodes localhost:9092,localhost:9102,localhost:9112 --dir trial`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			result, err := provision.Create(dir, o, time.Now())
			return showProvisioned(e, result, err, initReport.created)
		},
	}
	cmd.PersistentFlags().StringVar(&dir, "dir", "stele-cluster", "directory for the cluster's settings, keys and passwords")
	cmd.PersistentFlags().StringVar(&o.CAKey, "ca-key", "", "PEM file with the key of your own CA; it is not copied")
	flags := cmd.Flags()
	placementFlags(flags, &o.Placement)
	flags.StringVar(&o.BackupURL, "backup-url", "", "back up continuously to this s3://, gs://, azblob:// or file:// URL")
	flags.StringVar(&o.CACertificate, "ca-cert", "",
		"PEM file with your own CA and its issuers; without --ca-key, the nodes get signing requests")
	flags.StringVar(&o.StandbyOf, "standby-of", "", "write a standby for the cluster of this `directory`")
	flags.StringVar(&o.SharedName, "shared-name", "", "HOST or HOST:PORT in the client files, which you point at the primary site")
	flags.StringArrayVarP(&o.Set, "set", "s", nil, "setting name=value of every node; may be repeated")
	cmd.AddCommand(newInitAdd(e, &dir, &o.CAKey), newInitRenew(e, &dir, &o.CAKey), newInitRestart(e, &dir),
		newInitRotate(e, &dir, &o.CAKey))
	return cmd
}

func placementFlags(flags *pflag.FlagSet, p *provision.Placement) {
	flags.StringSliceVar(&p.Hosts, "nodes", nil, "comma-separated HOST or HOST:PORT of each new node")
	flags.StringSliceVar(&p.Racks, "racks", nil, "rack or availability zone of each node, in the order of --nodes")
	flags.StringSliceVar(&p.PublicNames, "public-names", nil,
		"HOST or HOST:PORT at which clients in another network reach each node, in the order of --nodes")
}

func newInitAdd(e *command.Env, dir, caKey *string) *cobra.Command {
	var p provision.Placement
	cmd := &cobra.Command{
		Use:   "add",
		Short: "Write the settings and keys of further nodes",
		Long: `Write a directory for each new node, with the settings of the cluster's first node, and print the
next steps. The new nodes are brokers without a vote, and the running nodes need no change.

A single node must grow by at least two. The cluster then gets three voters, so the first node's
settings change too.`,
		Example: "  stele init add --nodes node4 --dir production\n  stele init add --nodes 10.0.1.6,10.0.2.6 --racks a,b",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			result, err := provision.Add(*dir, p, *caKey, time.Now())
			return showProvisioned(e, result, err, initReport.added)
		},
	}
	placementFlags(cmd.Flags(), &p)
	return cmd
}

func newInitRenew(e *command.Env, dir, caKey *string) *cobra.Command {
	return &cobra.Command{
		Use:   "renew",
		Short: "Renew the nodes' certificates",
		Long: `Write a new certificate for each node, valid for two years, and print the commands that install
them. The keys and the CA stay the same, so no client changes, and no node restarts.`,
		Example: "  stele init renew --dir production\n  stele init renew --dir production --ca-key ca.key",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			result, err := provision.Renew(*dir, *caKey, time.Now())
			return showProvisioned(e, result, err, initReport.renewed)
		},
	}
}

// showProvisioned reports the outcome of an operation of package provision.
func showProvisioned(e *command.Env, result provision.Result, err error, report func(initReport)) error {
	if _, isUsage := errors.AsType[provision.OptionError](err); isUsage {
		return command.AsUsage(err)
	}
	if err != nil {
		return err
	}
	if e.Output == "json" {
		return e.JSON(result)
	}
	report(initReport{e, result})
	for _, warning := range result.Warnings {
		fmt.Fprintln(e.Err, "warning:", warning)
	}
	return nil
}

// initReport prints what was written, and the next steps.
type initReport struct {
	e *command.Env
	provision.Result
}

func (r initReport) created() {
	r.e.PrintLine("Wrote a cluster of %s to %s, with TLS, passwords, ACLs and synced writes.",
		humanize.Plural(len(r.Nodes), "node"), r.Dir)
	r.e.PrintLine("The directory has the cluster's keys: keep it secret, and keep a copy away from the nodes.")
	r.startSteps()
	if r.Primary != nil {
		r.standbySteps()
	} else {
		r.step("Describe your topics and applications in "+provision.ClusterFile+", and create them:",
			r.asAdmin("stele apply "+r.path(provision.ClusterFile)))
	}
	r.e.PrintLine("")
	r.e.PrintLine("The console is at %s. Log in as %s, with the password in %s.", r.Nodes[0].ConsoleURL(),
		provision.AdminUser, r.path(provision.AdminPasswordFile))
	if !r.Expires.IsZero() {
		r.e.PrintLine("The certificates expire on %s; `stele init renew` renews them.", r.Expires.Format(time.DateOnly))
	}
}

// standbySteps prints the steps after which a running standby can take over.
func (r initReport) standbySteps() {
	if applicationsNeedSharedName := len(r.Primary.Nodes) > 0; applicationsNeedSharedName {
		r.sharedNameSteps()
	}
	r.step("Let the standby copy the primary's topics, users and applications. The link is called east, as in the guides:",
		r.asAdmin("stele mirror create east --standby"))
}

func (r initReport) sharedNameSteps() {
	primary := initReport{r.e, *r.Primary}
	if !primary.runsInPlace() {
		r.step("The primary has new certificates, with the shared name. Install them; that restarts no node:",
			primary.forEachNode(primary.installCommand)...)
	}
	r.step("Point "+r.SharedName+" at the primary's nodes. Then write client files with that name, and hand them out:",
		primary.asAdmin("stele apply "+primary.path(provision.ClusterFile)))
}

func (r initReport) added() {
	r.e.PrintLine("Wrote %s to %s.", humanize.Plural(len(r.Nodes), "new node"), r.Dir)
	r.startSteps()
	var ids []string
	for _, n := range r.Nodes {
		ids = append(ids, strconv.Itoa(n.ID))
	}
	r.step("Wait until the cluster has grown, and has moved its replicas:",
		r.asAdmin("stele broker add "+strings.Join(ids, " ")), r.asAdmin("stele balancer status --wait 12h"))
	if r.GrownFrom == nil {
		return
	}
	if !r.runsInPlace() {
		r.step("Install the first node's new list of voters. It needs no restart:", r.installCommand(*r.GrownFrom))
	}
	r.step("Your topics still have one replica. Give them three:",
		r.asAdmin("stele config set --all-brokers default.replication.factor=3"),
		r.asAdmin("stele partition reassign plan --replication-factor 3 --throttle 100MB --save grow.json"),
		r.asAdmin("stele partition reassign execute grow.json"),
		r.asAdmin("stele balancer adopt --all"),
		r.asAdmin("stele config set --all-brokers min.insync.replicas=2"))
	r.step("Clients know only the first node. Write their files again and hand them out, and replace your profile if you have one:",
		r.asAdmin("stele apply "+r.path(provision.ClusterFile)))
}

func (r initReport) renewed() {
	r.e.PrintLine("Wrote %s to %s, valid until %s.", humanize.Plural(len(r.Nodes), "new certificate"), r.Dir,
		r.Expires.Format(time.DateOnly))
	if r.runsInPlace() {
		r.e.PrintLine("A node that runs from this directory reloads its certificate now. For any other, "+
			"copy its %s again.", provision.KeyStoreFile)
		return
	}
	r.step("The nodes use their old certificates until you install the new ones. That restarts no node:",
		r.forEachNode(r.installCommand)...)
}

// startSteps prints the steps after which the nodes run.
func (r initReport) startSteps() {
	if r.Expires.IsZero() {
		r.step("Have your CA sign each request with the names in it. Append the certificate to the node.pem beside the request:",
			r.forEachNode(func(n provision.Node) string { return r.path(n.Dir(), provision.RequestFile) })...)
	}
	if r.Nodes[0].HasPublicName() {
		r.step("Let each public address lead to its node:", r.forEachNode(func(n provision.Node) string {
			return fmt.Sprintf("%s to port %d of %s", n.Public, n.PublicPort(), n.Address.Host)
		})...)
	}
	if r.runsInPlace() {
		r.step("Start each node, in a terminal of its own:", r.forEachNode(func(n provision.Node) string {
			return "stele serve --config " + r.path(n.Dir(), provision.SettingsFile)
		})...)
		return
	}
	r.step("Install Stele's package on each machine. Then copy and start each node, over ssh:",
		r.forEachNode(r.installCommand)...)
}

// runsInPlace reports whether the nodes are on this machine or share a machine. The package has one service per machine.
func (r initReport) runsInPlace() bool {
	hosts := r.forEachNode(func(n provision.Node) string { return n.Address.Host })
	slices.Sort(hosts)
	return r.Nodes[0].Address.IsLoopback() || len(slices.Compact(hosts)) < len(r.Nodes)
}

func (r initReport) step(instruction string, lines ...string) {
	r.e.PrintLine("")
	r.e.PrintLine("%s", instruction)
	for _, line := range lines {
		r.e.PrintLine("  %s", line)
	}
}

func (r initReport) forEachNode(describe func(provision.Node) string) (lines []string) {
	for _, n := range r.Nodes {
		lines = append(lines, describe(n))
	}
	return lines
}

func (r initReport) installCommand(n provision.Node) string {
	return r.path(n.Dir(), provision.InstallFile) + " " + n.Address.Host
}

func (r initReport) asAdmin(command string) string {
	return command + " --command-config " + r.path(provision.AdminFile)
}

// path returns a file of the cluster directory as a word for a shell.
func (r initReport) path(names ...string) string {
	return humanize.ShellQuote(filepath.Join(r.Dir, filepath.Join(names...)))
}
