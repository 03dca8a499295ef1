package serve

import (
	"context"
	"crypto/sha256"
	_ "embed" // for the script that runs on each machine
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/cli/provision"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

//go:embed restart_node.sh
var restartScript string

// progressFile is in the cluster directory while a rolling restart is unfinished. It holds a restartProgress as JSON.
const progressFile = "restart-progress.json"

// progressLifetime is for how long a later run skips a node that was restarted.
const progressLifetime = 24 * time.Hour

// restartProgress lets a rolling restart continue after an interruption.
type restartProgress struct {
	// Package identifies what is being installed: the SHA-256 hash of a package, a step of a rotation, or nothing. Anything else
	// needs all nodes again.
	Package   string            `json:"package,omitempty"`
	Restarted map[int]time.Time `json:"restarted"` // by node ID
}

// restartCommand is the state of stele init restart.
type restartCommand struct {
	*command.Env
	dir, packagePath, sshUser string
	maintenance               brokers.MaintenanceOptions
	// newFiles, unless it is empty, names the state of the nodes' directories, which are then installed before each restart.
	newFiles string
}

func newInitRestart(e *command.Env, dir *string) *cobra.Command {
	c := &restartCommand{Env: e}
	cmd := &cobra.Command{
		Use:   "restart",
		Short: "Restart or upgrade all nodes in turn, over ssh",
		Long: `Restart the nodes one at a time, while applications keep running. With --package, install that
release on each machine first. Each node is put into maintenance, restarted over the same ssh as
install.sh, and returned to service when its replicas have caught up.

The command stops at the first problem. Run it again to continue with the node that has failed.
It raises no feature level, so you can still go back by passing the previous package.

Without --command-config or --profile, it logs in with the directory's admin.properties.`,
		Example: "  stele init restart --dir production\n  stele init restart --dir production --package stele_0.2.0_amd64.deb",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.dir = *dir
			return c.run(cmd)
		},
	}
	cmd.Flags().StringVar(&c.packagePath, "package", "", "deb or rpm `file` to install on each machine")
	cmd.Flags().Bool("yes", false, "has no effect; stele init rotate needs the flag in a script, and this command asks no question")
	c.addFlags(cmd)
	return cmd
}

func (c *restartCommand) addFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&c.sshUser, "ssh-user", "", "user for ssh, who is root or may use sudo (default: as ssh decides)")
	flags.DurationVar(&c.maintenance.Wait, "wait", 30*time.Minute, "how long each node may take to be safe to stop, and to catch up")
	flags.BoolVar(&c.maintenance.Force, "force", false, "restart a node even if that causes an outage, as for a single node")
}

func (c *restartCommand) run(cmd *cobra.Command) error {
	clusterID, nodes, err := provision.Describe(c.dir)
	if err != nil {
		return err
	}
	if (initReport{Result: provision.Result{Nodes: nodes}}).runsInPlace() {
		return fmt.Errorf("the nodes of %s share a machine, so they have no service of their own; follow "+
			"%show-to/rolling-restart/ to restart them by hand", c.dir, rules.DocsURL)
	}
	progress, err := c.loadProgress()
	if err != nil {
		return err
	}
	return c.withCluster(cmd, clusterID, func(ctx context.Context, client *kgo.Client) error {
		if err := c.restartInTurn(ctx, client, nodes, progress); err != nil {
			return err
		}
		return c.showRestarted(ctx, client, nodes)
	})
}

// withCluster runs work with a client of the directory's cluster.
func (c *restartCommand) withCluster(cmd *cobra.Command, clusterID string, work func(context.Context, *kgo.Client) error) error {
	if c.maintenance.Wait <= 0 {
		return command.Usagef("--wait %v: expected a positive duration", c.maintenance.Wait)
	}
	// The current profile may be that of another cluster.
	if c.CommandConfig == "" && c.Profile == "" {
		c.CommandConfig = filepath.Join(c.dir, provision.AdminFile)
	}
	return c.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
		described, err := admin.RequestCluster(ctx, client)
		if err != nil {
			return admin.WrapError("describe the cluster", err)
		}
		if described.ClusterID != clusterID {
			return fmt.Errorf("%s belongs to cluster %s, but the command has connected to cluster %s; no node was restarted",
				c.dir, clusterID, described.ClusterID)
		}
		return work(ctx, client)
	})
}

// loadProgress returns what an earlier run with the same package has finished.
func (c *restartCommand) loadProgress() (restartProgress, error) {
	progress := restartProgress{Package: c.newFiles, Restarted: map[int]time.Time{}}
	if c.packagePath != "" {
		if format := filepath.Ext(c.packagePath); format != ".deb" && format != ".rpm" {
			return progress, command.Usagef("--package %s: expected a file that ends with .deb or .rpm", c.packagePath)
		}
		content, err := os.ReadFile(c.packagePath)
		if err != nil {
			return progress, command.Usagef("--package: %w", err)
		}
		progress.Package = fmt.Sprintf("%x", sha256.Sum256(content))
	}
	path := filepath.Join(c.dir, progressFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return progress, nil
	}
	var earlier restartProgress
	if err == nil {
		err = json.Unmarshal(text, &earlier)
	}
	if err != nil {
		return progress, fmt.Errorf("read %s: %w; delete the file to restart all nodes", path, err)
	}
	for id, at := range earlier.Restarted {
		// A run that was abandoned long ago says nothing about the settings that are to take effect now.
		if earlier.Package == progress.Package && time.Since(at) < progressLifetime {
			progress.Restarted[id] = at
		}
	}
	return progress, nil
}

func (c *restartCommand) restartInTurn(
	ctx context.Context, client *kgo.Client, nodes []provision.Node, progress restartProgress,
) error {
	path := filepath.Join(c.dir, progressFile)
	loads, err := brokers.Loads(ctx, client)
	if err != nil {
		return err
	}
	var unfinished, inService []provision.Node
	for _, n := range nodes {
		i := slices.IndexFunc(loads, func(b *brokers.BrokerLoad) bool { return int(b.Broker.Broker) == n.ID })
		switch {
		case i < 0:
			c.PrintProgress(fmt.Sprintf("node %d is skipped, because it is not in the cluster; if you have removed it, delete %s",
				n.ID, filepath.Join(c.dir, n.Dir())))
		case loads[i].Mode == extension.Maintenance:
			// An earlier run has failed at this node. It comes first, because no other node can be stopped before it is back.
			unfinished = append(unfinished, n)
		default:
			inService = append(inService, n)
		}
	}
	for _, n := range slices.Concat(unfinished, inService) {
		if at, isDone := progress.Restarted[n.ID]; isDone {
			c.PrintProgress(fmt.Sprintf("node %d is skipped, because an earlier run has restarted it %s; delete %s to start over",
				n.ID, command.Age(at.UnixMilli()), path))
			continue
		}
		if err := c.restart(ctx, client, n); err != nil {
			return fmt.Errorf("node %d on %s: %w; no further node was restarted, and the same command continues with this one",
				n.ID, n.Address.Host, err)
		}
		progress.Restarted[n.ID] = time.Now()
		text, _ := json.Marshal(progress) // cannot fail for this type
		if err := properties.WritePrivate(path, string(text)); err != nil {
			return err
		}
	}
	return os.RemoveAll(path) // it is missing if all nodes were skipped
}

// restart takes one node through its maintenance. After a failure the node stays in maintenance, so that the balancer does not
// replace its replicas, and nobody stops a second node.
func (c *restartCommand) restart(ctx context.Context, client *kgo.Client, n provision.Node) error {
	if c.newFiles != "" {
		install := exec.CommandContext(ctx, "sh", filepath.Join(c.dir, n.Dir(), provision.InstallFile), c.sshTarget(n))
		install.Stderr = command.Unescaped(c.Err)
		if command.IsTerminal(c.In) {
			install.Stdin, install.Stdout = c.In, install.Stderr // so that sudo can ask for a password
		}
		if err := install.Run(); err != nil {
			return fmt.Errorf("install the node's files: %w", err)
		}
	}
	// Copying first also shows that ssh works, before the node gives up its partitions.
	remoteDir, err := c.copyFiles(ctx, n)
	if err != nil {
		return fmt.Errorf("copy files over ssh: %w", err)
	}
	ids := []int32{int32(n.ID)}
	c.PrintProgress(fmt.Sprintf("node %d: waiting until it can be stopped", n.ID))
	if _, err := brokers.StartMaintenance(ctx, client, ids, c.maintenance, c.PrintProgress); err != nil {
		return errors.Join(err, c.ssh(ctx, n, "-T", "rm -r "+remoteDir).Run())
	}
	c.PrintProgress(fmt.Sprintf("node %d: restarting, and waiting until it has caught up", n.ID))
	if err := c.runRestartScript(ctx, n, remoteDir); err != nil {
		return fmt.Errorf("the restart has failed (%w), and the node stays in maintenance", err)
	}
	resume := extension.BrokerChange{Action: extension.ResumeService, Brokers: ids}
	_, err = brokers.Change(ctx, client, "end the maintenance", resume)
	return err
}

// remotePackage returns the name of the package in the directory of copyFiles, or "" without a package.
func (c *restartCommand) remotePackage() string {
	if c.packagePath == "" {
		return ""
	}
	return "stele" + filepath.Ext(c.packagePath)
}

// copyFiles creates a temporary directory on a node's machine, copies the package there if there is one, and returns the
// directory as a word for a shell.
func (c *restartCommand) copyFiles(ctx context.Context, n provision.Node) (remoteDir string, err error) {
	script := `copy=$(mktemp -d)`
	var content io.Reader
	if c.packagePath != "" {
		file, err := os.Open(c.packagePath)
		if err != nil {
			return "", err
		}
		defer file.Close()
		script += ` && cat >"$copy/` + c.remotePackage() + `"`
		content = file
	}
	copying := c.ssh(ctx, n, "-T", script+` && echo "$copy"`)
	copying.Stdin = content
	out, err := copying.Output()
	if err != nil {
		return "", err
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n") // a login script may have printed something first
	created := lines[len(lines)-1]
	// The directory is removed later, so a wrong response must not pass for the home directory or the root.
	if !strings.HasPrefix(created, "/") || !strings.Contains(created, "/tmp.") {
		return "", fmt.Errorf("mktemp has printed %q instead of a new directory; check that ssh runs commands there", created)
	}
	return humanize.ShellQuote(created), nil
}

func (c *restartCommand) runRestartScript(ctx context.Context, n provision.Node, remoteDir string) error {
	asRoot := fmt.Sprintf("sh -c %s sh %.0f %s", humanize.ShellQuote(restartScript), c.maintenance.Wait.Seconds(),
		humanize.ShellQuote(c.remotePackage()))
	// A machine on which root logs in may have no sudo.
	script := fmt.Sprintf(`cd %s || exit; trap 'rm -r "$PWD"' EXIT; if [ "$(id -u)" != 0 ]; then sudo=sudo; fi; ${sudo-} %s`,
		remoteDir, asRoot)
	restarting := c.ssh(ctx, n, "-T", script)
	if command.IsTerminal(c.In) {
		restarting = c.ssh(ctx, n, "-qt", script) // so that sudo can ask for a password
		restarting.Stdin = c.In
	}
	restarting.Stdout = restarting.Stderr
	return restarting.Run()
}

func (c *restartCommand) sshTarget(n provision.Node) string {
	if c.sshUser != "" {
		return c.sshUser + "@" + n.Address.Host
	}
	return n.Address.Host
}

// ssh returns the command that runs a script for a POSIX shell on a node's machine. terminal is the option -T or -qt.
func (c *restartCommand) ssh(ctx context.Context, n provision.Node, terminal, script string) *exec.Cmd {
	ssh := exec.CommandContext(ctx, "ssh", terminal, c.sshTarget(n), script)
	ssh.Stderr = command.Unescaped(c.Err)
	return ssh
}

func (c *restartCommand) showRestarted(ctx context.Context, client *kgo.Client, nodes []provision.Node) error {
	loads, err := brokers.Loads(ctx, client)
	if err != nil {
		return fmt.Errorf("all nodes are restarted, but cannot be listed: %w", err)
	}
	brokers.AddReleases(ctx, client, loads)
	c.PrintLine("The rolling restart is complete.")
	table := command.Table{Header: []string{"BROKER", "STATE", "VERSION"}}
	for _, b := range loads {
		table.Add(b.Broker.Broker, b.State(), humanize.Text(b.Release))
		if !slices.ContainsFunc(nodes, func(n provision.Node) bool { return n.ID == int(b.Broker.Broker) }) {
			c.Incomplete(fmt.Errorf("broker %d was not restarted, because %s has no directory for it", b.Broker.Broker, c.dir))
		}
	}
	if err := c.Show(loads, table); err != nil {
		return err
	}
	if c.packagePath != "" {
		c.PrintLine("No feature level was raised. `stele cluster features describe` shows what this release supports.")
	}
	return nil
}
