package apply

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// readGivenPasswords reads every passwordFile and passwordEnv. A relative path starts at the directory of the YAML file.
func (c *applyCommand) readGivenPasswords(getenv func(string) string) error {
	var problems desired.Problems
	c.givenPasswords = map[string]string{}
	for _, user := range c.file.Users {
		var text, source string
		switch {
		case user.PasswordEnv != "":
			text, source = getenv(user.PasswordEnv), "the variable "+user.PasswordEnv
		case user.PasswordFile != "":
			source = user.PasswordFile
			if !filepath.IsAbs(source) {
				source = filepath.Join(filepath.Dir(c.path), source)
			}
			content, err := os.ReadFile(source)
			if err != nil {
				problems.Add(user.Line, "read the password of %s: %v", user.Name, err)
				continue
			}
			text = string(content)
		default:
			continue
		}
		password := strings.TrimRight(text, "\r\n")
		if password == "" {
			problems.Add(user.Line, "%s has no password for %s", source, user.Name)
		} else if password != strings.TrimSpace(password) || strings.ContainsAny(password, "\r\n") {
			problems.Add(user.Line, "the password in %s has several lines, or a space at one end; a client file for "+
				"librdkafka cannot hold that", source)
		}
		c.givenPasswords[user.Name] = password
	}
	return problems.Err()
}

// logins is what is known about the passwords of the file's users.
type logins struct {
	clusterID string
	// working has the password of each user who gets client files. It is "" if the cluster needs no login.
	working           map[string]string
	changed, unneeded []string // see desired.Options
	warnings          []string
	problems          desired.Problems
}

// checkLogins logs in as each existing user whose password is at hand. Brokers reveal nothing else about a password.
func (c *applyCommand) checkLogins(ctx context.Context, cluster *desired.Cluster) (logins, error) {
	result := logins{clusterID: cluster.ID, working: map[string]string{}}
	if c.ScramMechanism() == "" {
		c.assumeLogins(&result, cluster)
		return result, nil
	}
	var unknown []string
	for _, user := range c.file.Users {
		password, isGiven := c.givenPasswords[user.Name]
		if !slices.Contains(cluster.Users, user.Name) {
			if !isGiven && c.clientsDir == "" {
				result.problems.Add(user.Line, "%s needs passwordFile or passwordEnv, because this run writes no client "+
					"files that could hold a generated password", user.Name)
			}
			continue
		}
		if !isGiven {
			var err error
			if password, err = c.storedPassword(user.Name); err != nil {
				return result, final(err)
			}
		}
		if password == "" {
			if user.IsApplication {
				unknown = append(unknown, user.Name)
			}
			continue
		}
		if err := c.checkLogin(ctx, &result, user.Name, password); err != nil {
			return result, err
		}
	}
	if len(unknown) > 0 && c.clientsDir != "" && !c.check {
		result.warnings = append(result.warnings, fmt.Sprintf("No client files are written for %s: the password was "+
			"set elsewhere, and stays as it is. Copy the files from there, or set a new password with passwordFile.",
			humanize.FirstNames(unknown, ", ", 5)))
	}
	return result, nil
}

// logIn tries a user's password at a broker.
func (c *applyCommand) logIn(ctx context.Context, address, user, password string) error {
	auth := scram.Auth{User: user, Pass: password}
	mechanism := auth.AsSha512Mechanism()
	if c.ScramMechanism() == config.MechanismScram256 {
		mechanism = auth.AsSha256Mechanism()
	}
	asUser := &command.ClientSettings{
		ID: c.Settings.ID, Redirects: c.Settings.Redirects,
		Config: &clientconfig.Config{TLSHandshake: c.Settings.TLSHandshake, SASL: []sasl.Mechanism{mechanism}},
	}
	ctx, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
	defer cancel()
	_, err := asUser.TryServer(ctx, address)
	return err
}

func (c *applyCommand) checkLogin(ctx context.Context, result *logins, user, password string) error {
	err := c.logIn(ctx, c.Settings.Usable[0], user, password)
	_, isGiven := c.givenPasswords[user]
	wasJustSet := slices.ContainsFunc(c.made, func(m desired.Change) bool { return m.Kind == desired.OfUser && m.Name == user })
	switch {
	case err == nil:
		result.working[user] = password
	case !access.IsAuthenticationFailure(err):
		return fmt.Errorf("check the password of %s: %w", user, err)
	case wasJustSet:
		// Usually this broker is a moment behind the controller, and the next attempt succeeds.
		return fmt.Errorf("user %s cannot log in with its new password; another run may have set a different one", user)
	case isGiven:
		result.changed = append(result.changed, user)
	default:
		result.warnings = append(result.warnings, fmt.Sprintf("The client files of %s do not work, because its password "+
			"was changed elsewhere, or because they belong to another cluster. Put the current password into %s and apply "+
			"the file again, or give each cluster its own directory with --clients.", user, c.passwordPath(user)))
	}
	return nil
}

// assumeLogins replaces checkLogins on a connection without SCRAM, on which no password can be tried.
func (c *applyCommand) assumeLogins(result *logins, cluster *desired.Cluster) {
	isOpen := len(c.Settings.SASL) == 0 && !cluster.EnforcesACLs
	for _, user := range c.file.Users {
		_, isGiven := c.givenPasswords[user.Name]
		needsPassword := !isGiven && !slices.Contains(cluster.Users, user.Name)
		if isOpen && (user.IsApplication || user.Role != "") {
			// This lets the file of a production cluster set up a development node.
			result.working[user.Name] = ""
			if needsPassword {
				result.unneeded = append(result.unneeded, user.Name)
			}
		} else if needsPassword {
			result.problems.Add(user.Line, "%s needs passwordFile or passwordEnv, because client files with a generated "+
				"password are written only if this command logs in with SCRAM", user.Name)
		}
	}
	if len(c.givenPasswords) > 0 {
		result.warnings = append(result.warnings, "This connection does not use SCRAM, so the passwords of existing "+
			"users are neither checked nor changed, and no client file has a password.")
	}
}

func (c *applyCommand) passwordPath(user string) string {
	return filepath.Join(c.clientDir(user), "password")
}

// storedPassword returns the password that an earlier run has stored, or "" if there is none.
func (c *applyCommand) storedPassword(user string) (string, error) {
	if c.clientsDir == "" {
		return "", nil
	}
	content, err := os.ReadFile(c.passwordPath(user))
	// checkClientsDir reports a path that is no directory.
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return "", nil
	}
	return strings.TrimSpace(string(content)), err
}

// passwordToSet implements apply.Executor.Password.
func (c *applyCommand) passwordToSet(user string) (string, error) {
	if password, isGiven := c.givenPasswords[user]; isGiven {
		return password, nil
	}
	if err := c.forgetRevokedPassword(user); err != nil {
		return "", final(fmt.Errorf("remove the old password of %s: %w", user, err))
	}
	if err := createUnlessExists(c.passwordPath(user), rand.Text()+"\n"); err != nil {
		return "", final(fmt.Errorf("store the password of %s: %w", user, err))
	}
	password, err := c.storedPassword(user)
	if err == nil && password == "" {
		err = fmt.Errorf("%s is empty; delete it to have a password generated", c.passwordPath(user))
	}
	return password, final(err)
}

// createUnlessExists atomically creates a file with mode 0600. Of several concurrent calls, the first decides its text.
func createUnlessExists(path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".new-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.WriteString(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Link(f.Name(), path); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
