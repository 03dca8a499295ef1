package serve

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	mirrorcmd "github.com/stelelog/stele/internal/cli/mirror"
	"github.com/stelelog/stele/internal/cli/provision"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// rotateCommand is the state of stele init rotate.
type rotateCommand struct {
	restartCommand
	newCA, useNewCA, byHand bool
	caCertificate           string
	confirm                 command.Confirmation

	cmd      *cobra.Command
	rotation *provision.Rotation
	report   initReport
}

func newInitRotate(e *command.Env, dir, caKey *string) *cobra.Command {
	c := &rotateCommand{restartCommand: restartCommand{Env: e}}
	c.confirm = command.Confirmation{Question: "Replace these secrets?", Needed: func() bool { return !c.newCA }}
	c.cmd = &cobra.Command{
		Use:   "rotate",
		Short: "Replace the nodes' keys and the administrator's password, while applications run",
		Long: `Replace the nodes' keys, the CA that signs their logins, and the password of admin. Every node is
restarted three times, as by stele init restart. Afterwards, no copy of the directory controls the
cluster. The command stops at the first problem; run it again to continue.

The CA that clients trust takes two commands. --new-ca adds a second CA to the directory. Once every
client trusts both, --use-new-ca replaces the old CA together with the other secrets.

Nodes from release 0.1.0 log in to each other with a password. The command moves them to certificates;
open port 9095 between the nodes first. They cannot go back to that release afterwards.

stele user rotate replaces the passwords of applications and people.`,
		Example: `  stele init rotate --dir production
  stele init rotate --dir production --new-ca
  stele init rotate --dir production --use-new-ca`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			c.dir = *dir
			err := c.run(*caKey)
			if _, isUsage := errors.AsType[provision.OptionError](err); isUsage {
				return command.AsUsage(err)
			}
			return err
		},
	}
	c.addFlags(c.cmd)
	flags := c.cmd.Flags()
	flags.BoolVar(&c.newCA, "new-ca", false, "only add a second CA for the clients to the directory; nothing is restarted")
	flags.StringVar(&c.caCertificate, "ca-cert", "", "with --new-ca, PEM file with your own CA instead of a generated one")
	flags.BoolVar(&c.useNewCA, "use-new-ca", false, "also replace the clients' CA with that of --new-ca")
	flags.BoolVar(&c.byHand, "by-hand", false, "use no ssh: write the files of one step, for you to install and restart the nodes")
	return e.Destructive(c.cmd, &c.confirm)
}

func (c *rotateCommand) run(caKey string) (err error) {
	c.report = initReport{c.Env, provision.Result{Dir: c.dir}}
	if c.newCA && c.useNewCA {
		return command.Usagef("run --new-ca first, and --use-new-ca once every client has the new CA")
	}
	if c.newCA {
		return c.prepareCA()
	}
	if c.caCertificate != "" {
		return command.Usagef("--ca-cert needs --new-ca")
	}
	// After a preview, the key in a pipe could not be read again.
	if c.rotation == nil {
		c.rotation, err = provision.OpenRotation(c.dir, caKey, c.useNewCA, time.Now())
		if err != nil {
			return err
		}
	}
	c.report.Nodes = c.rotation.Nodes()
	c.byHand = c.byHand || c.report.runsInPlace()
	switch {
	case c.confirm.Previewing:
		return c.preview()
	case len(c.report.Nodes) == 1 && !c.byHand && !c.maintenance.Force:
		return command.Usagef("applications wait while the only node restarts, three times; pass --force to accept that")
	case c.byHand:
		return c.rotateByHand()
	}
	return c.rotateOverSSH()
}

func (c *rotateCommand) prepareCA() error {
	if c.confirm.Previewing {
		return c.ShowPreview("add a second CA to " + c.dir)
	}
	isNew, err := provision.PrepareCA(c.dir, c.caCertificate, time.Now())
	if err != nil {
		return err
	}
	if c.Output == "json" {
		return c.Done("changed", filepath.Join(c.dir, provision.CAFile))
	}
	if isNew {
		c.PrintLine("Added a new CA to %s. The nodes still use the old one.", c.report.path(provision.CAFile))
	} else {
		c.PrintLine("Kept the new CA of an earlier run. If a copy of the directory has leaked since then, delete next-ca.pem and " +
			"next-ca.key there, and run this again.")
	}
	c.report.step("Write the client files again, hand them out, and restart the applications:",
		c.applyCommand())
	c.report.step("Once every client trusts both CAs, replace the old one:", "stele init rotate --use-new-ca --dir "+c.report.path())
	return nil
}

func (c *rotateCommand) applyCommand() string {
	owner := c.report
	site, _ := provision.ReadSite(c.dir) // the rotation has reported any error
	if _, err := os.Stat(filepath.Join(c.dir, provision.ClusterFile)); err != nil && site.Other != "" {
		owner.Dir = site.Other // a pair has one file
	}
	return owner.asAdmin("stele apply " + owner.path(provision.ClusterFile))
}

func (c *rotateCommand) preview() error {
	r := c.rotation
	changes := []string{"replace the nodes' keys, the CA of their logins, and the password of " + provision.AdminUser}
	if r.Step != provision.NotStarted {
		changes[0] = fmt.Sprintf("continue to %s, from step %d of 3", changes[0], r.Step)
	}
	if r.FromPassword {
		changes = append(changes, fmt.Sprintf("let the nodes log in to each other by certificate, for which port %d must be open "+
			"between them; release 0.1.0 cannot run with these settings", r.Nodes()[0].BrokersAddress().Port))
	}
	if r.ReplacesCA {
		changes = append(changes, "replace the CA, which locks out every client that trusts only the old CA")
	}
	return c.ShowPreview(append(changes, "need three restarts of "+humanize.Plural(len(r.Nodes()), "node")+", one node at a time")...)
}

// asAdministrator runs work with a new client. Once the directory has the new password, no other login is sure to work to the end.
func (c *rotateCommand) asAdministrator(work func(context.Context, *kgo.Client) error) error {
	if c.rotation.Step != provision.NotStarted {
		c.CommandConfig, c.Profile, c.Settings = "", "", nil
	}
	return c.withCluster(c.cmd, c.rotation.ClusterID(), work)
}

// start gives the administrator the new password beside the old one, and writes the first step.
func (c *rotateCommand) start(ctx context.Context, client *kgo.Client) error {
	loads, err := brokers.Loads(ctx, client)
	if err != nil {
		return err
	}
	brokers.AddReleases(ctx, client, loads)
	for _, b := range loads {
		id := b.Broker.Broker
		if !slices.ContainsFunc(c.rotation.Nodes(), func(n provision.Node) bool { return n.ID == int(id) }) {
			return fmt.Errorf("%s has no directory for broker %d, which the new keys would lock out; nothing was changed", c.dir, id)
		}
		if b.Release == "" || b.Release == brokers.FirstRelease {
			return fmt.Errorf("broker %d is down, or runs release 0.1.0; nothing was changed: start it, upgrade it with "+
				"`stele init restart --package`, or remove it with `stele broker remove`", id)
		}
	}
	if c.rotation.ReplacesCA {
		// The other site's link must trust the new CA before the first node uses it.
		if _, err := c.renewLinks(ctx); err != nil {
			return fmt.Errorf("%w; the rotation has not started; if the other site is gone, empty other.site in %s", err,
				filepath.Join(c.dir, provision.SiteFile))
		}
	}
	// The password is saved first, so that an interruption cannot lose it.
	if err := c.rotation.Save(); err != nil {
		return err
	}
	if err := access.StartRotation(ctx, client, provision.AdminUser, c.rotation.AdminPassword); err != nil {
		return err
	}
	return c.rotation.WriteNextStep(time.Now())
}

// renewLinks gives the link with which the other site reads this cluster a new password, and the CAs of this directory.
// hasLinks reports whether there is such a link.
func (c *rotateCommand) renewLinks(ctx context.Context) (hasLinks bool, err error) {
	other := c.rotation.OtherSite()
	if other == "" {
		return false, nil
	}
	hasLinks, err = mirrorcmd.RenewLinks(ctx, c.Env, filepath.Join(other, provision.AdminFile), filepath.Join(c.dir, provision.AdminFile),
		c.rotation.ClusterID())
	if err != nil {
		return hasLinks, fmt.Errorf("cannot renew the link of the other site: %w", err)
	}
	return hasLinks, nil
}

// replaceLinkPassword revokes the password of a standby's link, which whoever had the old keys could have set.
func (c *rotateCommand) replaceLinkPassword(ctx context.Context, client *kgo.Client) error {
	credentials, err := access.Credentials(ctx, client, kafka.LinkUser)
	if err != nil || len(credentials) == 0 {
		return err
	}
	// Neither failure may prevent the revocation. Without logins, only the advice for a third cluster is missing. The logins must be
	// listed first, because the revocation ends them; a hung broker therefore delays the revocation by one request timeout.
	logins, _ := mirror.LinkLogins(ctx, client)
	site, _ := provision.ReadSite(c.dir)
	third := slices.IndexFunc(logins, func(login mirror.LinkLogin) bool { return !site.Includes(login.ClusterID) })
	// The other site may be down, or have no link. The old password must end in either case.
	if err := access.ReplaceLeakedPassword(ctx, client, kafka.LinkUser, rand.Text()); err != nil {
		return err
	}
	hasLinks, err := c.renewLinks(ctx)
	// The password then belongs to a link in a cluster that this directory does not know, and which has no new password yet.
	if err == nil && !hasLinks {
		err = fmt.Errorf("the password of %s was replaced", kafka.LinkUser)
	}
	if err != nil {
		c.Incomplete(fmt.Errorf("%w; if another cluster has stopped copying from this cluster, run there: "+
			"stele mirror update NAME --source-command-config %s", err, c.report.path(provision.AdminFile)))
		return nil
	}
	// The other site has the new password now, so the third cluster cannot get it.
	if third >= 0 {
		c.Incomplete(fmt.Errorf("the password of %s was replaced, so the link at %s has stopped copying; if that link is yours, give it a "+
			"user of its own with `stele mirror update NAME --source-config FILE`", kafka.LinkUser, logins[third].Host))
	}
	return nil
}

func (c *rotateCommand) rotateOverSSH() error {
	r := c.rotation
	if r.Step == provision.NotStarted {
		if err := c.asAdministrator(c.start); err != nil {
			return err
		}
	}
	for {
		if err := c.asAdministrator(c.installStep); err != nil {
			return err
		}
		if r.Step == provision.DistrustOldKeys {
			return c.asAdministrator(c.finish)
		}
		if err := r.WriteNextStep(time.Now()); err != nil {
			return err
		}
	}
}

// installStep restarts each node with the files of the current step. The restart shows that the files work, and it ends the
// connections that were opened with older keys.
func (c *rotateCommand) installStep(ctx context.Context, client *kgo.Client) error {
	r := c.rotation
	c.PrintProgress(fmt.Sprintf("step %d of 3: the nodes %s", r.Step, r.Step.String()))
	c.newFiles = fmt.Sprintf("step %d towards the CA %.8x", r.Step, sha256.Sum256([]byte(r.LoginCA)))
	progress, err := c.loadProgress()
	if err != nil {
		return err
	}
	if r.FromPassword && r.Step == provision.UseNewKeys && len(progress.Restarted) == 0 {
		if err := c.checkBrokersPorts(ctx, client); err != nil {
			return err
		}
	}
	if err := c.restartInTurn(ctx, client, r.Nodes(), progress); err != nil {
		return err
	}
	return c.checkStep(ctx, client)
}

// checkStep returns an error unless every broker runs with the files of the current step. The next step would cut off any other.
func (c *rotateCommand) checkStep(ctx context.Context, client *kgo.Client) error {
	r := c.rotation
	statuses, err := admin.RetryQuery(ctx, client, func() (admin.BrokerResponses[extension.NodeStatus], error) {
		statuses, err := admin.CallBrokers(ctx, client, "read the status of", call.NodeStatus, call.None{})
		return statuses, cmp.Or(err, cmp.Or(statuses.Missing...), admin.CheckNoneFenced(ctx, client))
	})
	if err != nil {
		return fmt.Errorf("step %d of 3 needs all nodes: %w", r.Step, err)
	}
	for _, status := range statuses.Values {
		if !r.IsInEffect(status.NodeLogin) {
			return fmt.Errorf("node %d does not run with step %d of 3 yet; give it the files in %s, restart it, and run the same "+
				"command again", status.Node, r.Step, filepath.Join(c.dir, provision.Node{ID: int(status.Node)}.Dir()))
		}
	}
	return nil
}

// checkBrokersPorts finds a firewall that would cut off the first node that replicates over the new port.
func (c *rotateCommand) checkBrokersPorts(ctx context.Context, client *kgo.Client) error {
	loads, err := brokers.Loads(ctx, client)
	if err != nil {
		return err
	}
	serving := slices.DeleteFunc(slices.Clone(c.rotation.Nodes()), func(n provision.Node) bool {
		return !slices.ContainsFunc(loads, func(b *brokers.BrokerLoad) bool { return int(b.Broker.Broker) == n.ID && !b.Fenced })
	})
	for _, from := range serving {
		for _, to := range serving {
			address := to.BrokersAddress()
			connect := fmt.Sprintf("timeout 5 bash -c ': </dev/tcp/%s/%d'", address.Host, address.Port)
			if from != to && c.ssh(ctx, from, "-T", connect).Run() != nil {
				return fmt.Errorf("%s cannot connect to %s; open that port between all nodes, and run the same command again; "+
					"meanwhile the cluster works as before", from.Address.Host, address)
			}
		}
	}
	return nil
}

// rotateByHand checks that the current step is in effect, and writes the next one.
func (c *rotateCommand) rotateByHand() error {
	r := c.rotation
	var err error
	if r.Step == provision.NotStarted {
		err = c.asAdministrator(c.start)
	} else if err = c.asAdministrator(c.checkStep); err == nil {
		if r.Step == provision.DistrustOldKeys {
			return c.asAdministrator(c.finish)
		}
		err = r.WriteNextStep(time.Now())
	}
	if err != nil {
		return err
	}
	return c.ShowLine(map[string]any{"step": r.Step, "finished": false}, "Wrote step %d of 3, in which the nodes %s. Give each node "+
		"the files of its directory in %s, and restart the nodes one at a time. Then run the same command again; the old secrets "+
		"work until it says otherwise.", r.Step,
		r.Step.String(), c.dir)
}

// finish revokes the old passwords. It comes last, because the old keys could have set any password until now.
func (c *rotateCommand) finish(ctx context.Context, client *kgo.Client) error {
	r := c.rotation
	// An intruder may have created a user with the name that the nodes' certificates have, who would be a super user.
	obsolete := []string{provision.LoginUser}
	if r.FromPassword {
		obsolete = append(obsolete, provision.NodeUser)
	}
	for _, user := range obsolete {
		if err := deleteIfExists(ctx, client, user); err != nil {
			return err
		}
	}
	if err := c.reportOverrides(ctx, client); err != nil {
		return err
	}
	if err := access.ReplaceLeakedPassword(ctx, client, provision.AdminUser, r.AdminPassword); err != nil {
		return err
	}
	if err := c.replaceLinkPassword(ctx, client); err != nil {
		return err
	}
	if err := r.Finish(); err != nil {
		return err
	}
	if c.Output == "json" {
		return c.JSON(map[string]any{"step": r.Step, "finished": true})
	}
	c.PrintLine("Replaced the nodes' keys and the password of %s. The old ones no longer work, so replace your copies of %s.",
		provision.AdminUser, c.dir)
	if r.KeepsServerKeys {
		c.PrintLine("The key in each %s is unchanged, because your own CA signs it. Replace it as for a renewal.", provision.KeyStoreFile)
	}
	c.report.step("If you have a profile, it has the old password. Replace it, under its own NAME:",
		"stele profile create NAME --replace --from "+c.report.path(provision.AdminFile))
	if other := r.OtherSite(); other != "" {
		again := "stele init rotate --dir " + humanize.ShellQuote(other)
		if r.ReplacesCA {
			again += " --use-new-ca"
		}
		age := "from an unknown time"
		if written, err := os.Stat(filepath.Join(other, provision.AdminPasswordFile)); err == nil {
			age = "written " + humanize.Duration(time.Since(written.ModTime())) + " ago"
		}
		c.report.step("The other site has secrets of its own, "+age+". If they may have leaked since then, run:", again)
	}
	if r.ReplacesCA {
		c.report.step("The clients still trust the old CA too. Write their files again, and hand them out:", c.applyCommand())
	}
	return nil
}

func deleteIfExists(ctx context.Context, client *kgo.Client, user string) error {
	credentials, err := access.Credentials(ctx, client, user)
	if err != nil || len(credentials) == 0 {
		return err
	}
	return access.DeleteCredentials(ctx, client, user, credentials)
}

// reportOverrides names the TLS and SASL settings that were changed in the running cluster. They outrank the directory's files, so
// they can keep an old CA trusted, or define users of their own.
func (c *rotateCommand) reportOverrides(ctx context.Context, client *kgo.Client) error {
	settings, err := admin.AskBrokers(ctx, client, "read the settings of", func(ctx context.Context, b *kgo.Broker) ([]brokers.Setting, error) {
		status, err := call.NodeStatus.Send(ctx, b, call.None{})
		if err != nil {
			return nil, err
		}
		return brokers.RequestSettings(ctx, b, status.Node)
	})
	c.Incomplete(settings.Missing...)
	for i, ofBroker := range settings.Values {
		for _, s := range ofBroker {
			if definition, isKnown := config.LookupBroker(s.Name); s.Dynamic && isKnown && definition.IsListenerSecurity() {
				c.Incomplete(fmt.Errorf("broker %d has the setting %s from `stele config set`, which may still let somebody in; "+
					"remove it unless you have set it", settings.Brokers[i], s.Name))
			}
		}
	}
	return err
}
