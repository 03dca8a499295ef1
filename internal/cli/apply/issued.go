package apply

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/desired"
)

// A password that has been written to client files is never set again (P22). In the same cluster, the user is missing because
// somebody has deleted it, probably after a leak. In another cluster, the password of staging would open production.

// clusterIDFile is in the directory of a user. It names the cluster in which the user's password has last worked.
const clusterIDFile = "cluster.id"

// filesAfterLogin are written only once the password has worked. People move some of them to their applications.
var filesAfterLogin = []string{clusterIDFile, javaClientFile, librdkafkaClientFile}

// issuedLogin is a password that an earlier run has written to client files.
type issuedLogin struct {
	password  string
	clusterID string // "" if release 0.1.0 has written the files
}

// readIssuedLogins returns the logins in the client files, by user. Call it before reading the cluster. Otherwise a user whom
// a concurrent run creates in between would seem to have been deleted.
func (c *applyCommand) readIssuedLogins() (map[string]issuedLogin, error) {
	issued := map[string]issuedLogin{}
	for _, user := range c.file.Users {
		password, err := c.storedPassword(user.Name)
		if err != nil {
			return nil, err
		}
		// A run that was interrupted has stored the password, but has given it to nobody.
		wasWritten := slices.ContainsFunc(filesAfterLogin, func(name string) bool {
			_, err := os.Stat(filepath.Join(c.clientDir(user.Name), name))
			return err == nil
		})
		if password == "" || !wasWritten {
			continue
		}
		clusterID, err := os.ReadFile(filepath.Join(c.clientDir(user.Name), clusterIDFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		issued[user.Name] = issuedLogin{password, strings.TrimSpace(string(clusterID))}
	}
	return issued, nil
}

// checkIssuedLogins finds the users who need a new password, and adds a problem for each user whose password would be used
// again, or whose client files would be replaced with those of another cluster.
func (c *applyCommand) checkIssuedLogins(result *logins, issued map[string]issuedLogin, cluster *desired.Cluster) {
	c.revoked = map[string]bool{}
	for _, user := range c.file.Users {
		login, wasIssued := issued[user.Name]
		// A user who exists keeps its password. If the password works, the cluster is the same, or its standby or restore.
		if !wasIssued || slices.Contains(cluster.Users, user.Name) {
			continue
		}
		given, isGiven := c.givenPasswords[user.Name]
		switch {
		case login.clusterID != cluster.ID && c.site.Includes(login.clusterID) && c.site.Includes(cluster.ID):
			// The other site has issued the password, which this site must get too. checkRevokedPasswords finds a deleted user.
		case login.clusterID != cluster.ID:
			result.problems.Add(user.Line, "the client files of %s belong to cluster %s, and this is cluster %s; give each cluster "+
				"its own directory with --clients, or delete %s to get a new password", user.Name,
				cmp.Or(login.clusterID, "(unknown)"), cluster.ID, c.clientDir(user.Name))
		case !isGiven && len(cluster.Topics) == 0:
			// A cluster that awaits its restore, or that rehearses one, has the ID of the cluster that the applications use.
			result.problems.Add(user.Line, "the cluster is empty, and a new password would lock out the running instances of %s; "+
				"restore the backup first, or delete %s to get a new password", user.Name, c.clientDir(user.Name))
		case !isGiven:
			c.revoked[user.Name] = true
		case given == login.password:
			// Apache Kafka and release 0.1.0 do not remember the passwords that they have revoked.
			c.revoked[user.Name] = true
		}
	}
}

// checkRevokedPasswords keeps a plan from setting a password that was revoked. A generated password is replaced, and a given password
// is a problem. The cluster decides, because a run in a pipeline or in Kubernetes has no client files from earlier runs.
func (c *applyCommand) checkRevokedPasswords(ctx context.Context, client *kgo.Client, plan *desired.Plan) error {
	setsPassword := func(change desired.Change) bool {
		return change.Kind == desired.OfUser && change.Action != desired.Delete
	}
	if !slices.ContainsFunc(plan.Changes, setsPassword) {
		return nil
	}
	described, err := access.Describe(ctx, client)
	// A client that is denied cannot set a password either.
	if err != nil && !admin.IsRejection(err) && !applications.IsUnsupported(err) {
		return err
	}
	for _, user := range c.file.Users {
		if !slices.ContainsFunc(plan.Changes, func(change desired.Change) bool { return setsPassword(change) && change.Name == user.Name }) {
			continue
		}
		password, isGiven := c.givenPasswords[user.Name]
		if !isGiven {
			password, _ = c.storedPassword(user.Name) // readIssuedLogins has reported any error
		}
		c.revoked[user.Name] = c.revoked[user.Name] || access.IsRevoked(described.Revoked, user.Name, password)
		if c.revoked[user.Name] && isGiven {
			plan.Problems.Add(user.Line, "this password of %s was revoked, when the user was deleted or got another password, and must "+
				"not work again; put a new password into %s", user.Name, user.PasswordFile+user.PasswordEnv)
			delete(c.revoked, user.Name)
		}
	}
	return nil
}

// explainNewPasswords tells, in the creation of each user who was deleted, that the user's old client files stay useless.
func (c *applyCommand) explainNewPasswords(changes []desired.Change) {
	for i, change := range changes {
		if change.Kind == desired.OfUser && c.revoked[change.Name] {
			changes[i].Detail = "it was deleted, so it gets a new password; hand out the new client files"
		}
	}
}

// forgetRevokedPassword moves the stored password of a user who was deleted to password.old, in case that the user is missing
// for another reason. A run that is interrupted afterwards continues as for a new user.
func (c *applyCommand) forgetRevokedPassword(user string) error {
	if !c.revoked[user] {
		return nil
	}
	errs := []error{os.Rename(c.passwordPath(user), c.passwordPath(user)+".old")}
	for _, name := range filesAfterLogin {
		errs = append(errs, os.Remove(filepath.Join(c.clientDir(user), name)))
	}
	delete(c.revoked, user)
	return errors.Join(slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, fs.ErrNotExist) })...)
}
