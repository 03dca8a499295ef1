package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/authn"
)

// A rotation replaces a password without locking anybody out. StartRotation adds the new password, the clients move to it, and
// FinishRotation revokes the old password.

// Rotations has, for each user with two passwords, the sorted addresses that are still connected with the old one.
type Rotations map[string][]string

// ListRotations returns the unfinished rotations. missing has an error for each broker that could not tell its connections.
func ListRotations(ctx context.Context, client *kgo.Client) (rotations Rotations, missing []error, err error) {
	responses, err := admin.CallBrokers(ctx, client, "list the passwords of", call.Passwords, call.None{})
	if err := cmp.Or(err, responses.AllFailed()); err != nil {
		return nil, nil, err
	}
	rotations = Rotations{}
	for _, broker := range responses.Values {
		for _, p := range broker.Passwords {
			if p.HasOld {
				hosts := slices.Concat(rotations[p.User], broker.OldInUse[p.User])
				slices.Sort(hosts)
				rotations[p.User] = slices.Compact(hosts)
			}
		}
	}
	return rotations, responses.Missing, nil
}

// StartRotation gives an existing user a new password, and lets the present password work too. It fails if the user has two other
// passwords, or if a broker does not respond or is too old: such a broker could reject the present password.
func StartRotation(ctx context.Context, client *kgo.Client, user, password string) error {
	change, err := saltedChange(ctx, client, user, password, true)
	if err != nil {
		return err
	}
	if err := sendChange(ctx, client, change); err != nil {
		return err
	}
	awaitCaughtUp(ctx, client)
	return nil
}

// FinishRotation revokes all passwords of a user but the newest, closes their connections, and revokes the user's delegation
// tokens. It waits like DeleteCredentials.
func FinishRotation(ctx context.Context, client *kgo.Client, user string) error {
	return revoke(ctx, client, extension.PasswordChange{User: user})
}

// ReplaceLeakedPassword is StartRotation and FinishRotation in one step. It also works while a broker is down.
func ReplaceLeakedPassword(ctx context.Context, client *kgo.Client, user, password string) error {
	change, err := saltedChange(ctx, client, user, password, false)
	if err != nil {
		return err
	}
	return revoke(ctx, client, change)
}

func revoke(ctx context.Context, client *kgo.Client, change extension.PasswordChange) error {
	if err := sendChange(ctx, client, change); err != nil {
		return err
	}
	awaitRevocation(ctx, client, func() bool { return awaitCaughtUp(ctx, client) })
	return nil
}

// saltedChange hashes a new password with the salts of the present one.
func saltedChange(ctx context.Context, client *kgo.Client, user, password string, keepOld bool) (extension.PasswordChange, error) {
	change := extension.PasswordChange{User: user, KeepOld: keepOld}
	responses, err := admin.RetryQuery(ctx, client, func() (admin.BrokerResponses[extension.Passwords], error) {
		responses, err := admin.CallBrokers(ctx, client, "list the passwords of", call.Passwords, call.None{})
		if err == nil && keepOld && len(responses.Missing) > 0 {
			err = responses.Missing[0]
		}
		return responses, cmp.Or(err, responses.AllFailed())
	})
	if err != nil {
		return change, err
	}
	for _, p := range responses.Values[0].Passwords {
		if p.User == user {
			salted := authn.SaltPassword(p.Mechanism, password, p.Salt, p.Iterations)
			change.New = append(change.New, extension.SaltedPassword{Mechanism: p.Mechanism, Salt: p.Salt, Salted: salted})
		}
	}
	if len(change.New) == 0 {
		return change, fmt.Errorf("there is no user %s; `stele user list` shows those that exist", user)
	}
	return change, nil
}

func sendChange(ctx context.Context, client *kgo.Client, change extension.PasswordChange) error {
	return admin.Retry(ctx, client, func() error {
		_, err := call.ChangePassword.Send(ctx, client, change)
		return admin.WrapError("change the password of "+change.User, err)
	})
}

// awaitCaughtUp waits briefly until the brokers have every change that the controller has committed.
func awaitCaughtUp(ctx context.Context, client *kgo.Client) (everywhere bool) {
	return admin.AwaitApplied(ctx, client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
		extension.TagCurrentMetadata.Set(&req.UnknownTags, []byte{})
		resp, err := req.RequestWith(ctx, broker)
		if err != nil {
			return false, err
		}
		_, isCurrent := extension.TagCurrentMetadata.Lookup(&resp.UnknownTags)
		return isCurrent, nil
	})
}
