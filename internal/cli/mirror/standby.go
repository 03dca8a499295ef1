package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/cli/provision"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// otherSitesAdmin returns the administrator's file of the other site, if --command-config is in a directory of a pair from
// `stele init`. Otherwise it returns "".
func otherSitesAdmin(e *command.Env) string {
	site, _ := provision.ReadSite(filepath.Dir(e.CommandConfig)) // the command then asks for --source-command-config
	if e.CommandConfig == "" || site.Other == "" {
		return ""
	}
	return filepath.Join(site.Other, provision.AdminFile)
}

// asAdministrator runs work with a client that has the properties in a file.
func asAdministrator(
	ctx context.Context, e *command.Env, file string, work func(context.Context, *command.Env, *kgo.Client) error,
) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	other := &command.Env{Out: io.Discard, Err: e.Err, CommandConfig: file, Abort: abort}
	err := other.WithClient(command.Invocation(ctx, nil), command.Unlimited,
		func(ctx context.Context, client *kgo.Client) error { return work(ctx, other, client) })
	if err != nil {
		// Only the text, because advice that follows from the type would name the flags for this cluster.
		return fmt.Errorf("with %s: %s", file, cmp.Or(context.Cause(ctx), err).Error())
	}
	return nil
}

// newLinkLogin gives kafka.LinkUser a new password in the cluster of an administrator's client, and returns the properties with which
// a link reads that cluster. The link gets nothing of the administrator's own login.
func newLinkLogin(ctx context.Context, e *command.Env, client *kgo.Client) (map[string]string, error) {
	listener, err := e.OwnListener()
	if err != nil {
		return nil, err
	}
	login := map[string]string{"security.protocol": listener.Protocol}
	if listener.Authorities != "" {
		login["ssl.truststore.type"], login["ssl.truststore.certificates"] = "PEM", listener.Authorities
	}
	if len(e.Settings.SASL) == 0 {
		return login, nil
	}
	if listener.Mechanism == "" {
		return nil, errors.New("the administrator does not log in with SCRAM, so the link cannot get a password; give the link a user " +
			"of its own with --source-config or --reverse-source-config")
	}
	password, err := access.NewLinkPassword(ctx, client, e.ScramMechanisms()[0])
	if password == "" {
		return login, err // the failure came before the password was sent
	}
	login["sasl.mechanism"] = listener.Mechanism
	login["sasl.jaas.config"] = properties.JAASConfig(listener.Mechanism, kafka.LinkUser, password)
	return login, err
}

// withLogin runs store, which creates or updates the link of spec. If adminFile names the administrator of the link's source, spec
// first gets a new login there. The earlier password stops working, so a preview must not call withLogin.
//
// The login has to exist before the brokers can try it. So if store fails, withLogin repairs what the new login has changed.
func withLogin(ctx context.Context, e *command.Env, client *kgo.Client, adminFile string, spec *mirror.MirrorSpec, store func() error) error {
	if adminFile == "" {
		return store()
	}
	own, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return admin.WrapError("describe the cluster", err)
	}
	var change *loginChange
	failure := asAdministrator(ctx, e, adminFile, func(ctx context.Context, sourceEnv *command.Env, source *kgo.Client) (err error) {
		if err := mirror.CheckNoOtherClusterLogsIn(ctx, source, own.ClusterID); err != nil {
			return err
		}
		spec.Properties, change, err = changeLogin(ctx, sourceEnv, source)
		return err
	})
	if failure == nil {
		failure = store()
	}
	if failure == nil || change == nil {
		return failure
	}
	_, change.mayBeStored = errors.AsType[mirror.UnconfirmedError](failure)
	// The failure may be a timeout or Ctrl-C, after which ctx would allow no further request.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), loginRepairTimeout)
	defer cancel()
	if err := change.repair(ctx, e, client, adminFile, *spec); err != nil {
		return fmt.Errorf("%w; %s", failure, err.Error())
	}
	return failure
}

// loginRepairTimeout leaves time for the seven seconds that the deletion of a user takes while a broker is down.
const loginRepairTimeout = 20 * time.Second

// loginChange is a new password of kafka.LinkUser that a cluster has stored, or may have stored.
type loginChange struct {
	clusterID   string
	addsUser    bool // otherwise the password has replaced an earlier password
	mayBeStored bool // the link's controller may still commit a link with this password
}

// changeLogin is newLinkLogin, and also describes its change. The change is nil if the cluster is certainly as before. It can be
// set together with an error, because a request can take effect although its response is lost.
func changeLogin(ctx context.Context, e *command.Env, client *kgo.Client) (map[string]string, *loginChange, error) {
	if hasLogins := len(e.Settings.SASL) > 0; !hasLogins {
		login, err := newLinkLogin(ctx, e, client)
		return login, nil, err
	}
	cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return nil, nil, err
	}
	credentials, err := access.Credentials(ctx, client, kafka.LinkUser)
	if err != nil {
		return nil, nil, err
	}
	login, err := newLinkLogin(ctx, e, client)
	if wasRejected := login == nil || errors.Is(err, kerr.ClusterAuthorizationFailed); wasRejected {
		return nil, nil, err
	}
	userExists := len(credentials) > 0
	if keepsPassword := userExists && login["sasl.jaas.config"] == ""; keepsPassword {
		return nil, nil, err
	}
	return login, &loginChange{clusterID: cluster.ClusterID, addsUser: !userExists}, err
}

// repair runs when spec, which has the new login, could not be stored. If a link of that name reads the changed cluster, the link gets
// the new login and keeps its settings. Otherwise a user that was added is removed. The error says what is left to do.
func (c *loginChange) repair(ctx context.Context, e *command.Env, client *kgo.Client, adminFile string, spec mirror.MirrorSpec) error {
	lockedOut := fmt.Errorf("the password of %s in the other cluster may have been replaced, so a link that reads that cluster copies "+
		"nothing until you run, at the link's own cluster, `stele mirror update NAME --source-command-config %s`",
		kafka.LinkUser, humanize.ShellQuote(adminFile))
	mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{Link: spec.Name})
	if err != nil && c.addsUser {
		// No link could log in before, so no link is locked out.
		return fmt.Errorf("the other cluster may keep the user %s, which the next attempt will use", kafka.LinkUser)
	}
	if err != nil {
		return lockedOut
	}
	link, missing := mirrors.Link(spec.Name)
	if readsChangedCluster := missing == nil && link.SourceClusterID == c.clusterID; readsChangedCluster {
		onlyLogin := mirror.MirrorSpec{Name: link.Name, MirrorSettings: link.MirrorSettings, Properties: spec.Properties}
		if err := mirror.Update(ctx, client, onlyLogin); err != nil {
			return lockedOut
		}
		return nil
	}
	// The user belongs to a link in a third cluster, or to a link that is gone. Only that link had the earlier password.
	if !c.addsUser {
		return lockedOut
	}
	// A slow controller can create the link after this command has ended. Without the user, that link could never log in.
	if c.mayBeStored {
		return fmt.Errorf("the link may still be created, so the other cluster keeps the user %s; run the command again", kafka.LinkUser)
	}
	err = asAdministrator(ctx, e, adminFile, func(ctx context.Context, _ *command.Env, source *kgo.Client) error {
		return access.DeleteLinkUser(ctx, source)
	})
	if err != nil {
		return fmt.Errorf("the other cluster may keep the user %s, which the next attempt will use (%w)", kafka.LinkUser, err)
	}
	return nil
}

// checkLoginIsFree fails if a link is logged in at the cluster of adminFile. All links share one user, so the password of a new link
// would lock that link out. If only the user exists, its link may be down or gone for good, so checkLoginIsFree warns.
func checkLoginIsFree(ctx context.Context, e *command.Env, adminFile string) error {
	return asAdministrator(ctx, e, adminFile, func(ctx context.Context, _ *command.Env, client *kgo.Client) error {
		logins, err := mirror.LinkLogins(ctx, client)
		if err != nil {
			return err
		}
		if len(logins) > 0 {
			return fmt.Errorf("a link at %s reads that cluster already, and a new login would lock it out; check the link's name with "+
				"`stele mirror status`, or give the new link a user of its own with --source-config; if that other link is gone, run "+
				"`stele user delete %s` at the source", logins[0].Host, kafka.LinkUser)
		}
		return warnOfDisconnectedLink(ctx, e, client, "the other cluster")
	})
}

// warnOfDisconnectedLink precedes a new password at source. It warns if kafka.LinkUser exists there and no link is logged in, because
// the link that has the password may be down. sourceName is what the warning calls the source.
func warnOfDisconnectedLink(ctx context.Context, e *command.Env, source *kgo.Client, sourceName string) error {
	logins, err := mirror.LinkLogins(ctx, source)
	if err != nil || len(logins) > 0 {
		return err
	}
	credentials, err := access.Credentials(ctx, source, kafka.LinkUser)
	if len(credentials) > 0 {
		e.PrintProgress(fmt.Sprintf("%s has the user %s already, and this command replaces its password; if a link in a third cluster "+
			"uses that password, that link stops copying until you give it a user of its own with `stele mirror update NAME "+
			"--source-config FILE`", sourceName, kafka.LinkUser))
	}
	return err
}

// RenewLinks gives the standby links of one cluster a new password and the current CAs of their source. Both clusters are given by
// the files of their administrators. hasLinks reports whether the first cluster has such a link.
func RenewLinks(ctx context.Context, e *command.Env, adminFile, sourceAdminFile, sourceClusterID string) (hasLinks bool, _ error) {
	// After Ctrl-C, asAdministrator would report only the interruption, without the advice on a link that is locked out.
	var renewalErr error
	err := asAdministrator(ctx, e, adminFile, func(ctx context.Context, _ *command.Env, client *kgo.Client) error {
		mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{})
		if err != nil {
			return err
		}
		links := slices.DeleteFunc(mirrors.Links, func(link extension.MirrorLinkStatus) bool {
			return !link.Standby || link.SourceClusterID != sourceClusterID
		})
		hasLinks = len(links) > 0
		if !hasLinks {
			return nil
		}
		// After a failure, the link to repair is the one that copies. The others have been promoted.
		copying := max(slices.IndexFunc(links, func(link extension.MirrorLinkStatus) bool {
			return link.State != extension.MirrorPromoted
		}), 0)
		login := mirror.MirrorSpec{Name: links[copying].Name}
		renewalErr = withLogin(ctx, e, client, sourceAdminFile, &login, func() error {
			for _, link := range links {
				spec := mirror.MirrorSpec{Name: link.Name, MirrorSettings: link.MirrorSettings, Properties: login.Properties}
				if err := mirror.Update(ctx, client, spec); err != nil {
					return fmt.Errorf("with %s: %s", adminFile, err.Error())
				}
			}
			return nil
		})
		return nil
	})
	return hasLinks, cmp.Or(renewalErr, err)
}

// readmitLinksOfSource gives the source's links to this cluster a new login, if this cluster was rebuilt and so has lost their user.
// They would otherwise fail to log in for ever, which doctor reports like an attack.
func readmitLinksOfSource(ctx context.Context, e *command.Env, client *kgo.Client, sourceAdminFile string) error {
	credentials, err := access.Credentials(ctx, client, kafka.LinkUser)
	if err != nil || len(credentials) > 0 || e.CommandConfig == "" {
		return err
	}
	cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client))
	if err == nil {
		_, err = RenewLinks(ctx, e, sourceAdminFile, e.CommandConfig, cluster.ClusterID)
	}
	if err != nil {
		return fmt.Errorf("the other cluster's old link cannot log in here until the next switchover: %w", err)
	}
	return nil
}

// deleteUnusedNamesakes deletes the empty topics that would keep a new link from mirroring the source's topics.
func deleteUnusedNamesakes(ctx context.Context, e *command.Env, client *kgo.Client, spec mirror.MirrorSpec) error {
	unused, err := mirror.UnusedNamesakes(ctx, client, spec)
	if err != nil || len(unused) == 0 {
		return err
	}
	e.PrintProgress("these topics have never had a record here, so mirrors replace them: " + humanize.FirstNames(unused, ", ", 10))
	unprotect := []kadm.AlterConfig{{Op: kadm.SetConfig, Name: config.TopicDeletionProtectionEnable.Name(), Value: new("false")}}
	for _, name := range unused {
		if err := topics.AlterConfigs(ctx, client, topics.ConfigTarget{Topic: name}, unprotect, false); err != nil {
			return err
		}
	}
	deletions, err := topics.Delete(ctx, client, unused...)
	for _, deletion := range deletions {
		err = cmp.Or(err, deletion.Err)
	}
	return err
}

// findClientsDir returns the directory of client files that is beside one of some administrators' files, or "".
func findClientsDir(adminFiles ...string) string {
	for _, file := range adminFiles {
		dir := filepath.Join(filepath.Dir(file), "clients")
		if _, err := os.Stat(dir); file != "" && err == nil {
			return dir
		}
	}
	return ""
}

// tryClientFiles logs in to this cluster with the file of each application in dir, as if the file's address led here. It returns a
// difference for each application that is rejected, or that rejects the cluster's certificate.
func tryClientFiles(
	ctx context.Context, e *command.Env, client *kgo.Client, dir string,
) (differences []extension.MirrorDifference, _ error) {
	if dir == "" {
		return nil, nil
	}
	declared, err := admin.RetryQuery(ctx, client, func() (extension.DeclaredApplications, error) {
		return call.Applications.Send(ctx, client, call.None{})
	})
	if err != nil {
		return nil, admin.WrapError("list the applications", err)
	}
	for _, application := range declared.Applications {
		file := filepath.Join(dir, url.PathEscape(application.Name), "java.properties")
		if _, err := os.Stat(file); err != nil {
			continue // its password was set elsewhere
		}
		settings, err := (&command.Env{Err: io.Discard, CommandConfig: file}).ClientSettings(false)
		if err != nil {
			return nil, err
		}
		if err := tryAtEach(ctx, settings, e.Settings.Bootstrap); err != nil {
			differences = append(differences, extension.MirrorDifference{Kind: "access", Blocks: true, Detail: fmt.Sprintf(
				"application %s could not log in here with %s (%v); see \"Set up the standby\" in the guide to failovers, or pass "+
					"--clients '' if the application has other files", application.Name, file, err)})
		}
	}
	return differences, nil
}

// tryAtEach returns the first failure of TLS or SASL that a client meets if its own address leads to each of some servers. A server
// that is down says nothing about the client.
func tryAtEach(ctx context.Context, settings *command.ClientSettings, servers []string) error {
	own := settings.Bootstrap[0]
	for _, server := range servers {
		settings.Redirects = map[string]string{own: server}
		limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
		_, err := settings.TryServer(limited, own)
		cancel()
		if rejected, isRejected := errors.AsType[*dialcheck.Error](err); isRejected && !errors.Is(rejected, io.EOF) {
			return rejected
		}
	}
	return nil
}
