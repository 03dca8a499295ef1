package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/chans"
)

// Credentials returns the mechanisms for which a user has a SCRAM password. It is empty for an unknown user.
func Credentials(ctx context.Context, adm *kadm.Client, user string) ([]kadm.CredInfo, error) {
	described, err := adm.DescribeUserSCRAMs(ctx, user)
	found := described[user]
	if err == nil && !errors.Is(found.Err, kerr.ResourceNotFound) {
		err = found.Err
	}
	if err != nil {
		return nil, admin.WrapError("describe user "+user, err, found.ErrMessage)
	}
	return found.CredInfos, nil
}

// ExistingCredentials returns the credentials of a user, or an error if there are none.
func ExistingCredentials(ctx context.Context, adm *kadm.Client, user string) ([]kadm.CredInfo, error) {
	have, err := Credentials(ctx, adm, user)
	if err == nil && len(have) == 0 {
		err = fmt.Errorf("there is no user %s; `stele user list` shows those that exist", user)
	}
	return have, err
}

// The range of SCRAM iterations that Kafka accepts.
const MinIterations, MaxIterations = 4096, 16384

// CreateUser gives a user a password for each mechanism. It fails if that would replace a password.
func CreateUser(
	ctx context.Context, adm *kadm.Client, user, password string, mechanisms []kadm.ScramMechanism, iterations int32,
) error {
	have, err := Credentials(ctx, adm, user)
	if err != nil {
		return err
	}
	for _, c := range have {
		if slices.Contains(mechanisms, c.Mechanism) {
			return fmt.Errorf("user %s already has a %v password: change it with `stele user set-password`", user, c.Mechanism)
		}
	}
	var credentials []kadm.CredInfo
	for _, mechanism := range mechanisms {
		credentials = append(credentials, kadm.CredInfo{Mechanism: mechanism, Iterations: iterations})
	}
	return SetPassword(ctx, adm, user, password, credentials)
}

// ChangePassword replaces the password of an existing user, for all of its mechanisms.
func ChangePassword(ctx context.Context, adm *kadm.Client, user, password string) error {
	have, err := ExistingCredentials(ctx, adm, user)
	if err != nil {
		return err
	}
	return SetPassword(ctx, adm, user, password, have)
}

// SetPassword stores a user's password for each credential. Only salted hashes are sent (KIP-554).
func SetPassword(ctx context.Context, adm *kadm.Client, user, password string, credentials []kadm.CredInfo) error {
	for _, c := range credentials { // a request may name a user only once
		altered, err := adm.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{{
			User: user, Mechanism: c.Mechanism, Iterations: c.Iterations, Password: password,
		}})
		if err := errors.Join(err, altered[user].Err); err != nil {
			return admin.WrapError(fmt.Sprintf("set the %v password of %s", c.Mechanism, user), err, altered[user].ErrMessage)
		}
	}
	awaitCredentials(ctx, adm, user, func(have []kadm.CredInfo) bool {
		return !slices.ContainsFunc(credentials, func(c kadm.CredInfo) bool { return !slices.Contains(have, c) })
	})
	return nil
}

// IsUserOfNodes reports whether a running broker logs in to the other nodes as user. A broker that is down or runs Apache
// Kafka is not checked, because it must not prevent a change to a user whose password was stolen.
func IsUserOfNodes(ctx context.Context, client *kgo.Client, user string) (bool, error) {
	statuses, err := admin.AskBrokers(ctx, client, "read the login of", admin.RequestNodeStatus)
	if err != nil {
		return false, err
	}
	for _, status := range statuses.Values {
		if slices.Contains(status.SCRAMUsers, user) {
			return true, nil
		}
	}
	return false, nil
}

// CheckUserIsDeletable returns an error if IsUserOfNodes is true for user.
func CheckUserIsDeletable(ctx context.Context, client *kgo.Client, user string) error {
	isUserOfNodes, err := IsUserOfNodes(ctx, client, user)
	if isUserOfNodes {
		return fmt.Errorf("user %s cannot be deleted: the nodes log in to each other as that user, so replication "+
			"would stop; first give every node another user in its sasl.jaas.config settings", user)
	}
	return err
}

// DeleteCredentials removes the given SCRAM credentials of a user.
func DeleteCredentials(ctx context.Context, adm *kadm.Client, user string, credentials []kadm.CredInfo) error {
	for _, c := range credentials {
		altered, err := adm.AlterUserSCRAMs(ctx, []kadm.DeleteSCRAM{{User: user, Mechanism: c.Mechanism}}, nil)
		if err := errors.Join(err, altered[user].Err); err != nil {
			return admin.WrapError(fmt.Sprintf("delete the %v password of %s", c.Mechanism, user), err,
				altered[user].ErrMessage)
		}
	}
	awaitCredentials(ctx, adm, user, func(have []kadm.CredInfo) bool {
		return !slices.ContainsFunc(credentials, func(c kadm.CredInfo) bool { return slices.Contains(have, c) })
	})
	return nil
}

// awaitCredentials waits up to a second until a broker reports a change, so that the next command sees it.
func awaitCredentials(ctx context.Context, adm *kadm.Client, user string, applied func([]kadm.CredInfo) bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for {
		if have, err := Credentials(ctx, adm, user); err != nil || applied(have) {
			return
		}
		if !chans.Sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
}
