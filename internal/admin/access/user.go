package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
)

// ListUsers returns the users who have a SCRAM password, with their mechanisms.
func ListUsers(ctx context.Context, client *kgo.Client) (kadm.DescribedUserSCRAMs, error) {
	return admin.RetryQuery(ctx, client, func() (kadm.DescribedUserSCRAMs, error) {
		users, err := kadm.NewClient(client).DescribeUserSCRAMs(ctx)
		return users, admin.WrapError("list users", cmp.Or(err, users.Error()))
	})
}

// Credentials returns the mechanisms for which a user has a SCRAM password. It is empty for an unknown user.
func Credentials(ctx context.Context, client *kgo.Client, user string) ([]kadm.CredInfo, error) {
	return admin.RetryQuery(ctx, client, func() ([]kadm.CredInfo, error) { return requestCredentials(ctx, client, user) })
}

func requestCredentials(ctx context.Context, broker kmsg.Requestor, user string) (credentials []kadm.CredInfo, _ error) {
	what := "describe user " + user
	req := &kmsg.DescribeUserSCRAMCredentialsRequest{Users: []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: user}}}
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return nil, admin.WrapError(what, err)
	}
	if resp.ErrorCode != 0 {
		return nil, admin.WrapError(what, kerr.ErrorForCode(resp.ErrorCode), admin.StringOrEmpty(resp.ErrorMessage))
	}
	for _, result := range resp.Results {
		if result.ErrorCode != 0 && result.ErrorCode != kerr.ResourceNotFound.Code {
			return nil, admin.WrapError(what, kerr.ErrorForCode(result.ErrorCode), admin.StringOrEmpty(result.ErrorMessage))
		}
		for _, c := range result.CredentialInfos {
			credentials = append(credentials, kadm.CredInfo{Mechanism: kadm.ScramMechanism(c.Mechanism), Iterations: c.Iterations})
		}
	}
	return credentials, nil
}

// alterUser deletes or sets one credential of a user, because a request may name a user only once.
func alterUser(
	ctx context.Context, client *kgo.Client, what, user string, deleted []kadm.DeleteSCRAM, set []kadm.UpsertSCRAM,
) error {
	return admin.Retry(ctx, client, func() error {
		altered, err := kadm.NewClient(client).AlterUserSCRAMs(ctx, deleted, set)
		return admin.WrapError(what, cmp.Or(err, altered[user].Err), altered[user].ErrMessage)
	})
}

// ExistingCredentials returns the credentials of a user, or an error if there are none.
func ExistingCredentials(ctx context.Context, client *kgo.Client, user string) ([]kadm.CredInfo, error) {
	have, err := Credentials(ctx, client, user)
	if err == nil && len(have) == 0 {
		err = fmt.Errorf("there is no user %s; `stele user list` shows those that exist", user)
	}
	return have, err
}

// The range of SCRAM iterations that Kafka accepts.
const MinIterations, MaxIterations = 4096, 16384

// CreateUser gives a user a password for each mechanism. It fails if that would replace a password.
func CreateUser(
	ctx context.Context, client *kgo.Client, user, password string, mechanisms []kadm.ScramMechanism, iterations int32,
) error {
	have, err := Credentials(ctx, client, user)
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
	return SetPassword(ctx, client, user, password, credentials)
}

// ChangePassword replaces the password of an existing user, for all of its mechanisms.
func ChangePassword(ctx context.Context, client *kgo.Client, user, password string) error {
	have, err := ExistingCredentials(ctx, client, user)
	if err != nil {
		return err
	}
	return SetPassword(ctx, client, user, password, have)
}

// SetPassword stores a user's password for each credential. Only salted hashes are sent (KIP-554).
func SetPassword(ctx context.Context, client *kgo.Client, user, password string, credentials []kadm.CredInfo) error {
	for _, c := range credentials {
		set := []kadm.UpsertSCRAM{{User: user, Mechanism: c.Mechanism, Iterations: c.Iterations, Password: password}}
		if err := alterUser(ctx, client, fmt.Sprintf("set the %v password of %s", c.Mechanism, user), user, nil, set); err != nil {
			return err
		}
	}
	awaitCredentials(ctx, client, user, func(have []kadm.CredInfo) bool {
		return !slices.ContainsFunc(credentials, func(c kadm.CredInfo) bool { return !slices.Contains(have, c) })
	})
	return nil
}

// UsersOfNodes returns the users as which the running brokers log in to the other nodes. A broker that is down or runs Apache
// Kafka is not checked, because it must not prevent a change to a user whose password was stolen.
func UsersOfNodes(ctx context.Context, client *kgo.Client) (users []string, _ error) {
	statuses, err := admin.AskBrokers(ctx, client, "read the login of", admin.RequestNodeStatus)
	for _, status := range statuses.Values {
		users = append(users, status.SCRAMUsers...)
	}
	return users, err
}

// IsUserOfNodes reports whether user is among the [UsersOfNodes].
func IsUserOfNodes(ctx context.Context, client *kgo.Client, user string) (bool, error) {
	users, err := UsersOfNodes(ctx, client)
	return slices.Contains(users, user), err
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

// DeleteCredentials removes SCRAM credentials that a user is known to have. If a broker is fenced or does not confirm the
// change, it takes seven seconds, after which that broker turns its clients away.
func DeleteCredentials(ctx context.Context, client *kgo.Client, user string, credentials []kadm.CredInfo) error {
	for _, c := range credentials {
		deleted := []kadm.DeleteSCRAM{{User: user, Mechanism: c.Mechanism}}
		err := alterUser(ctx, client, fmt.Sprintf("delete the %v password of %s", c.Mechanism, user), user, deleted, nil)
		// The credential is unknown if the request was repeated after a lost response.
		if err != nil && !errors.Is(err, kerr.ResourceNotFound) {
			return err
		}
	}
	awaitRevocation(ctx, client, func() bool {
		return awaitCredentials(ctx, client, user, func(have []kadm.CredInfo) bool {
			return !slices.ContainsFunc(credentials, func(c kadm.CredInfo) bool { return slices.Contains(have, c) })
		})
	})
	return nil
}

// awaitRevocation returns when no broker serves a revoked password any more. await reports whether all brokers show the change.
func awaitRevocation(ctx context.Context, client *kgo.Client, await func() (everywhere bool)) {
	untilIsolated, cancel := context.WithTimeout(ctx, isolationTime)
	defer cancel()
	if !await() || mayHaveFencedBroker(untilIsolated, client) {
		<-untilIsolated.Done() // such a broker may have been cut off a moment ago, and still serve the user
	}
}

// isolationTime is how long a broker that misses a change goes on serving clients: its lease, and the time in which a cut-off
// controller still renews that lease. See docs/design/isolation.md.
const isolationTime = admin.StaleMetadata + 2*time.Second

func mayHaveFencedBroker(ctx context.Context, client *kgo.Client) bool {
	cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client), admin.WithFenced)
	isFenced := func(b kmsg.DescribeClusterResponseBroker) bool { return b.IsFenced }
	return err != nil || slices.ContainsFunc(cluster.Brokers, isFenced)
}

// awaitCredentials waits briefly until the brokers show a change, so that the next login or command sees it.
func awaitCredentials(ctx context.Context, client *kgo.Client, user string, isApplied func([]kadm.CredInfo) bool) (everywhere bool) {
	return admin.AwaitApplied(ctx, client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		have, err := requestCredentials(ctx, broker, user)
		return isApplied(have), err
	})
}
